"""Committed entries reach the program.

Reading order: ``apply``, ``expiry``, ``hooks``, ``lifetime``, ``versioning``, ``switches``,
``machine_notes``, ``changes``, ``history``.
"""
