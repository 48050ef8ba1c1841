"""While a voter is down, ``/readyz`` tells a member that the others refuse from the good one that is left."""

from contextlib import asynccontextmanager

import attrs
import pytest
import trio

import trio_raft
from tests.monitoring.support import Notes, client_of, web_of
from tests.monitoring.test_probes import MEMBERS, is_ready, leader_and_follower, stays_unready, until_ready
from tests.support.ports import held_ports
from tests.support.tls import Authority
from trio_raft import monitoring
from trio_raft._server.status import gathering
from trio_raft._transport import credentials
from trio_raft._transport.handshake import Handshake

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]


@asynccontextmanager
async def two_of_three(directory, authority):
    """n2 and n3 of a cluster that has worked.  Yields the nodes, and a function that restarts n3 with changes."""
    nodes, scopes, ended = {}, {}, {}

    async def run(config, task_status):
        ended[config.node_id] = trio.Event()
        with trio.CancelScope() as scopes[config.node_id]:
            async with trio_raft.open_node(config, Notes()) as nodes[config.node_id]:
                task_status.started()
                await trio.sleep_forever()
        ended[config.node_id].set()

    async def stop(name):
        scopes[name].cancel()
        await ended[name].wait()

    async def restart(**changes):
        await stop("n3")
        await nursery.start(run, attrs.evolve(config, **changes))

    with held_ports(3) as ports:
        members = {name: f"127.0.0.1:{port}" for name, port in zip(MEMBERS, ports, strict=True)}
        async with trio.open_nursery() as nursery:
            for name in MEMBERS:
                config = trio_raft.Config(
                    node_id=name,
                    cluster_id="c",
                    members=members,
                    data_directory=directory / name,
                    tls=authority.issue(name),
                )
                await nursery.start(run, config)
            for name in MEMBERS:
                await nodes[name].wait_leader()
            await stop("n1")
            yield nodes, restart
            nursery.cancel_scope.cancel()


async def assert_only_n3_is_refused(nodes):
    good, bad = (client_of(monitoring.application(nodes[name])) for name in ("n2", "n3"))
    with trio.fail_after(60):
        while (await bad.get("/readyz")).text != "not ready: refused\n":  # noqa: ASYNC110  # as a probe does
            await trio.sleep(0.05)
    await until_ready(good, "n2")
    assert "refused" not in [each.code for each in (await nodes["n2"].status()).problems]


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("mistake", ["authority", "no tls", "cluster id"])
async def test_restart_with_wrong_settings(tmp_path, mistake):
    async with two_of_three(tmp_path, Authority(tmp_path / "good")) as (nodes, restart):
        changes = {
            "authority": {"tls": Authority(tmp_path / "wrong", "wrong").issue("n3")},
            "no tls": {"tls": None},
            "cluster id": {"cluster_id": "other", "data_directory": tmp_path / "empty"},
        }
        await restart(**changes[mistake])
        await assert_only_n3_is_refused(nodes)


@pytest.mark.soak
async def test_renewal_from_a_wrong_authority(tmp_path, monkeypatch):
    """The member was accepted, but with the files that it had when that handshake began."""

    async def dial_and_renew(*arguments, real=gathering.dial, **options):
        channel = await real(*arguments, **options)
        if not is_renewed():
            good_files.certificate.write_bytes(wrong_files.certificate.read_bytes())
            good_files.key.write_bytes(wrong_files.key.read_bytes())
            good_files.authority.write_bytes(wrong_files.authority.read_bytes())
            with trio.CancelScope(shield=True), trio.fail_after(60):
                while not is_renewed():  # noqa: ASYNC110
                    await trio.sleep(0.01)
        return channel

    def is_renewed():
        return any(isinstance(event, trio_raft.CertificateRenewed) for _, event in nodes["n3"].recent_events())

    monkeypatch.setattr(credentials, "POLL_SECONDS", 0.05)
    good = Authority(tmp_path / "good")
    async with two_of_three(tmp_path, good) as (nodes, restart):
        own = Authority(tmp_path / "own")
        own.file.write_bytes(good.file.read_bytes())
        await restart(tls=(good_files := attrs.evolve(good.issue("n3"), authority=own.file)))
        await nodes["n3"].wait_leader()
        wrong_files = Authority(tmp_path / "wrong").issue("n3")
        monkeypatch.setattr(gathering, "dial", dial_and_renew)
        await assert_only_n3_is_refused(nodes)


@pytest.mark.soak
async def test_incompatible_version(raft_cluster, monkeypatch):
    hello = Handshake.hello

    def between_versions(handshake, **options):
        made = hello(handshake, **options)
        return (
            attrs.evolve(made, lowest_version=99, highest_version=99) if "n3" in (made.sender, made.receiver) else made
        )

    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        await leader_and_follower(cluster)
        await cluster.kill("n1", "n3")
        with monkeypatch.context() as patch:
            patch.setattr(Handshake, "hello", between_versions)
            await cluster.restart("n3")
            await trio.sleep(0.01)
            await stays_unready(web, "n3")
            assert await is_ready(web, "n2")


@pytest.mark.soak
async def test_emptied_directory(raft_cluster):
    """Nor do the remedies say that the member must be added, or that its settings are wrong."""
    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        await leader_and_follower(cluster)
        await cluster.kill("n1")
        await cluster.restart("n3", disk="wiped")
        await trio.sleep(0.01)
        await stays_unready(web, "n3")
        assert await is_ready(web, "n2")
        for asked in ("n2", "n3"):
            [remedy] = {each.remedy for each in (await cluster.nodes[asked].status()).problems if each.member == "n3"}
            assert "old data directory" in remedy
            assert "trio-raft recover" in remedy
