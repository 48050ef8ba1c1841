"""``trio-raft worker --processes``: a job that does not end is ended with its process.

::

    parent ── keeper ── child ── the programs that its jobs start
           └─ keeper ── child ── ...

Reading order.  In the parent: ``parent`` (signals and replacing), ``watched`` (one child's states), ``reports`` (what
it hears).  Then ``keeper``.  In the child: ``child``, ``limit`` (its calls), ``cutoff`` (its end).
"""
