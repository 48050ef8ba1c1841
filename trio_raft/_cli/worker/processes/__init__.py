"""``trio-raft worker --processes``: runs jobs in child processes, so that a stuck job can be killed.

::

    parent ── keeper ── child ── the programs that its jobs start
           └─ keeper ── child ── ...

Reading order.  In the parent: ``parent`` (signals and replacing), ``watched`` (one child's states), ``reports`` (what
it hears).  Then ``keeper``.  In the child: ``child``, ``limit`` (its calls), ``cutoff`` (its end).
"""
