"""``trio-raft worker``.

Reading order: ``arguments``, ``run``, ``settings``, ``function`` (importing it, and choosing its style), ``styles``
(threads, asyncio and Trio), ``stop`` (signals, forks and the exit status), ``log`` (beside the application's set-up).
``processes/`` is the option ``--processes``.
"""
