"""Lookups of host names: one at a time for each address, in threads of their own, and with a memory (A6)."""

import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from trio_raft import TCPTransport
from trio_raft._transport.names import KNOWN_LOOKUP_SECONDS, HostName, ask_system, host_name

OLD, NEW = "192.0.2.1", "192.0.2.2"


class NameServer:
    """Answers lookups after a while, or fails."""

    def __init__(self, answer: str = OLD, *, seconds: float = 0.0) -> None:
        self.answer, self.seconds = answer, seconds
        """An empty answer: the name is not known."""
        self.running = self.most_running = self.lookups = 0

    async def look_up(self, host: str, port: int) -> Sequence[str]:
        self.lookups += 1
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        answer = self.answer
        await trio.sleep(self.seconds)
        self.running -= 1
        if not answer:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [answer]

    def name(self) -> HostName:
        return HostName("peer.example", 7000, self.look_up)


async def seconds_to_find(name: HostName) -> tuple[tuple[str, ...], float]:
    """Where a dial would try, and how long it takes to know."""
    began = trio.current_time()
    return await name.addresses_to_dial(), round(trio.current_time() - began, 3)


async def test_ordinary_lookup_is_not_delayed(autojump_clock: MockClock) -> None:
    """While the name server works, each dial asks it, and uses its answer at once (A6)."""
    server = NameServer(seconds=0.02)
    name = server.name()
    assert await seconds_to_find(name) == ((OLD,), 0.02)
    name.worked = OLD
    assert await seconds_to_find(name) == ((OLD,), 0.02)
    assert server.lookups == 2


@pytest.mark.parametrize(("seconds", "waits"), [(0.0, 0.0), (0.05, 0.05), (40.0, KNOWN_LOOKUP_SECONDS)])
async def test_known_address_while_names_fail(seconds: float, waits: float, autojump_clock: MockClock) -> None:
    """If a lookup fails or takes long, the address that worked last is tried, soon (A6)."""
    server = NameServer()
    name = server.name()
    await name.addresses_to_dial()
    server.answer, server.seconds = "", seconds
    assert await seconds_to_find(name) == ((OLD,), waits)


async def test_lookup_keeps_its_place(autojump_clock: MockClock) -> None:
    """Dials that give up leave their lookup running, and later ones wait for the same one (A6)."""
    server = NameServer("", seconds=40.0)
    name = server.name()
    for _ in range(5):
        with trio.move_on_after(0.1):
            await name.addresses()
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(fails_without_address, name)
    assert (server.lookups, server.most_running) == (1, 1)


async def fails_without_address(name: HostName) -> None:
    with pytest.raises(socket.gaierror, match=r"The name server has not answered for \d+\.\d s"):
        await name.addresses_to_dial()


async def test_late_answer_serves_the_next_dial(autojump_clock: MockClock) -> None:
    """A name server that always needs longer than a dial may take is no obstacle (A6)."""
    server = NameServer(seconds=5.0)
    name = server.name()
    began = trio.current_time()
    while not name.found:
        with suppress(socket.gaierror):
            await name.addresses_to_dial()
        await trio.sleep(0.5)
    assert await name.addresses_to_dial() == (OLD,)
    assert 5.0 <= trio.current_time() - began < 6.0


@pytest.mark.parametrize("seconds", [0.7, 0.8, 5.0])
async def test_slow_answer_serves_a_listener(seconds: float, autojump_clock: MockClock) -> None:
    """Who needs a new answer gets it from a slow name server, too, if it asks again, and then a newer one (A6)."""
    server = NameServer(seconds=seconds)
    name = server.name()
    for answer in (OLD, NEW):
        server.answer, began = answer, trio.current_time()
        found: tuple[str, ...] = ()
        while not found:
            with suppress(socket.gaierror):
                found = await name.addresses()
            await trio.sleep(0.5)
        assert found == (answer,)
        assert trio.current_time() - began <= seconds + 1.0
    assert server.lookups == 2


@pytest.mark.parametrize("seconds", [0.0, 2.0])
async def test_changed_address(seconds: float, autojump_clock: MockClock) -> None:
    """A new address is used as soon as the name has it, before the one that worked last (A6)."""
    server = NameServer(seconds=seconds)
    name = server.name()
    await name.addresses(patience=10.0)
    name.worked = OLD
    server.answer = ""
    assert await name.addresses_to_dial() == (OLD,)
    server.answer, began = NEW, trio.current_time()
    found: tuple[str, ...] = ()
    while found != (NEW, OLD):
        await trio.sleep(0.1)
        found = await name.addresses_to_dial()
    # One lookup may have begun before.
    assert trio.current_time() - began <= 2 * seconds + 0.4


