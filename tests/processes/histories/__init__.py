"""Real members and clients of a database read and write through faults: ``python -m tests.processes.histories``.

``child`` is a member or a client, and ``cluster`` injects the faults and changes the members.  The network and most of
the checks are those of ``plain_threads``.
"""
