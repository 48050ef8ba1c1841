"""What a member of a store does beside applying entries.  Unlike the machine, it may read clocks and propose commands.

Reading order: ``host``, ``blocks``, ``housekeeping``, ``calendar_watch``.
"""
