"""The leader runs a machine's commands before it logs them, so that no other member runs them.

This holds for a machine whose host has an ``Evaluator`` (``machine/evaluator.py``), in a format that logs effects.

**Terms.**  Where ``Proposals`` would append a command, it *accepts* it (``raft/core/accepted.py``).  To *evaluate* a
command or an expiry is to run it on the applied state, where nobody sees its writes.  Its *effects* are what it has
done, as bytes that mean nothing to the engine.  One task of the leader repeats three steps::

    wait        until the machine has applied the whole log
    evaluate    a *batch* of accepted commands in the machine's thread, with the indexes and times that they will have
    append      one entry for each, and one for each call of ``expire``

So one batch is in flight at a time.  Its entries are committed and applied like any others.  The leader then *adopts*
the writes of its own run, and a follower repeats them from the effects (``applying/in_thread.py``).

The rules are L1 to L8.  In reading order::

    task        decides when a batch runs, and appends it
    batch       runs it, and makes its entries
    suspects    remembers the commands during which this member has died
    stalls      tells a slow method from a hung disk
"""
