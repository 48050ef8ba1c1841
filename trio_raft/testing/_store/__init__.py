"""``MemoryStore``: a store for the tests of applications.

The state machine and the ``Store`` of every connection run in one thread, on a clock that stands still.  Applications
on asyncio, on Trio and in plain Python all reach that thread through a bridge.

Reading order: ``memory_store`` (what a test calls); ``server`` (in place of the cluster); ``connection`` (in place of a
client); ``host`` (the thread and its clock) with ``skipping`` and ``settling``; ``from_trio`` (the bridge for Trio
programs).
"""
