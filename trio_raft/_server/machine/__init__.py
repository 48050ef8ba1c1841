"""Committed entries reach the program.

Reading order: ``apply``, ``expiry``, ``hooks``, ``lifetime``, ``machine_notes``, ``changes``, ``history``.
"""
