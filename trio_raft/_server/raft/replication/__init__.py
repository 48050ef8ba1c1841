"""Log replication.  A leader has one nursery for each follower::

    follower                 sending.py    cancelled when the leadership ends or the follower is removed
    +-- heartbeat            heartbeat.py  on its own connection: no disk and no large batch delays it
    |   +-- decoder                        reads its replies, and those that confirm reads (``heartbeat_link``)
    +-- replicate            replicate.py  dials, and probes until the logs agree; then opens a
        +-- pipeline         pipeline.py   one for each connection; ends in any doubt
            +-- sender                     keeps several requests in flight
            +-- decoder                    reads the replies, and advances the commit index
            +-- late entries               with ``inline_writes``: sends what was held back (``pacing/late_followers``)

``exchange`` makes the requests and handles the replies, for both probe and pipeline.  ``data_loss`` tells a follower
that it has lost entries.  ``receiving`` is the follower's side.

House rules: after every await, ask whether this server still leads.  The time of the last contact is when the request
was sent, not when the reply came.
"""
