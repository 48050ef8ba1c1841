"""The address on which a node listens, if its host name is unknown, incomplete, or on loopback.  With real sockets."""

import errno
import re
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.lowlevel

import trio_raft
from tests.support.ports import held_ports
from tests.tasks.leftovers import nothing_left
from trio_raft import AddressesMissing, FamilyMissing, Node, OnlyLoopback, OwnNameUnknown
from trio_raft._recovery.rebuild import begin_cluster
from trio_raft._server import listening
from trio_raft._storage.files import OsFiles
from trio_raft._transport.names import host_name
from trio_raft._transport.tcp import TCPTransport
from trio_raft.store import StoreMachine, use_store

pytestmark = pytest.mark.real_clock

MISSING = "2001:db8::1"
"""An address that no machine has: it is reserved for documentation."""

ELSEWHERE = "198.51.100.2"
"""Another one, where nothing answers."""

look_up = socket.getaddrinfo


class Machine(trio_raft.StateMachine[int, int]):
    """Does nothing."""

    def apply(self, entry: trio_raft.Committed[int]) -> int:
        return entry.command


class Hosts:
    """The system's resolver, with some host names of its own."""

    def __init__(self, hosts: Mapping[str, tuple[str, ...]]) -> None:
        self.hosts = dict(hosts)

    def look_up(self, host: str, port: int, *arguments: Any) -> Any:
        if host not in self.hosts:
            return look_up(host, port, *arguments)
        if not self.hosts[host]:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [entry for number in self.hosts[host] for entry in look_up(number, port, *arguments)]


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Hosts:
    hosts = Hosts({})
    monkeypatch.setattr(socket, "getaddrinfo", hosts.look_up)
    return hosts


@pytest.fixture(autouse=True)
def nothing_leaves_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node dials its members, also those that are elsewhere."""
    open_tcp_stream = trio.open_tcp_stream

    async def only_on_loopback(host: str, port: int) -> trio.SocketStream:
        if not ip_address(host).is_loopback:
            raise OSError(errno.ENETUNREACH, "Network is unreachable")
        return await open_tcp_stream(host, port)

    monkeypatch.setattr(trio, "open_tcp_stream", only_on_loopback)


@asynccontextmanager
async def started(
    directory: Path,
    own: str,
    *others: str,
    listen: str = "",
    transport: trio_raft.Transport | None = None,
    insecure: bool = True,
) -> AsyncIterator[tuple[Node[Machine], int]]:
    """A node whose host has this name, beside other members, and its port."""
    with held_ports() as [port]:
        members = {f"n{number}": f"{host}:{port}" for number, host in enumerate((own, *others), start=1)}
        if not others:
            # A server that others can reach does not begin a cluster of one by itself.
            begin_cluster(directory / "n1", node_id="n1", cluster_id="hosts", files=OsFiles())
        config = trio_raft.Config(
            node_id="n1",
            cluster_id="hosts",
            members=members,
            data_directory=directory / "n1",
            listen=listen and f"{listen}:{port}",
            insecure=insecure,
        )
        async with trio_raft.open_node(config, Machine(), transport=transport) as node:
            yield node, port


async def first_event(node: Node[Machine], kind: type[trio_raft.Event]) -> trio_raft.Event:
    with trio.fail_after(10), node.events() as events:
        async for event in events:
            if isinstance(event, kind):
                return event
    raise AssertionError("the node ended")


async def test_addresses_that_exist_are_used(hosts: Hosts, tmp_path: Path) -> None:
    """A node listens on those addresses of its host name that exist, and reports the others (A6)."""
    hosts.hosts["me.example"] = (MISSING, "127.0.0.1", "127.0.0.1", "127.0.0.2")
    async with started(tmp_path, "me.example") as (node, port):
        event = await first_event(node, AddressesMissing)
        assert event == AddressesMissing(
            f"me.example:{port}", ("127.0.0.1", "127.0.0.2"), (f"{MISSING}: Cannot assign requested address",)
        )
        assert f"on 127.0.0.1, 127.0.0.2, but not on {MISSING}: Cannot assign" in str(event)
        for host in ("127.0.0.1", "127.0.0.2"):
            await (await trio.open_tcp_stream(host, port)).aclose()


async def test_loopback_name_with_a_missing_address(hosts: Hosts, tmp_path: Path) -> None:
    """Without certificates, a name may have other addresses than loopback if this machine does not have them (A1)."""
    hosts.hosts["me.example"] = (MISSING, "127.0.0.1")
    async with started(tmp_path, "me.example", insecure=False) as (node, port):
        await node.wait_leader()
        await (await TCPTransport(only_loopback=True).dial(f"me.example:{port}")).aclose()


async def test_no_address_exists(hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the machine has none of the addresses, the start fails after a while, and says what helps."""
    monkeypatch.setattr(listening, "OWN_LOOKUP_SECONDS", 0.0)
    hosts.hosts["me.example"] = (MISSING, ELSEWHERE)
    with nothing_left(), pytest.raises(trio_raft.ConfigurationError, match="No network interface") as caught:
        async with started(tmp_path, "me.example"):
            raise AssertionError("the body must not run")
    assert 'set listen = "0.0.0.0:' in str(caught.value)


