"""What a client says when no member serves it."""

import logging
import socket
import ssl
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from tests.store.driving import SETTINGS, client_store
from tests.support.ports import held_ports
from tests.support.tls import Authority
from trio_raft import NoLeader, Timeouts, Transport, open_client, open_node
from trio_raft.store import Config, StoreMachine, connect_store, use_store
from trio_raft.testing._world import environment as environments

HASTY = Timeouts(heartbeat_timeout=0.2)


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if "do not serve this client" in record.getMessage()]


class Failing(Transport):
    """No connection succeeds.  ``errors``: by address."""

    def __init__(self, errors):
        self.errors = errors

    async def dial(self, address):
        await trio.lowlevel.checkpoint()
        raise self.errors[address]

    async def listen(self, address):
        raise NotImplementedError


@asynccontextmanager
async def failing_store(errors):
    world = {"transport": Failing(errors), "environment": environments.test_environment(1)}
    async with open_client(list(errors), "store", StoreMachine, **world) as client:
        async with use_store(client) as store:
            yield store


def long_addresses(size):
    return [f"store-{number}.{'.'.join(['x' * 55] * 4)}.invalid:7101" for number in range(size)]


@pytest.mark.parametrize("size", [3, 5, 7])
async def test_the_most_telling_cause_comes_before_long_names(size, autojump_clock, caplog):
    down, *unknown = long_addresses(size)
    errors = dict.fromkeys(unknown, socket.gaierror(socket.EAI_NONAME, "Name or service not known"))
    errors[down] = ConnectionRefusedError(111, "Connection refused")
    async with failing_store(errors) as store, store.mirror("flags/", wait=False):
        await trio.sleep(2)
        assert len(warnings(caplog)) == 1
        await trio.sleep(60)
        with pytest.raises(NoLeader, match=r" s: connecting failed: name or service not known \(at store-1\."):
            await store.get("key")
    early, interrupted = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    for line in early, interrupted:
        assert line.index("name or service not known") < line.index("store-1") < line.index("connection refused")
        assert len(line) < 600


async def test_a_certificate_that_expires_while_the_client_runs(autojump_clock, caplog):
    alert = ssl.SSLError()
    alert.reason = "SSLV3_ALERT_CERTIFICATE_EXPIRED"
    down, *others = long_addresses(5)
    async with failing_store({down: ConnectionRefusedError(111, ""), **dict.fromkeys(others, alert)}):
        await trio.sleep(60)
    [line] = warnings(caplog)
    assert "certificate expired, which refers to this client's certificate" in line.partition("store-")[0]


async def test_refused_connections_cause_no_early_warning(autojump_clock, caplog):
    async with failing_store(dict.fromkeys(long_addresses(7), ConnectionRefusedError(111, ""))) as store:
        await trio.sleep(60)
        assert store.why_not_connected.startswith("connecting failed: connection refused (at store-0.")
        assert store.why_not_connected.endswith(" and 6 more)")
    assert warnings(caplog) == []


@pytest.mark.slow
async def test_a_lost_quorum_comes_first_and_like_a_restart_causes_no_early_warning(raft_cluster, caplog):
    async with raft_cluster(StoreMachine, SETTINGS, size=3) as cluster, client_store(cluster) as store:
        await store.put("key", 1)
        await cluster.restart("n1", "n2", "n3")
        await store.put("key", 2)
        await cluster.crash("n1", "n2")
        await trio.sleep(8)
        assert "needs 2 votes, and this node has 1" in store.why_not_connected[:120]
        await cluster.start("n1", "n2")
    assert warnings(caplog) == []


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistake", "cause"),
    [
        ("no certificate", "check whether only one side uses TLS"),
        ("member without TLS", "it does not speak TLS"),
        ("other CA", "not signed by a CA that this client trusts"),
        ("cluster id", "but n1 to 'store'"),
        ("no clients", "set max_clients"),
        ("full", "raise max_clients"),
    ],
)
async def test_a_wrong_setting_is_logged_early_and_once(mistake, cause, tmp_path, caplog):
    authority = Authority(tmp_path / "tls")
    right = authority.issue("client")
    tls = {
        "no certificate": lambda: None,
        "other CA": lambda: Authority(tmp_path / "other", "other").issue("client"),
    }.get(mistake, lambda: right)()
    with held_ports(1) as [port]:
        address = f"127.0.0.1:{port}"
        config = Config(
            node_id="n1",
            cluster_id="store",
            members={"n1": address},
            data_directory=tmp_path / "n1",
            tls=None if mistake == "member without TLS" else authority.issue("n1"),
            max_clients=0 if mistake == "no clients" else 1,
        )
        cluster_id = "other" if mistake == "cluster id" else "store"
        async with open_node(config, StoreMachine()), AsyncExitStack() as others:
            if mistake == "full":
                await (await others.enter_async_context(connect_store(address, tls=right))).get("key")
            async with connect_store(address, cluster_id=cluster_id, tls=tls, timeouts=HASTY, fail_fast=True) as store:
                with trio.fail_after(10):
                    while not warnings(caplog):  # noqa: ASYNC110
                        await trio.sleep(0.02)
                with pytest.raises(NoLeader) as failure:
                    await store.get("key")
    [line] = warnings(caplog)
    assert cause in line.partition(address)[0]
    assert cause in failure.value.why.partition(address)[0]
