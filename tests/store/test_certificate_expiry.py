"""A client's connection ends with its certificate, unless that was renewed (A8).  Only the wall clock is moved."""

import time
from contextlib import asynccontextmanager

import pytest
import trio

from tests.support.patience import TIMEOUTS
from tests.support.ports import held_ports
from tests.support.scenario import limits_with
from tests.support.tls import Authority
from trio_raft import Config, Timeouts
from trio_raft._client import renewal
from trio_raft._runtime.environment import TrioClock
from trio_raft._server.requests.client_queries import Queries
from trio_raft._transport import credentials
from trio_raft._types.rights import Rights
from trio_raft.store import connect_store, open_store

pytestmark = pytest.mark.slow

SHOP = Rights("shop", may_write=True).uri
DAY = 86400


@asynccontextmanager
async def member(tmp_path, authority):
    """Yields its store, and how to connect to it."""
    timeouts = Timeouts(**TIMEOUTS)
    with held_ports(1) as [port], trio.fail_after(60):
        members = {"n1": f"127.0.0.1:{port}"}
        place = {"node_id": "n1", "cluster_id": "store", "members": members, "data_directory": tmp_path / "n1"}
        config = Config(**place, tls=authority.issue("n1"), max_clients=10, timeouts=timeouts, limits=limits_with())
        async with open_store(config) as store:
            yield store, lambda tls: connect_store(members, tls=tls, timeouts=timeouts)


def connections_of(store):
    return [*store.node._server.roster._entries]


async def until(condition):
    while not condition():  # noqa: ASYNC110
        await trio.sleep(0.01)


@pytest.mark.real_clock
@pytest.mark.parametrize("first_to_expire", ["limited", "client", "intermediate"])
async def test_connection_ends_with_the_chain(tmp_path, monkeypatch, first_to_expire):
    """Those of other clients stay (A8)."""
    root = Authority(tmp_path / "tls")
    if first_to_expire == "intermediate":
        tls = Authority(tmp_path / "tls", "team", signed_by=root, days=1).issue("shop", SHOP)
        tls.authority.write_bytes(root.file.read_bytes())
    else:
        tls = root.issue("shop", SHOP if first_to_expire == "limited" else "client", days=(-1, 1))
    async with member(tmp_path, root) as (operator, connect), connect(root.issue("client")) as other:
        await other.get("key")
        async with connect(tls) as store:
            await store.get("key")
            [lasting, expiring] = connections_of(operator)
            assert expiring.address.startswith("127.0.0.1:")
            monkeypatch.setattr(TrioClock, "wall_time", lambda _: time.time() + DAY + 1)
            await until(lambda: connections_of(operator) == [lasting] and store.why_not_connected)


@pytest.mark.real_clock
async def test_renewed_client_notices_nothing(tmp_path, monkeypatch):
    """It moves to a new connection before the old one expires, with its lock, its calls and its watch (A8)."""
    monkeypatch.setattr(credentials, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(renewal, "MAX_SPREAD_SECONDS", 0.1)
    authority = Authority(tmp_path / "tls")
    tls = authority.issue("shop", SHOP, days=(-1, 1))
    async with member(tmp_path, authority) as (operator, connect), connect(tls) as store, store.lock("job") as lock:
        [old] = connections_of(operator)
        count = 0
        batches = aiter(store.watch("count"))
        await anext(batches)
        authority.issue("shop", SHOP, days=(-1, 30))
        while old in connections_of(operator) or count % 10:
            count += 1
            assert count == await store.add("count")
            assert [count] == [change.value for change in (await anext(batches)).changes]
        [new] = connections_of(operator)
        assert new.expires > old.expires + DAY
        lock.check()


@pytest.mark.real_clock
async def test_leases_are_renewed_while_the_old_connection_awaits_a_reply(tmp_path, monkeypatch):
    """After a certificate's renewal, that reply may take longer than a lease lasts (X15)."""
    monkeypatch.setattr(credentials, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(renewal, "MAX_SPREAD_SECONDS", 0.0)
    authority = Authority(tmp_path / "tls")
    tls = authority.issue("shop", SHOP, days=(-1, 1))
    async with member(tmp_path, authority) as (operator, connect), connect(tls) as store, store.lease(5) as lease:
        link = store._source._members.link
        held = []
        async with trio.open_nursery() as nursery:
            with monkeypatch.context() as patch:
                patch.setattr(Queries, "take", lambda *arguments: held.append(arguments))
                nursery.start_soon(store.get, "key")
                await until(lambda: held)
            authority.issue("shop", SHOP, days=(-1, 30))
            await until(lambda: link.problem)
            safe_until = lease._safe_until
            await until(lambda: lease._safe_until > safe_until)
            assert store._source._members.link is link
            for arguments in held:
                Queries.take(*arguments)
        await until(lambda: len(connections_of(operator)) == 1)


@pytest.mark.real_clock
async def test_certificate_with_other_rights_is_no_renewal(tmp_path, monkeypatch):
    """The program keeps its connection, and so its rights, until it is restarted."""
    monkeypatch.setattr(credentials, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(renewal, "MAX_SPREAD_SECONDS", 0.0)
    authority = Authority(tmp_path / "tls")
    tls = authority.issue("shop", SHOP, days=(-1, 1))
    async with member(tmp_path, authority) as (operator, connect), connect(tls) as store:
        await store.put("key", 1)
        [old] = connections_of(operator)
        loaded = store._source._members._transport.credentials
        authority.issue("shop", Rights("web", may_write=True).uri, days=(-1, 30))
        await until(lambda: loaded.current.ends > old.expires + DAY)
        for count in range(50):
            await store.put("key", count)
        assert connections_of(operator) == [old]
