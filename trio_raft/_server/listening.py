"""This module binds the node's address, looks up those of the other members, and warns if they cannot connect.

By default a node listens on its own address in ``members``, because the others dial it.  With a host name this can go
wrong in three ways, and each has an event with advice:

* the name is not known yet, or still has the address of another machine, for example because the platform publishes it
  only when the program runs;
* one of its addresses does not exist on this machine, for example ::1 in a container without IPv6;
* /etc/hosts gives it as 127.0.1.1, so that no other machine can connect.

A wildcard in ``listen`` covers one family, IPv4 or IPv6.  A fourth event says if the node's address has only the other.

House rule: a node never listens on more addresses than the settings name.  So an unknown name is tried again, and does
not open the port on all interfaces.
"""

import errno
import ipaddress
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress

import trio

from trio_raft._errors import ConfigurationError
from trio_raft._server.raft.core.server import Server
from trio_raft._settings.config import split_address
from trio_raft._settings.names import canonical_host, is_wildcard
from trio_raft._transport.names import host_name
from trio_raft.events import AddressesMissing, FamilyMissing, OnlyLoopback, OwnNameUnknown

OWN_LOOKUP_SECONDS = 10.0
"""Seconds to wait for the node's own host name to resolve.  Platforms publish it a few seconds after the start."""

NAME_PAUSE = 0.5
"""Seconds before a host name that did not resolve is looked up again.  For other members, it doubles each time."""

REFRESH_SECONDS = 30.0
"""Seconds before a resolved host name is looked up again; also the longest backoff for an unresolved one."""


async def listen(server: Server) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
    """Listen on this node's address.  Raises ConfigurationError if that fails; the text says what to do.

    If the host name is not known, or not as one of this machine, this tries again for OWN_LOOKUP_SECONDS.
    """
    address, clock, events = server.config.listen_address, server.environment.clock, server.events
    ends, reported = clock.now() + OWN_LOOKUP_SECONDS, False
    while True:
        try:
            listeners = await server.transport.listen(address)
        except OSError as error:
            if clock.now() >= ends or not _is_name_problem(address, error):
                raise _cannot_listen(server, error) from error
            if not reported:
                events.publish_finding(OwnNameUnknown(address, error.strerror or str(error), _any_interface(address)))
                reported = True
        else:
            if (own := host_name(address)).missing:
                events.publish_finding(AddressesMissing(address, own.bound, own.missing))
            _check_reachable(server)
            if own.bound:
                _check_family(server)
            return listeners
        await clock.sleep(NAME_PAUSE)


def _is_name_problem(address: str, error: OSError) -> bool:
    """Might this failure to listen on ``address`` go away when its host name is looked up again?"""
    if isinstance(error, socket.gaierror):
        return True
    return error.errno == errno.EADDRNOTAVAIL and not host_name(address).is_number


async def watch_names(server: Server) -> None:
    """Look up the members' host names now and then (A6); this node's own only if it listens elsewhere.

    A follower connects to nobody, but must know where the others are when the name server fails and the leader, too.
    Returns at once if there is nothing to look up, or if the transport is not TCP.
    """
    config = server.config
    names = [host_name(address) for member, address in config.members.items() if member != config.node_id]
    if config.listen and host_name(config.listen).bound:
        names.append(host_name(config.own_address))
    names = [name for name in names if not name.is_number]
    pause = NAME_PAUSE
    checked: set[int] = set()
    while names and host_name(config.listen_address).bound:
        for name in names:
            with suppress(OSError):
                await name.addresses()
        if (versions := _versions(host_name(config.own_address).found)) != checked:
            checked = versions
            _check_family(server)
        _check_reachable(server)
        all_known = all(name.found for name in names)
        await server.environment.clock.sleep(REFRESH_SECONDS if all_known else pause)
        pause = min(2 * pause, REFRESH_SECONDS)


def _check_reachable(server: Server) -> None:
    """Warn once if this node listens on loopback only, although a member is on another machine."""
    config, bound = server.config, host_name(server.config.listen_address).bound
    if server.only_loopback or not bound or not all(ipaddress.ip_address(host).is_loopback for host in bound):
        return
    elsewhere = {
        member: [host for host in host_name(address).found if not _is_local(host)]
        for member, address in config.members.items()
        if member != config.node_id
    }
    members = tuple(sorted(member for member, hosts in elsewhere.items() if hosts))
    if members:
        only_ipv6 = all(":" in host for hosts in elsewhere.values() for host in hosts)
        advice = _any_interface(config.listen_address, ipv6=only_ipv6)
        server.only_loopback = OnlyLoopback(bound, members, advice)
        server.events.publish_finding(server.only_loopback)


