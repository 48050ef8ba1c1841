"""Connections between nodes.

Reading order: ``frames`` (messages as bytes), ``handshake`` (two nodes check that they belong together), ``channel``
(requests and replies over one connection), ``shared_reader`` (one task for many channels), ``calls`` (many calls at
once over a channel), ``client_list`` (for operators), ``tcp`` (the default transport) with ``names`` (host names) and
``local_users`` (who has connected), ``tls`` (the same with certificates; ``credentials`` loads them into ``contexts``,
``chain`` says when they expire, and ``identity`` which member they name) with ``turns`` (the order of handshakes),
``reasons`` (why a connection failed, in words). ``default`` chooses between ``tcp`` and ``tls``, ``backoff`` pauses
between attempts, and ``acceptance`` tells how far a dial got.
"""
