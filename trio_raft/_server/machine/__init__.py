"""Committed entries reach the program.

Reading order: ``apply``, ``expiry``, ``hooks``, ``lifetime``, ``claims``, ``stored_data``, ``versioning``,
``switches``, ``machine_notes``, ``changes``, ``history``.
"""
