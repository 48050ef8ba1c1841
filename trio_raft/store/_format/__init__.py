"""What users' logs contain, and what callers and members send each other.

House rule: once released, the names of these classes and fields, and their bytes, never change.  The same holds for
snapshots, whose layout is in ``_machine/state.py``.

Reading order: ``commands_v1``, ``commands_v2``, ``commands_v3`` and ``commands_v4`` (the commands and queries of each
store format, and their limits), ``results`` (what they return), ``outcomes`` (how a job ends), ``batches`` (many
commits in one command), ``records`` (a key's value as it is kept), ``operations`` (the transactions of ``raw``),
``schedules`` and ``run_history`` (what is kept of periodic work), ``own`` (the calls of the program's own machine),
``namespaces`` (which calls a limited client may make), ``rules`` (what each format changes for earlier commands).
"""
