"""Durable storage of one server: its log, and its snapshots.

Reading order for the log: ``log_format`` (the bytes), ``log_store`` (the store) with ``log_writer``, ``log_reader`` and
``log_segments``, ``log_index`` (where each entry is stored), ``log_recovery`` (what a crash may leave) and
``log_repair`` (what is done about it).  Below them are ``open_files`` (who closes descriptors) and ``files`` (the
operations of a disk).

Reading order for snapshots: ``snapshot_format`` (the bytes), ``snapshot_store``, ``snapshot_files``.
``packed_files`` recognises a compressed one.

``note_files`` keeps notes beside the log, and ``note_parts`` streams large ones.  ``memory`` has both stores in memory,
for tests.  ``stall_note`` names a hung call of the state machine for the operator, and ``running_note`` a command
during which the process may end.

Ids such as (S5) or (N4) name the rules of correctness in ``docs/contributing/rules.md``.
"""
