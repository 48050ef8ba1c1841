"""Reads without a log entry.

Reading order: ``read_index``, ``confirming``, ``lease``, ``in_caller``.
"""
