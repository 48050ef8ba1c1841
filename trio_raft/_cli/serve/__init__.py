"""``trio-raft serve``: runs one member of a cluster.

Reading order: ``arguments``, ``settings`` (from a file, variables and flags), ``machine`` (the user's state machine, in
place of the store), ``run`` (the member and its signals), ``log`` (the format of log lines), ``outlet`` (their output
queue), ``sockets``, ``http`` (the status page, metrics and probes), ``etcd`` (the port for etcd's clients).
"""
