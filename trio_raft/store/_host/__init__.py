"""This package does for a store what its machine must not: it reads clocks and proposes commands.

Reading order: ``host``, ``blocks``, ``housekeeping``, ``calendar_watch``.
"""
