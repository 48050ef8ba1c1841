"""This package implements ``ReplicatedSQLite``: replicated methods whose state is an SQLite database.

From format 7 on, only the leader runs a command, and the log holds its SQL.  Earlier logs hold calls, which each member
runs.  Either way, each member runs the SQL on its own file, so that SQL must do the same everywhere.

* ``machine.py``: the class.  It can be imported in a Python without ``sqlite3``.
* ``host.py``: connects it to a node.  ``storage.py``: the transactions that it offers the engine.
* ``database.py``: opens and closes one member's file.  ``old_file.py`` keeps a copy of it during a rebuild.
* ``writer.py``: runs commands as savepoints in a shared transaction.
* ``evaluator.py``: a leader's batch of commands.  ``method_runner.py`` runs one, and collects its effects.
* ``effects.py``: the bytes of those effects.  ``applying.py`` applies them.
* ``explicit_commits.py``: keeps what a failed command has committed.  ``commit_choice.py`` asks a class to choose that.
* ``reached_code.py``: the source that the checks at a start read.  ``connection_names.py`` finds the connections in it.
* ``results.py``: checks that a result fits its annotation.  ``result_codec.py`` encodes it.
* ``orm.py``: gives each method its own SQLAlchemy session.
* ``other_builds.py``: reads the calls and results of members that run other code.
* ``switching.py``: a switch of the version, its trial, and the check of new scripts at a start.
* ``probes.py``: keeps ``next_expiry`` and ``status_figures`` from making members differ.
* ``slow_methods.py``: names slow commands and queries in the log.
* ``snapshots.py``: turns a committed state into bytes, and restores it.
* ``digest.py``: hashes a committed state.

The folders:

* ``connections/``: what a method gets as ``self.db``, and what keeps its SQL deterministic.
* ``queries/``: reads, which run concurrently with the commands.
* ``migrations/``: the scripts that change the schema.
* ``file/``: the file on the disk: its checkpoints, its integrity and its size.
* ``operator_sql/``: ``trio-raft sql``.
* ``tools/``: import, export and vacuum, for files that no node has open.
"""
