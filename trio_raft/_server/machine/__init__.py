"""Committed entries reach the program.

Reading order: ``apply``, ``host`` (all that differs between the kinds of machines), ``expiry``, ``hooks``,
``lifetime``, ``claims``, ``tenant``, ``stored_data``, ``switches``, ``machine_notes``, ``changes``, ``history``,
``restoring``, ``hashing``, ``record``, ``replay``, ``watchdog`` with ``call_frames``.
"""
