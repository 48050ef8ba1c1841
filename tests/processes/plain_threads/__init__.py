"""Plain threads on three real members write and read through faults: ``python -m tests.processes.plain_threads``.

``member`` is the child process, ``network`` connects three, and ``cluster`` injects the faults.  ``checks`` judges the
calls afterwards, and ``mutants`` shows that those checks can fail.
"""
