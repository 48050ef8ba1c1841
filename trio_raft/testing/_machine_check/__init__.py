"""``check_machine``: test a user's state machine without a cluster.

Reading order: ``check``, ``timelines`` (the logs that it makes of the commands), ``replica`` (calls the machine as a
node does), ``stops`` and ``survey`` (what would stop a node), ``watchdog`` (ends a call that hangs), ``restarts``
(crashes it), ``round_trips`` (encodes its commands and outcomes), ``other_processes`` (repeats it in other processes),
``records`` (runs a database's commands once), ``old_tables`` (commands before a migration), ``messages``.
"""
