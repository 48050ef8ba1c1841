"""The simulated environment of a node: its clock, its disk and its network, all driven by one seed.

``determinism`` runs Trio with a repeatable schedule, and makes the random generators.  ``environment`` has the clocks
and the replacement for worker threads.  ``disk`` is a disk in memory that can lose power.  ``network`` has the links,
``streams`` the connections.  ``watched_transport`` shows each message that a node sends.  ``member`` runs one node on
all of that, from start to crash.  ``settings`` configures a cluster; ``trace`` records what happened; ``errors`` has
the ways in which a simulation fails, and ``source_lines`` finds the user's lines for them.  ``own_storage`` lets the
state of a machine survive its node, and ``machine_files`` has its real files.

``surroundings`` is for ``check_machine``, which runs no node: it replaces the clocks and random numbers of a program.
``sqlite_clock`` does that for SQLite's clock.
"""
