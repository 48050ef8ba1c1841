"""The faults injected into random simulations: which there are, when they start, and how each one works.

``fault_plan`` lists the kinds of faults.  ``nemesis`` starts them at random times.  ``nodes``, ``links``, ``disks``,
``snapshots``, ``transfers``, ``members``, ``founders``, ``clocks``, ``machines``, ``strangers`` and ``clients`` hold
one function for each kind.  ``strikes`` has the faults that wait for an event of the protocol.  ``takeovers`` and
``databases`` have those of a machine's own storage, which build on ``interception``, ``host_errors`` and
``database_files``.  ``stepped_thread`` lets a call hang in its middle, and ``successor`` starts a node while its
predecessor still runs.
"""
