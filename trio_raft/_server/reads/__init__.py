"""Reads without a log entry.

Reading order: ``read_index``, ``lease``.
"""
