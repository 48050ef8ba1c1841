"""This module remembers where the other members may be reached, because their addresses can change.

An address is only a hint: the handshake proves which server answers there (M6).  Hints come from this node's settings,
from the configurations in the log, and from what a server says about itself when it connects.  So a cluster whose
machines all have new addresses finds itself again, and a member that moved is found at once.

House rule: after a failure, the next attempt uses the next address.  An address that works stays in use.
"""

from collections.abc import Iterator, Mapping

from trio_raft._settings.config import same_address
from trio_raft._settings.names import is_wildcard
from trio_raft._types.messages import ServerId

ADDRESSES_PER_SERVER = 4
"""The most addresses that are remembered for one server, and tried in turn.  A new one replaces the last in line."""

STRANGERS = 100
"""The number of known servers at which the address book stops adding servers that no configuration names."""


class AddressBook:
    """The address book keeps a few addresses for each known server, and chooses the one to dial next."""

    def __init__(self, *sources: Mapping[ServerId, str]) -> None:
        """Fill the book from ``sources``, which map servers to addresses.  Earlier sources are tried first."""
        self._known: dict[ServerId, list[str]] = {}
        """The addresses of each server.  The first one is dialled next."""
        self._announced: dict[ServerId, str] = {}
        """The address that each server announced when it last connected; empty if it may have been an impostor."""
        self.told: Mapping[ServerId, str] = {}
        """The members' addresses, as the cluster last reported them when this server asked to join."""
        self.may_lack_host = False
        """Has this server refused a peer's certificate since it last asked to join?

        The certificate may name the host of a new member that this server's log does not have yet.
        """
        for addresses in sources:
            self.learn_all(addresses)

    def learn_all(self, addresses: Mapping[ServerId, str]) -> None:
        """Add a possible address for each server.  Skips wildcards, which a founder may give as its own address."""
        for server, address in addresses.items():
            if not is_wildcard(address):
                self._learn(server, address)

    def learn_told(self, addresses: Mapping[ServerId, str]) -> None:
        """Record the addresses of all members, as one member has reported them."""
        self.told = addresses
        self.learn_all(addresses)

    def note_found(self, server: ServerId, address: str) -> None:
        """Record that this server answered at this address, and forget any other that was said to be there.

        So a server that lies about its id cannot fill the memory.
        """
        others = {other: used for other, used in self.told.items() if not same_address(used, address)}
        self.told = {**others, server: address}

    def note_announced(self, server: ServerId, address: str, *, is_member: bool) -> None:
        """Record the address that ``server`` announced when it connected.

        ``is_member``: it has the data directory of the member with this id.  Otherwise it may be another server that
        was started with this id, so its address proves nothing about the member.
        """
        if not address or is_wildcard(address) or (server not in self._known and len(self._known) >= STRANGERS):
            return
        self._learn(server, address)
        self._announced[server] = address if is_member else ""
        if is_member:
            known = self._known[server]
            known.remove(address)
            known.insert(0, address)

    def _learn(self, server: ServerId, address: str) -> None:
        known = self._known.setdefault(server, [])
        if address not in known:
            del known[ADDRESSES_PER_SERVER - 1 :]
            known.append(address)

    def of(self, server: ServerId) -> str | None:
        """The address at which to dial ``server`` next; None if none is known."""
        known = self._known.get(server)
        return known[0] if known else None

    def note_failed(self, server: ServerId, address: str) -> None:
        """Record that ``server`` did not answer at ``address``, so that its next address is tried."""
        known = self._known[server]
        if known[0] == address:
            known.append(known.pop(0))

    def is_certain(self, server: ServerId, address: str) -> bool:
        """Does a refused connection to this address prove that the server's last known process is gone?"""
        announced = self._announced.get(server)
        return self._known[server] == [address] if announced is None else same_address(announced, address)

    def __iter__(self) -> Iterator[tuple[ServerId, str]]:
        """Each server with each of its addresses."""
        return iter([(server, address) for server, known in self._known.items() for address in known])
