"""What an operator learns about the clients of the members.

A client's namespace is that of its certificate.  It is the empty string if the client has all rights.
"""

from collections.abc import Mapping

import attrs

ASK_TO_LIFT = "Ask the store's operator to lift the block"
"""The advice to a client whose namespace is blocked."""

LISTED_NAMESPACES = 20
"""A status report must fit into the header of a frame, and each namespace is a series in the metrics."""


@attrs.frozen
class ClientUsage:
    """How many connections or watches the clients of one member have."""

    name: str
    """``connections`` or ``watches``; for the gateway, ``etcd_connections`` or ``etcd_watches``."""
    used: int
    """It can exceed the limit by the reserve for other namespaces."""
    limit: int | None = None
    """None if the clients share no limit."""
    namespaces: Mapping[str, int] = attrs.field(factory=dict[str, int])
    """The parts of the 20 largest users, the largest first.  The empty name stands for all clients with all rights."""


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
    """``native`` or ``etcd``."""
    watches: int = 0
    """Queries that wait, or the gateway's watches."""


@attrs.frozen
class ClientList:
    """The connections of all members that have answered."""

    connections: tuple[ClientConnection, ...]
    missing: Mapping[str, str]
    """For each other member, why its clients are not listed."""
