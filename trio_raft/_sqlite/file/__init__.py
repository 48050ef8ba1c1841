"""This package looks after a member's database file, so that a node trusts it only if intact, and spares its disk.

* ``owned_file.py``: the file's lock, its checkpoints, and the proof that it is not torn.
* ``seal.py``: notices a write while the node was stopped.
* ``backfill.py``: compares its pages with those of the write-ahead log.
* ``integrity.py``: tells damage from SQLite's other complaints.
* ``outdated_indexes.py``: rebuilds indexes when "malformed" is no fault of the disk.
* ``compaction.py``: makes a copy without free pages.
* ``room.py``: keeps a snapshot from filling the disk.
* ``secure_delete.py``: erases deleted rows only while the disk has room for that.
* ``full_text.py``: keeps the words of deleted rows out of a snapshot.
* ``runtimes.py``: notices an upgrade of SQLite or Python.

A start rebuilds a file that is missing, older, or written to by another program.  Such a write beside a running node
stops it before its next entry.  It goes unnoticed after a crash, after a close with another connection open, before
``trio-raft vacuum``, and if ``wal_checkpoint(truncate)`` follows it.  The member then diverges.
"""