def _check_family(server: Server) -> None:
    """Warn if this node listens on no IP version that its own address has.  An unresolved name gets no warning."""
    config = server.config
    bound = host_name(config.listen_address).bound
    own = host_name(config.own_address).found
    if not own or _versions(own) & _versions(bound):
        server.family_missing = None
    elif server.family_missing is None:
        advice = _any_interface(config.listen_address, ipv6=6 in _versions(own))
        if _is_local(own[0]) and not is_wildcard(config.listen_address):
            advice = _setting(own[0], config.listen_address)  # A wildcard would open the port to other machines.
        server.family_missing = FamilyMissing(config.own_address, bound, advice)
        server.events.publish_finding(server.family_missing)


def _versions(hosts: Sequence[str]) -> set[int]:
    """The versions of IP on which these addresses are reached.  ``::ffff:10.0.0.1`` is reached on IPv4."""
    addresses = [ipaddress.ip_address(host) for host in hosts]
    return {6 if isinstance(each, ipaddress.IPv6Address) and not each.ipv4_mapped else 4 for each in addresses}


def is_loopback(address: str) -> bool:
    """Can only programs on this machine reach this ``host:port``?  A host name is not looked up."""
    host, _ = split_address("address", address)
    if canonical_host(host) == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _is_local(host: str) -> bool:
    """Does a dial to this IP address always end on the same machine?"""
    address = ipaddress.ip_address(host)
    return address.is_loopback or address.is_unspecified


def _any_interface(address: str, *, ipv6: bool | None = None) -> str:
    """The setting that listens on all interfaces; by default for IPv6 only if the address is written as such."""
    if ipv6 is None:
        ipv6 = ":" in split_address("address", address)[0]
    return _setting("::" if ipv6 else "0.0.0.0", address)


def _setting(host: str, address: str) -> str:
    """The setting that listens on this IP address, with the port of ``address``."""
    port = split_address("address", address)[1]
    return f'listen = "[{host}]:{port}"' if ":" in host else f'listen = "{host}:{port}"'


# ---------------------------------------------------------------------------------------------- errors


def _cannot_listen(server: Server, error: OSError) -> ConfigurationError:
    config = server.config
    key = "listen" if config.listen else f"members.{config.node_id}"
    setting = key if config.listen else f"{key}, on every node"
    problem = error.strerror or str(error)
    advice = _advice(error, setting=setting, any_interface=_any_interface(config.listen_address))
    return ConfigurationError(key, f"cannot listen on {config.listen_address}: {problem}. {advice}")


def _advice(error: OSError, *, setting: str, any_interface: str) -> str:
    """What to do about this error of the operating system.  ``setting`` is where the address comes from."""
    # Resolver and TLS errors have numbers of their own.  Do not compare them with those of ``errno``.
    if isinstance(error, socket.gaierror):
        return (
            f"If the name server does not answer, or publishes the name only when this program runs, set "
            f"{any_interface}: that needs no lookup. If the name is wrong, correct the host in {setting}"
        )
    if isinstance(error, ssl.SSLError):
        return "Correct the certificate and the key of the transport"
    match error.errno:
        case errno.EADDRINUSE:
            return f"Stop the program that uses this address, or change {setting}"
        case errno.EADDRNOTAVAIL:
            return (
                f"No network interface of this host has this address. Correct {setting}. If the other members "
                f"reach this host through another address, for example behind NAT, set {any_interface}"
            )
        case errno.EACCES | errno.EPERM:
            return f"This user may not bind this port. Grant the permission, or use a port above 1023 in {setting}"
        case errno.EAFNOSUPPORT:
            return f"This host does not support IPv4, or not IPv6. Use the other kind of address in {setting}"
        case errno.EMFILE | errno.ENFILE:
            return "Too many files are open: raise the limit (ulimit -n)"
        case _:
            return f"Correct {setting}"
