"""``trio-raft serve``.

Reading order: ``arguments``, ``settings`` (from a file, variables and flags), ``machine`` (the user's, in place of
the store), ``run`` (the member and its signals), ``log`` (its lines), ``outlet`` (their queue), ``sockets``, ``http``
(the status page, metrics and probes), ``etcd`` (the port for etcd's clients).
"""
