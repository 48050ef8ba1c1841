"""Taking, sending and installing snapshots.

Reading order: ``taking`` with ``capturing``, ``sending``, ``receiving``, ``closing``.
"""
