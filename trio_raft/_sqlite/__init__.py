"""``ReplicatedSQLite``: replicated methods whose state is an SQLite database.  Each member runs each command's SQL.

* ``machine.py``: the class.  It can be imported in a Python without ``sqlite3``.
* ``host.py``: what a node does for it.
* ``database.py``: opens and closes one member's file.
* ``own_tables.py``: what that file says about itself, and whether a node may use it.
* ``owned_file.py``: its lock, its checkpoints, and the proof that it is whole.  ``backfill.py`` compares its pages.
* ``writer.py``: commands as savepoints in a shared transaction.
* ``results.py`` and ``result_codec.py``: a result must fit its annotation.
* ``changes.py``: the checksum of what a command writes.  ``old_triggers.py``: entries of release 0.7.0.
* ``descriptors.py``: waits when SQLite cannot open a temporary file.
* ``temporary_directory.py``: gives it a place for one.  ``unwritable.py`` names a path that it cannot write.
* ``full_disks.py`` and ``outdated_indexes.py``: when "full" and "malformed" are no faults of the disk.
* ``migrations.py``: runs the new ones, and refuses edited ones.
* ``migration_files.py``: reads a folder of them.
* ``script_text.py`` and ``script_statements.py``: their line ends, and which of their statements run.
* ``temporary_tables.py``: those of a script end with it.
* ``switching.py``: a switch of the version, its trial, and the check of new scripts at a start.
* ``repeated_writes.py``: a ``switch_version`` without guards.
* ``guards.py``: a command that needs a later migration.
* ``runtimes.py``: an upgrade of SQLite or Python.
* ``probes.py``: ``next_expiry`` and ``status_figures``.
* ``readers.py``: the connections of queries, beside the commands.
* ``reads.py`` and ``client_queries.py``: the threads and tasks that use them.
* ``running_reads.py``: names those that keep all others waiting.
* ``quick.py`` and ``loop_reads.py``: queries that are declared quick, on the event loop.
* ``caller_reads.py`` and ``kept_pin.py``: reads that a plain thread of the program makes itself.
* ``snapshots.py`` and ``digest.py``: a pinned state as bytes, and as a hash.
* ``operator_requests.py``, ``operator_command.py`` and ``operator_statements.py``: ``trio-raft sql``.
* ``compaction.py``: a copy without free pages.  ``room.py``: how much of the disk a snapshot takes.
* ``erasing.py``: deleted rows are erased while the disk has room for that.
* ``importing.py``, ``exporting.py`` and ``vacuuming.py``, with ``offline.py``: files that no node has open.
* ``integrity.py``: tells damage from SQLite's other complaints.

What a method gets as ``self.db``:

* ``connection.py``: tells a caller's mistake from a fault of this host.
* ``write_connection.py``: keeps a command's SQL deterministic.
* ``refused_sql.py``: the statements that are refused.
* ``pragmas.py``: what to do instead of a refused pragma.
* ``functions.py``: the clock and the random numbers of SQL.
* ``steps.py``: ends endless SQL.
* ``callbacks.py``: the program's functions and aggregates.
* ``schema.py``: the tables that need care.
* ``scripts.py``: the text of SQL.
"""
