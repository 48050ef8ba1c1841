"""Committed entries reach the program.

Reading order: ``apply``, ``expiry``, ``hooks``, ``lifetime``, ``stored_data``, ``versioning``, ``switches``,
``machine_notes``, ``changes``, ``history``.
"""
