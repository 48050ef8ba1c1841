"""Tools for data directories that no node has open: inspect them, and make a new cluster from what survived.

``certificates`` is apart from these: it creates what the members of a cluster need for TLS.

Reading order: ``directories`` (the owner of a directory, and its lock), ``log`` and ``snapshots`` (what is in it),
``survey`` (several directories, and which one has the most recent log), ``rebuild`` (the new directory) with
``making``, ``snapshot_copies`` and ``audit``.  The command line is ``commands`` with ``texts``, ``plain`` and
``console``; ``launcher`` starts it.

The store's commands are declared in ``store_parsers``.  ``serve`` has ``serve_settings``, ``serve_log`` and
``serve_http``.  The clients are ``key_commands`` with ``value_texts``, and ``lock_command`` with ``process_group``;
both use ``connection``.

The commands for a running cluster are declared in ``cluster_parsers``: ``cluster_commands`` with ``cluster_texts`` and
``backup``.  They ask the node through ``control_link``.

House rule: an inspected directory is never changed, not even its lock file.  New files and directories get their names
only when they are complete.

Ids such as (E3) or (S7) name the rules of correctness in ``docs/rules.md``.
"""
