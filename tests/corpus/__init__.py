"""The corpus checks that an ordinary program observes the same alone, on a node, and on the last release.

Each file in ``programs/`` is one program, and adding one takes nothing else::

    MACHINE = Jobs                     # a Replicated or a ReplicatedSQLite

    def use():
        job = yield Jobs.add("a")      # gets the call's result, or its exception as a value
        yield Jobs.finish(job)

    NEXT = NewJobs                     # optional: a harmless second version, which is deployed after use()
    def use_next(): ...                # use() runs again after each step of the deploy, and this after the last

    def follow(change): ...            # optional: gets each item of Node.changes, and returns what it observes
    SUBSCRIPTION = Jobs.all(), "jobs"  # optional: a query and topics, whose messages it observes after each command

Log time stands still.  UUIDs may be observed, but an entry's index, token and other random values differ between runs.

Reading order: ``comparisons.py``, ``program.py``, then the runs in ``plain.py`` and ``on_nodes.py``.
"""
