"""This package implements the command-line tools for database files that no node has open.

* ``offline.py``: what they share: locking, opening and compacting a file.
* ``importing.py``: makes the state of a snapshot from an SQLite file.
* ``constraints.py``, ``expressions.py``: what an imported file's tables enforce, whatever their wording.
* ``exporting.py``: makes a plain SQLite file from the state of a snapshot.
* ``vacuuming.py``: shrinks the file of a stopped member.
"""
