"""Data directories that no node has open: inspect them, and make a new cluster from what survived.

``trio_raft.recovery`` and ``_cli/offline/`` are its two interfaces.

Reading order: ``directories`` (the owner of a directory, and its lock), ``log`` and ``snapshots`` (what is in it),
``remains`` and ``salvage`` (what is left of a damaged one), ``survey`` (several directories, and which one has the most
recent log), ``rebuild`` (the new directory) with ``targets``, ``atomic``, ``owners``, ``snapshot_copies``, ``loss``,
``guarded`` and ``audit``.  ``rewind`` finds an earlier state for it.  ``rejecting`` marks an entry as rejected.
``databases`` imports and exports SQLite files.  ``saving`` makes a backup, and ``snapshot_reader`` reads one from a
file or from ``streams``.
``as_json`` converts their reports.  ``beside_node`` reads the directory of a running node.

House rule: an inspected directory is never changed, not even its lock file.  New files get their names only when they
are complete, and no node starts on a new directory before that.

Ids such as (E3) or (S7) name the rules of correctness in ``docs/contributing/rules.md``.
"""
