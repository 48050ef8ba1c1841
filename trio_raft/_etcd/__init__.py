"""``trio-raft serve --etcd``: etcd's v3 JSON gateway, on the public calls of ``trio_raft.store.raw``.

The gateway differs from etcd 3.4.23 as follows, and as ``operations``, ``requests`` and ``watches`` say:

* Ids and terms have other values.  The cluster's id changes when the store is restored or recreated.
* The status has no ``dbSize`` or ``dbSizeInUse``.  A member's ``peerURLs`` begin with ``tcp://``, and it has no
  ``clientURLs`` if it was last started without ``--etcd``.
* A member with a new data directory answers no ``serializable`` range until it has caught up.
* A lease's remaining time is accurate to a second, and ``lease/leases`` needs a quorum.
* A keepalive, and a grant without an id, overtake waiting requests.  So their responses may show an older revision.
* A transaction that could put and delete one key is refused, also where etcd overlooks that.  One that only compares is
  linearizable.
* A malformed request may get another error.  Responses with the status 404 or 405 are JSON.
* A watch may group its events differently.  It omits ``prev_kv`` if the old and new values of one revision exceed 5
  MiB.  Cancelling it ends its stream, and a member that stops or is cut off ends it with an error.

Reading order: ``replies``; then the protocol: ``gateway`` with ``requests``, ``operations``, ``keys``, ``answers``,
``pages``, ``watches``, ``events`` and ``rights``; then the server: ``http`` with ``http_parser``, ``connections``,
``turns``, ``browsers`` and ``grpc``.
"""