async def test_other_address_in_use(hosts: Hosts, tmp_path: Path) -> None:
    """An address in use is no missing one: the start fails, and releases the addresses that it had bound."""
    hosts.hosts["me.example"] = ("127.0.0.2", "127.0.0.1")
    [taken] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = taken.socket.getsockname()[1]
    with nothing_left(), pytest.raises(OSError, match="in use"):
        await trio_raft.TCPTransport().listen(f"me.example:{port}")
    await taken.aclose()


# ------------------------------------------------------------------------------------ only on loopback


@pytest.mark.parametrize("peer", [ELSEWHERE, "peer.example"])
async def test_only_loopback_is_reported(
    peer: str, hosts: Hosts, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A node that listens on loopback only, with a member elsewhere, says so everywhere, with the advice that helps."""
    hosts.hosts |= {"me.example": ("127.0.1.1",), "peer.example": (ELSEWHERE,)}
    async with started(tmp_path, "me.example", peer) as (node, port):
        event = await first_event(node, OnlyLoopback)
        advice = f'listen = "0.0.0.0:{port}"'
        assert event == OnlyLoopback(("127.0.1.1",), (trio_raft.ServerId("n2"),), advice)
        text = f"listens only on 127.0.1.1, a loopback address, so n2 cannot connect to it. Set {advice}"
        assert node.statistics().why_no_leader.endswith(f". This node {text}")
        assert f"n1: {text}" in caplog.messages


@pytest.mark.parametrize(
    ("own", "peer", "listen"),
    [("127.0.0.1", "127.0.0.2", ""), ("me.example", "also.me.example", ""), ("me.example", ELSEWHERE, "0.0.0.0")],
)
async def test_reachable_members_get_no_warning(own: str, peer: str, listen: str, hosts: Hosts, tmp_path: Path) -> None:
    """A cluster on one machine, and a node that listens on all interfaces, are in order."""
    hosts.hosts |= {"me.example": ("127.0.1.1",), "also.me.example": ("127.0.0.2",)}
    async with started(tmp_path, own, peer, listen=listen) as (node, _):
        await first_event(node, trio_raft.BootstrapWaiting)
        assert "loopback" not in node.statistics().why_no_leader


# ------------------------------------------------------------------------------------ IPv4 and IPv6


def codes_of(node):
    return [each.code for each in node.statistics().problems]


@pytest.mark.parametrize(
    ("own", "listen", "right"),
    [("[::1]", "0.0.0.0", "[::]"), ("six.example", "0.0.0.0", "[::]"), ("[::1]", "127.0.0.1", "[::1]")],
)
async def test_a_missing_family_is_reported(own, listen, right, hosts, tmp_path, caplog):
    hosts.hosts["six.example"] = ("::1",)
    async with started(tmp_path, own, "127.0.0.2", listen=listen) as (node, port):
        await first_event(node, FamilyMissing)
        advice = f'Set listen = "{right}:{port}"'
        [problem] = [each for each in (await node.status()).problems if each.code == "family_missing"]
        assert advice in problem.remedy
        assert advice in node.statistics().why_no_leader
        assert caplog.text.count(advice) == 1


async def test_a_name_that_gets_the_other_family_later(hosts, tmp_path, monkeypatch):
    monkeypatch.setattr(listening, "NAME_PAUSE", 0.01)
    hosts.hosts["me.example"] = ()
    async with started(tmp_path, "me.example", listen="0.0.0.0") as (node, _):
        await node.wait_leader()
        assert "family_missing" not in codes_of(node)
        hosts.hosts["me.example"] = ("::1",)
        await first_event(node, FamilyMissing)
        assert "family_missing" in codes_of(node)
        assert (await node.status()).health == "healthy"


@pytest.mark.parametrize("own", ["both.example", "[::ffff:127.0.0.1]"])
async def test_one_common_family_is_enough(own, hosts, tmp_path):
    hosts.hosts["both.example"] = ("::1", "127.0.0.1")
    async with started(tmp_path, own, listen="0.0.0.0") as (node, port):
        await host_name(f"{own}:{port}").addresses()
        await node.wait_leader()
        assert "family_missing" not in codes_of(node)


async def test_the_notice_ends_when_a_member_connects_through_a_proxy(tmp_path):
    class Translating(TCPTransport):
        async def dial(self, address):
            return await super().dial(address.replace("[::1]", "127.0.0.1"))

    def opened(name, port):
        config = trio_raft.Config(
            node_id=name, cluster_id="c", members=members, listen=f"127.0.0.1:{port}", data_directory=tmp_path / name
        )
        return trio_raft.open_node(config, Machine(), transport=Translating())

    with held_ports(2) as ports:
        members = {"n1": f"[::1]:{ports[0]}", "n2": f"[::1]:{ports[1]}"}
        async with opened("n1", ports[0]) as first:
            assert "family_missing" in codes_of(first)
            async with opened("n2", ports[1]) as second:
                await first.wait_leader()
                await second.status()
                assert "family_missing" not in codes_of(first)


# ------------------------------------------------------------------------------------ without certificates

BOTH_WAYS = r"trio-raft certificates DIR n1=HOST …, and set tls.*set insecure to true"


@pytest.mark.parametrize(
    ("own", "peer", "listen"),
    [
        ("127.0.0.1", ELSEWHERE, ""),
        ("127.0.0.1", "127.0.0.2", "0.0.0.0"),
        ("127.0.0.1", "127.0.0.2", "[::]"),
        ("me.example", "127.0.0.2", ""),
    ],
)
async def test_public_address_without_certificates(
    own: str, peer: str, listen: str, hosts: Hosts, tmp_path: Path
) -> None:
    """Without certificates, a node that other machines could reach does not start, and says what helps (A1)."""
    hosts.hosts["me.example"] = ("127.0.0.1", "0.0.0.0")
    with nothing_left(), pytest.raises(trio_raft.ConfigurationError, match=BOTH_WAYS) as caught:
        async with started(tmp_path, own, peer, listen=listen, insecure=False):
            raise AssertionError("the body must not run")
    assert caught.value.key == "tls"


async def test_public_peer_without_certificates(hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A running node never connects to a member whose name turns out to be on another machine, and says why (A1)."""
    hosts.hosts["peer.example"] = (ELSEWHERE,)
    monkeypatch.delattr(trio, "open_tcp_stream")
    async with started(tmp_path, "127.0.0.1", "peer.example", insecure=False) as (node, port):
        event = await first_event(node, trio_raft.BootstrapWaiting)
        assert re.search(f"other hosts can reach peer.example:{port}. .*{BOTH_WAYS}", str(event))


async def test_public_new_member_without_certificates(hosts: Hosts, tmp_path: Path) -> None:
    """A server at an address that must not be used cannot be added (A1)."""
    async with started(tmp_path, "127.0.0.1", insecure=False) as (node, _):
        await node.wait_leader()
        with pytest.raises(trio_raft.ConfigurationError, match=BOTH_WAYS):
            await node.add_member("n2", f"{ELSEWHERE}:7101")


# ------------------------------------------------------------------------------------ not known yet


@pytest.mark.parametrize(
    ("early", "problem"), [((), "Name or service not known"), ((ELSEWHERE,), "Cannot assign requested address")]
)
async def test_own_name_becomes_known(
    early: tuple[str, ...], problem: str, hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A start waits for its own name, which a platform may publish, or give its new address, a little later."""
    monkeypatch.setattr(listening, "NAME_PAUSE", 0.001)
    answers = iter([early, early, ("127.0.0.1",)])
    known = hosts.look_up

    def look_up_later(host: str, port: int, *arguments: Any) -> Any:
        if host == "me.example":
            hosts.hosts["me.example"] = next(answers)
        return known(host, port, *arguments)

    monkeypatch.setattr(socket, "getaddrinfo", look_up_later)
    async with started(tmp_path, "me.example") as (node, port):
        event = await first_event(node, OwnNameUnknown)
        assert str(event) == (
            f"cannot listen on me.example:{port} yet: {problem}. It looks up the host again for some seconds. "
            f'If that does not help, set listen = "0.0.0.0:{port}", which needs no lookup'
        )
        await node.wait_leader()


async def test_own_name_stays_unknown(hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a while the start fails, and names the setting that needs no lookup."""
    monkeypatch.setattr(listening, "OWN_LOOKUP_SECONDS", 0.0)
    hosts.hosts["me.example"] = ()
    with pytest.raises(trio_raft.ConfigurationError) as caught:
        async with started(tmp_path, "me.example"):
            raise AssertionError("the body must not run")
    assert caught.value.key == "members.n1"
    assert "Name or service not known. If the name server does not answer" in str(caught.value)
    assert 'set listen = "0.0.0.0:' in str(caught.value)


# ------------------------------------------------------------------------------------ the other members


async def test_addresses_are_known_before_they_are_needed(hosts: Hosts, tmp_path: Path) -> None:
    """A node looks up the other members although it connects to none of them, again until it finds them (A6)."""

    class NeverDials(trio_raft.TCPTransport):
        async def dial(self, address: str) -> trio.abc.Stream:
            await trio.sleep_forever()
            raise AssertionError

    hosts.hosts |= {"me.example": ("127.0.0.1",), "peer.example": ()}
    async with started(tmp_path, "me.example", "peer.example", transport=NeverDials()) as (_, port):
        await trio.lowlevel.checkpoint()
        hosts.hosts["peer.example"] = ("127.0.0.2",)
        name = host_name(f"peer.example:{port}")
        with trio.fail_after(10):
            while not name.found:  # noqa: ASYNC110  # the name is looked up by polling
                await trio.sleep(0.01)
    assert name.found == ("127.0.0.2",)


async def test_transport_needs_no_base_class(tmp_path: Path) -> None:
    """Its public members are enough, on both sides of a connection."""
    tcp = trio_raft.TCPTransport()
    transport = SimpleNamespace(dial=tcp.dial, listen=tcp.listen, proven_names=tcp.proven_names, fallback=None)
    with held_ports() as [port], trio.fail_after(60):
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(
            node_id="n1", cluster_id="hosts", members=members, data_directory=tmp_path / "n1", max_clients=1
        )
        async with (
            trio_raft.open_node(config, StoreMachine(), transport=transport),
            trio_raft.open_client(members, "hosts", StoreMachine, transport=transport) as client,
            use_store(client) as store,
        ):
            assert await store.get("key") is None
