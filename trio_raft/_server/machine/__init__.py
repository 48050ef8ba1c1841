"""Committed entries reach the program.

Reading order: ``apply``, ``expiry``, ``hooks``, ``lifetime``, ``claims``, ``tenant``, ``stored_data``, ``versioning``,
``switches``, ``machine_notes``, ``changes``, ``history``.
"""
