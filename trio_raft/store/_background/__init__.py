"""What runs beside the program for as long as a block lasts.  It is built from the calls of a ``Store``.

Reading order: ``tasks`` (trying again and stopping, for Trio, asyncio and plain Python), ``process`` and ``shutdown``
(what the blocks of one store share), ``mirror``, ``call`` (one call of a user's function), ``singleton`` with
``timetable``, ``cron`` and ``period_keys``, ``worker`` with ``long_jobs`` and ``job_type``.
"""
