"""Host names: lookups in threads of their own, and the IP addresses that are known from before (A6).

A lookup may take a minute if the name server does not answer, and no one can cancel it.  So no dial owns a lookup:

* Each ``host:port`` has at most one lookup at a time.  All dials wait for the same one.  If they give up, it goes on,
  and the next call uses its answer.
* Lookups do not use the threads that Trio shares with the whole program.
* A dial tries the addresses of the newest answer, and then the one that worked last.  If a lookup fails or takes long,
  these are known from before.  So members find each other again while the name server is down.

House rule: what is known belongs to the Trio run, not to a transport.  So a node that is started again in the same
program keeps it, and so does a transport that makes a new ``TCPTransport`` for each connection.
"""

import codecs
import ipaddress
import socket
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import attrs
import trio

from trio_raft._errors import ConfigurationError
from trio_raft._settings.config import split_address

LOOKUP_SECONDS = 0.75
"""Seconds to wait for a lookup, counted from its start, if no address is known.  Less than the default of
``dial_timeout``, so that the error names the name server."""

KNOWN_LOOKUP_SECONDS = 0.1
"""Seconds to wait for a DNS lookup if an address of the host is already known.  Most lookups take less."""

LookUp = Callable[[str, int], Awaitable[Iterable[str]]]
"""Find the IP addresses of a host.  Raises any exception if there are none."""


@attrs.define(eq=False)
class _Lookup:
    """One DNS lookup, running or finished."""

    began: float
    ended: trio.Event = attrs.field(factory=trio.Event)
    problem: tuple[int, str] | None = None
    """Number and text of the error; None if there is an answer."""


@attrs.define(eq=False)
class HostName:
    """A ``host:port``, with the results of its DNS lookups and the IP addresses that were used for it."""

    host: str
    port: int
    _look_up: LookUp
    found: tuple[str, ...] = ()
    """The IP addresses from the last successful lookup; the host itself if it is an IP address."""
    worked: str = ""
    """The IP address of the last successful connection."""
    bound: tuple[str, ...] = ()
    """The IP addresses on which a node of this program listens."""
    missing: tuple[str, ...] = ()
    """The host's IP addresses on which the node could not listen, each with the reason."""
    is_unknown: bool = False
    """Did the last DNS lookup say that there is no such host?"""
    _lookup: _Lookup | None = None
    """The lookup that runs, or that ended after all calls had given up.  The next call uses its result."""

    @property
    def is_number(self) -> bool:
        """Is the host an IP address, which needs no lookup?"""
        return _is_ip_address(self.host)

    async def addresses(self, *, patience: float = LOOKUP_SECONDS) -> tuple[str, ...]:
        """The IP addresses of the host, from a lookup whose result no earlier call has used.

        Raises ``socket.gaierror`` if there are none, or if the lookup has taken ``patience`` seconds and still runs;
        another OSError if this cannot be a host name.  Cancelled: the lookup goes on.
        """
        _check_spelling(self.host)
        if self.is_number:
            return self.found
        lookup = self._lookup
        if lookup is None:
            lookup = self._lookup = _Lookup(trio.current_time())
            # A system task, because the lookup may outlive the node.
            trio.lowlevel.spawn_system_task(self._run, lookup, name=f"look up {self.host}")
        with trio.move_on_at(lookup.began + patience):
            await lookup.ended.wait()
        if not lookup.ended.is_set():
            waited = trio.current_time() - lookup.began
            raise socket.gaierror(socket.EAI_AGAIN, f"The name server has not answered for {waited:.1f} s")
        if self._lookup is lookup:
            self._lookup = None
        if lookup.problem is not None:
            raise socket.gaierror(*lookup.problem)
        return self.found

    async def addresses_to_dial(self) -> tuple[str, ...]:
        """The IP addresses to try, in this order.  Raises ``socket.gaierror`` if none is known."""
        try:
            await self.addresses(patience=KNOWN_LOOKUP_SECONDS if self.found else LOOKUP_SECONDS)
        except socket.gaierror:
            if not self.found:
                raise
        return tuple(dict.fromkeys([*self.found, self.worked or self.found[0]]))

    async def _run(self, lookup: _Lookup) -> None:
        """Look up the host and record the result.  Never raises: in a system task, that would end the Trio run."""
        try:
            found = tuple(dict.fromkeys(await self._look_up(self.host, self.port)))
            self.found = found or self.found
            lookup.problem = None if found else (socket.EAI_NONAME, "The name has no address")
        except OSError as error:
            lookup.problem = error.errno or socket.EAI_FAIL, error.strerror or str(error)
        except Exception as error:
            lookup.problem = socket.EAI_FAIL, f"{type(error).__name__}: {error}"
        self.is_unknown = lookup.problem is not None and lookup.problem[0] == socket.EAI_NONAME
        lookup.ended.set()


