"""This package carries commands and reads to the leader and the answers back, so that any member serves any call.

The modules are in reading order.  A member's own calls:

* ``forwarding`` finds the leader and sends it the calls, and ``leader_link`` holds that connection's state.
* ``leader_service`` carries them out on the leader.
* ``late_commands`` and ``late_outcomes`` get urgent outcomes from the leader while this member is behind.
* ``in_caller`` lets a plain thread make lease and stale reads itself.

The calls of clients:

* ``client_service`` takes them, and ``client_connection`` frames the replies.
* ``client_queries`` answers the queries.
* ``client_guard`` checks a limited client's rights.
* ``client_heartbeats`` tells idle clients that this member is alive.
* ``roster`` admits and lists the clients, and ``spares`` holds their spare connections.

For both:

* ``waiters`` keeps the queries that wait for a change, and ``waiting`` keeps the server current meanwhile.
* ``subscribers`` serves the machine's messages.
* ``bounds`` limits the work that another process can cause.
"""
