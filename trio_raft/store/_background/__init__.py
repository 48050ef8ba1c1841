"""What runs beside the program for as long as a block lasts.  It is built from the calls of a ``Store``.

Reading order: ``tasks`` (trying again and stopping, for Trio, asyncio and plain Python), ``mirror``, ``singleton`` with
``process`` (who holds its lock), ``worker``.
"""
