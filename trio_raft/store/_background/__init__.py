"""What runs beside the program for as long as a block lasts.  It is built from the calls of a ``Store``.

Reading order: ``tasks`` (trying again and stopping, in all three styles), ``mirror``, ``singleton`` with ``process``
(who holds its lock), ``worker``.
"""
