"""``trio-raft worker``: calls a user's function for each job of a queue.

Reading order: ``arguments``, ``run``, ``settings``, ``function`` (importing it, and choosing where it runs), ``styles``
(threads, asyncio and Trio), ``stop`` (signals, forks and the exit status), ``log`` (logging alongside the application's
own set-up).  ``processes/`` is the option ``--processes``.
"""
