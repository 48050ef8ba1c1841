"""The data that all packages share.  Nothing here waits, or does input or output.

Reading order: ``entry`` (one log entry and its bytes), ``messages`` (all that servers and clients send),
``configuration`` (the members, and their quorums), ``term_runs`` (the terms of a log), ``lost_indexes`` (indexes that a
recovered cluster skips), ``lineage`` (which cluster it replaces), ``status`` (what ``Node.status`` returns), ``figure``
(a number that a state machine reports), ``histogram`` (durations, for statistics), ``client_id``, ``rights`` (of a
limited client), ``places`` (a limit that namespaces share), ``clients`` (what operators see of them), ``event`` (the
events that a client needs too), ``ending`` (of a call of a user's function), ``draws`` (an entry's random values),
``dates`` (Unix time as a date), ``reject_advice`` (what to do about an entry that stops a member),
``releases`` (how a handshake names a release), ``agreement`` (the version, format and other facts of the cluster).
"""