async def test_lookup_never_ends_the_program(autojump_clock: MockClock) -> None:
    """A resolver that fails in a way of its own, or finds nothing, is a name without an address."""

    async def bug(host: str, port: int) -> Sequence[str]:
        raise ZeroDivisionError("a bug")

    async def nothing(host: str, port: int) -> Sequence[str]:
        return []

    with pytest.raises(socket.gaierror, match="ZeroDivisionError: a bug"):
        await HostName("peer.example", 7000, bug).addresses()
    with pytest.raises(socket.gaierror, match="no address"):
        await HostName("peer.example", 7000, nothing).addresses()


# ------------------------------------------------------------------------------------ the system's resolver


@pytest.mark.real_clock
async def test_lookups_do_not_take_trios_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """A silent name server blocks one thread for each address, and none that the program shares (A6)."""
    silence, threads = threading.Event(), list[str]()

    def wait(*_: object) -> Any:
        threads.append(threading.current_thread().name)
        silence.wait()
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", wait)
    try:
        for host in ("one.example", "two.example") * 3:
            # Two transports, as after a restart of a node.
            with trio.move_on_after(0.01):
                await TCPTransport().dial(f"{host}:7000")
            with trio.move_on_after(0.01):
                await TCPTransport().listen(f"{host}:7000")
        with trio.fail_after(30):
            while len(threads) < 2:  # noqa: ASYNC110  # threads begin when the system lets them
                await trio.sleep(0.01)
        assert trio.to_thread.current_default_thread_limiter().borrowed_tokens == 0
        assert sorted(threads) == ["trio_raft looks up one.example", "trio_raft looks up two.example"]
    finally:
        silence.set()


@pytest.mark.real_clock
async def test_answers_of_the_system(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each address once; the second is of the other family; a link-local one keeps its interface."""
    stream = socket.SOCK_STREAM
    found = [
        (socket.AF_INET6, stream, 6, "", ("2001:db8::1", 7000, 0, 0)),
        (socket.AF_INET6, stream, 6, "", ("fe80::1", 7000, 0, 3)),
        (socket.AF_INET, stream, 6, "", (OLD, 7000)),
        (socket.AF_INET, stream, 6, "", (OLD, 7000)),
    ]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: found)
    name = HostName("peer.example", 7000, ask_system)
    assert await name.addresses(patience=60.0) == ("2001:db8::1", OLD, "fe80::1%3")


@pytest.mark.real_clock
async def test_resolver_of_the_program() -> None:
    """A resolver that the program gives to Trio is asked, and stays in place."""

    class Resolver(trio.abc.HostnameResolver):
        async def getaddrinfo(
            self,
            host: Any,
            port: Any,
            family: int = 0,
            type: int = 0,  # noqa: A002
            proto: int = 0,
            flags: int = 0,
        ) -> Any:
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (OLD, 7000))]

        async def getnameinfo(self, sockaddr: Any, flags: int) -> Any:
            raise AssertionError("a node never looks up the name of an address")

    resolver = Resolver()
    trio.socket.set_custom_hostname_resolver(resolver)
    assert await host_name("peer.example:7000").addresses() == (OLD,)
    assert trio.socket.set_custom_hostname_resolver(None) is resolver


@pytest.mark.real_clock
@pytest.mark.parametrize("host", ["[fe80::1%" + 70 * "x" + "]", "[::1%a..b]", "a..b", "\udc80"])
async def test_address_that_cannot_be_encoded(host: str) -> None:
    """A wrong address that another server told fails like one where nobody answers, and does not stop the node (W1)."""
    with pytest.raises(OSError, match="is not a host name"):
        await TCPTransport().dial(f"{host}:7000")


@pytest.mark.real_clock
async def test_numbers_need_no_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    """An IP address is its own answer."""
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: time.sleep(60))
    for address, host in (("192.0.2.1:7000", OLD), ("[2001:db8::1]:7000", "2001:db8::1")):
        assert await host_name(address).addresses_to_dial() == (host,)
