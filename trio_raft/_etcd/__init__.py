"""``trio-raft serve --etcd``: etcd's v3 JSON gateway, on the public calls of ``trio_raft.store.raw``.

Reading order: ``replies``; then the protocol: ``gateway`` with ``requests``, ``operations``, ``keys``, ``answers``,
``pages``, ``watches``, ``events`` and ``rights``; then the server: ``http`` with ``http_parser``, ``connections``,
``turns``, ``browsers`` and ``grpc``.
"""
