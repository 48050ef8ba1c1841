"""What an operator learns about the clients of the members.

A client's namespace is that of its certificate.  It is the empty string if the client has all rights.
"""

from collections.abc import Mapping

import attrs

ASK_TO_LIFT = "Ask the store's operator to lift the block"
"""The advice to a client whose namespace is blocked."""

LISTED_NAMESPACES = 20
"""The most namespaces whose usage a status report lists.

The report must fit into the header of a frame, and each namespace is a series in the metrics.
"""


@attrs.frozen
class ClientUsage:
    """How many connections or watches the clients of one member have."""

    name: str
    """What is counted: ``connections``, ``watches``, or the etcd gateway's ``etcd_connections`` or ``etcd_watches``."""
    used: int
    """How many connections or watches are in use.

    This can exceed ``limit``, by the reserve that keeps one namespace from locking out others.
    """
    limit: int | None = None
    """The most connections or watches for all clients together; None if they share no limit."""
    namespaces: Mapping[str, int] = attrs.field(factory=dict[str, int])
    """The usage of the 20 namespaces that use most, largest first.  The empty name stands for unrestricted clients."""


@attrs.frozen
class ClientConnection:
    """One connection of a client to a member."""

    member: str
    namespace: str
    address: str
    """``host:port`` of the client, as the member sees it."""
    age: float
    """Seconds since the handshake."""
    protocol: str
    """The protocol that the client speaks: ``native`` or ``etcd``."""
    watches: int = 0
    """The number of watches on this connection: a native client's waiting queries, or an etcd client's watches."""


@attrs.frozen
class ClientList:
    """The client connections of all members that answered the request to list them."""

    connections: tuple[ClientConnection, ...]
    missing: Mapping[str, str]
    """For each member whose clients are not listed, the reason."""