# ------------------------------------------------------------------------------------------- of this program

_names: trio.lowlevel.RunVar[dict[tuple[str, int], HostName]] = trio.lowlevel.RunVar("trio_raft host names")


def host_name(address: str) -> HostName:
    """The ``HostName`` that caches the lookups of a ``host:port``.  A Trio run has one for each address."""
    host, port = split_address("address", address)
    try:
        names = _names.get()
    except LookupError:
        names = dict[tuple[str, int], HostName]()
        _names.set(names)
    if (host, port) not in names:
        names[host, port] = HostName(host, port, ask_system, found=(host,) if _is_ip_address(host) else ())
    return names[host, port]


def is_unknown(address: str) -> bool:
    """Did the last lookup of this address find no such host?

    Accepts any text, such as a custom transport's address.
    """
    with suppress(LookupError, ConfigurationError):
        return _names.get()[split_address("address", address)].is_unknown
    return False


def addresses_behind(address: str) -> list[str]:
    """This ``host:port``, and one for each IP address if the last lookup found several: they may be several servers."""
    name = host_name(address)
    several = name.found if len(name.found) > 1 else ()
    return [address, *(f"[{host}]:{name.port}" if ":" in host else f"{host}:{name.port}" for host in several)]


_encode_idna = codecs.getencoder("idna")
"""Looked up now, so that the first dial imports nothing on the event loop."""


def _check_spelling(host: str) -> None:
    """Raise OSError if ``host`` cannot be encoded as a host name.

    Addresses also come from other servers, so a wrong one must fail like one that does not answer.  Python encodes IP
    addresses in the same way, and the interface in ``fe80::1%eth0`` may be any text.
    """
    try:
        _encode_idna(host)
    except UnicodeError as error:
        # Not ``from error``: the text would be lost where only the cause is reported.
        raise OSError(f"{host!r} is not a host name: {error}") from None


def _is_ip_address(host: str) -> bool:
    """Is the host an IP address, which needs no lookup?"""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


async def ask_system(host: str, port: int) -> Iterable[str]:
    """Look up the host's IP addresses with Trio's custom resolver, if one is set, or else the system's, in a thread."""
    # Trio has no function that only returns the custom resolver.
    resolver = trio.socket.set_custom_hostname_resolver(None)
    trio.socket.set_custom_hostname_resolver(resolver)
    if resolver is not None:
        return _hosts(await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
    return _hosts(
        await trio.to_thread.run_sync(
            partial(socket.getaddrinfo, host, port, 0, socket.SOCK_STREAM),
            abandon_on_cancel=True,
            limiter=trio.CapacityLimiter(1),
            thread_name=f"trio_raft looks up {host}",
        )
    )


def _hosts(entries: Iterable[tuple[Any, Any, Any, Any, Any]]) -> list[str]:
    """The IP addresses in the result of ``getaddrinfo``; a link-local one with its interface.

    The first two are of different families if possible, so that a broken IPv6 costs little time (RFC 6555, 5.4).
    """
    hosts: list[str] = []
    for family, _, _, _, place in entries:
        if family == socket.AF_INET6 and len(place) == 4 and place[3] and "%" not in place[0]:
            hosts.append(f"{place[0]}%{place[3]}")
        elif family in (socket.AF_INET, socket.AF_INET6):
            hosts.append(place[0])
    other_family = [host for host in hosts if (":" in host) != (":" in hosts[0])]
    return [*hosts[:1], *other_family[:1], *hosts[1:]]
