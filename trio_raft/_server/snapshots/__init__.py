"""Taking, sending and installing snapshots.

Reading order: ``taking``, ``sending``, ``receiving``.
"""
