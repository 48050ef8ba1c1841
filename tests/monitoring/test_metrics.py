"""The collector, and the files and tables that depend on its names."""

import asyncio
import json
import re
import subprocess
import threading
from importlib import resources
from pathlib import Path

import pytest
import trio
from prometheus_client import CollectorRegistry, generate_latest

import trio_raft
from tests.aio import support as with_asyncio
from tests.monitoring.support import Notes, client_of, needs_prometheus, samples_of, web_of
from tests.replicated.deploys import DEARER, OLD
from tests.support.manual import section
from trio_raft import monitoring
from trio_raft._storage.files import OsFiles
from trio_raft.monitoring import _access
from trio_raft.store import StoreMachine, use_store
from trio_raft.store.raw import RawStore
from trio_raft.testing import ClusterSettings

PACKAGE = resources.files("trio_raft.monitoring")
ALERT_TESTS = Path(__file__).with_name("alerts_test.yml")


class Compared(Notes):
    def state_digest(self):
        return list(self.notes)


def registry_of(*nodes):
    registry = CollectorRegistry()
    registry.register(monitoring.Collector(*nodes))
    return registry


def value_of(registry, name, node, **labels):
    own = {"cluster_id": node.statistics().cluster_id, "node_id": node.node_id}
    return registry.get_sample_value(f"trio_raft_{name}", own | labels)


async def test_a_new_leader_reports_no_lag_that_it_does_not_know(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        old = await cluster.wait_leader()
        await old.propose("first")
        await cluster.kill(old.node_id)
        leader = await cluster.wait_leader()
        await leader.propose("second")
        registry = registry_of(leader)
        lags = {each: value_of(registry, "peer_lag_entries", leader, peer=each) for each in leader.statistics().peers}
        assert (lags.pop(old.node_id), [*lags.values()]) == (None, [0])


@pytest.mark.soak
@pytest.mark.slow
async def test_metrics_follow_the_cluster(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        leader = await cluster.wait_leader()
        away, other = (each for each in cluster.nodes if each != leader.node_id)
        registry = registry_of(*cluster.nodes.values())
        await leader.propose("first")
        await trio.sleep(1)
        closed = cluster.nodes[away]
        await cluster.kill(away)
        for number in range(30):
            await leader.propose(str(number))
        await trio.sleep(10)

        def value(name, **labels):
            return value_of(registry, name, leader, **labels)

        assert (value("is_leader"), value_of(registry, "is_leader", cluster.nodes[other])) == (1, 0)
        assert value_of(registry, "term", closed) is None
        assert (value("term"), value("commit_index")) == (leader.term, leader.commit_index)
        assert (value("peer_lag_entries", peer=away), value("peer_lag_entries", peer=other)) == (30, 0)
        assert value("peer_last_contact_seconds", peer=away) > 10 > value("peer_last_contact_seconds", peer=other)
        assert value("peer_sent_entries_total", peer=other) > 30
        for name in ("commit", "fsync", "apply"):
            assert value(f"{name}_seconds_count") == value(f"{name}_seconds_bucket", le="+Inf") > 30
        for name in ("append_entries", "heartbeat"):
            assert value(f"peer_{name}_seconds_count", peer=other) > 30
        assert value("certificate_expiry_timestamp_seconds") is None

        assert value("peer_install_snapshot_seconds_count", peer=away) == 0
        await cluster.start(away)
        await trio.sleep(10)
        assert value("peer_install_snapshot_seconds_count", peer=away) == 1

        await cluster.kill(away, other)
        with pytest.raises(trio_raft.RaftError):
            await leader.propose("lost")
        assert (value("has_leader"), value("failed_proposals_total")) == (0, 1)


class Meter(trio_raft.Replicated):
    @trio_raft.command
    def charge(self, is_bug: bool) -> None:
        raise KeyError("price") if is_bug else trio_raft.Rejected("no credit")


class MeterInDatabase(trio_raft.ReplicatedSQLite):
    migrations = ["create table prices (price check (price > 0))"]

    @trio_raft.command
    def charge(self, is_bug: bool) -> None:
        self.db.execute("select cost from prices" if is_bug else "insert into prices values (0)")


class UnguardedMeter(Meter):
    guards_state = False


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("meter", [Meter, MeterInDatabase, UnguardedMeter])
async def test_commands_that_crash_are_counted_but_no_rejections_and_no_replays(raft_cluster, meter):
    async with raft_cluster(meter, ClusterSettings(snapshots=trio_raft.Snapshots(), heals=False)) as cluster:
        leader = await cluster.wait_leader()
        async with leader.session() as session:
            for caller, is_bug in (leader, True), (session, True), (leader, False), (session, False):
                with pytest.raises(trio_raft.MethodFailed if is_bug else trio_raft.Rejected):
                    await caller.propose(meter.charge(is_bug))
        await trio.sleep(3)
        await cluster.kill("n3")
        await cluster.start("n3")
        await trio.sleep(3)
        counts = [value_of(registry_of(node), "method_failures_total", node) for node in cluster.nodes.values()]
        assert counts == [2, 2, 0]


@pytest.mark.soak
@pytest.mark.slow
async def test_full_disk(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        web, leader = await web_of(cluster), await cluster.wait_leader()
        member = next(each for each in cluster.nodes if each != leader.node_id)
        registry = registry_of(cluster.nodes[member])
        assert value_of(registry, "disk_full", cluster.nodes[member]) == 0
        cluster.disks[member].capacity = 0
        for _ in range(500):
            await leader.propose("x" * 10_000)
            if value_of(registry, "disk_full", cluster.nodes[member]):
                break
        assert value_of(registry, "disk_full", cluster.nodes[member]) == 1
        assert value_of(registry, "problem", cluster.nodes[member], code="disk_full", degrades="true") == 1
        assert (await web.get(f"http://{member}/readyz")).text == "not ready: disk_full\n"
        assert (await web.get(f"http://{member}/livez")).status_code == 200
        cluster.disks[member].capacity = None


async def test_a_problem_is_a_series_while_it_lasts(raft_cluster):
    def fail():
        raise OSError("no room")

    async with raft_cluster(Notes, size=1) as cluster:
        node = await cluster.wait_leader()
        registry = registry_of(node)
        machine = cluster.machines[node.node_id]
        await node.propose("first")
        machine.snapshot = fail
        with pytest.raises(trio_raft.RaftError):
            await node.snapshot()
        assert value_of(registry, "problem", node, code="snapshot_failed", degrades="true") == 1
        assert node.statistics().problems == (await node.status()).problems
        del machine.snapshot
        await node.snapshot()
        assert samples_of(generate_latest(registry).decode(), "trio_raft_problem") == []


async def test_a_pause_is_a_series_across_a_failover(raft_cluster):
    async with raft_cluster(OLD) as cluster:
        first = await cluster.wait_leader()
        await first.pause_writes()
        assert value_of(registry_of(first), "problem", first, code="paused", degrades="false") == 1
        await first.transfer_leadership()
        second = await cluster.wait_leader()
        assert value_of(registry_of(second), "problem", second, code="paused", degrades="false") == 1
        await second.resume_writes()
        assert value_of(registry_of(second), "problem", second, code="paused", degrades="false") is None


@pytest.mark.real_clock
async def test_a_low_disk_shows_although_nobody_asks_for_the_status(tmp_path, monkeypatch):
    monkeypatch.setattr(OsFiles, "free_bytes", lambda *_: 100 << 20)
    config = with_asyncio.config_of(tmp_path, None, members={"n1": "127.0.0.1:1"}, listen="127.0.0.1:0")
    async with trio_raft.open_node(config, Notes()) as node:
        registry = registry_of(node)
        with trio.fail_after(30):
            while not value_of(registry, "problem", node, code="disk_low", degrades="false"):  # noqa: ASYNC110
                await trio.sleep(0.01)
        assert "disk_low" in [each.code for each in (await node.status()).problems]


async def test_diverged_member(raft_cluster):
    async with raft_cluster(Compared) as cluster:
        leader = await cluster.wait_leader()
        member = next(each for each in cluster.nodes if each != leader.node_id)
        registry = registry_of(leader)
        cluster.expect_divergence()
        cluster.machines[member].state_digest = lambda: "other"
        index = (await leader.verify()).index
        assert value_of(registry, "diverged_members", leader) == 1
        assert value_of(registry, "diverged_index", leader, member=member) == index


async def test_a_new_leader_reports_a_fenced_member(raft_cluster):
    async with raft_cluster(OLD) as cluster:
        cluster.expect_divergence()
        await cluster.deploy(DEARER, "n1", orderly=True)
        await cluster.client(session_lifetime=60).propose(OLD.pay(1))
        await cluster.nodes["n2"].verify()
        await cluster.restart("n2")
        await cluster.restart("n3")
        await trio.sleep(30)
        leader = await cluster.wait_leader()
        assert ("fenced", "n1") in [(each.code, each.member) for each in (await leader.status()).problems]
        assert value_of(registry_of(leader), "diverged_index", leader, member="n1") > 0


@pytest.mark.real_clock
async def test_scrape_from_another_thread_with_markup(tmp_path):
    name = '<b a="\\n">{x},ä'
    config = trio_raft.Config(
        node_id=name, cluster_id=name, members={name: "127.0.0.1:1"}, listen="127.0.0.1:0", data_directory=tmp_path
    )
    async with trio_raft.open_node(config, Notes()) as node:
        await node.wait_leader()
        registry = registry_of(node)
        expected = [({"cluster_id": name, "node_id": name}, 1)]
        text = await trio.to_thread.run_sync(generate_latest, registry)
        assert samples_of(text.decode(), "trio_raft_is_leader") == expected
        served = await client_of(monitoring.application(node)).get("/metrics")
        assert samples_of(served.text, "trio_raft_is_leader") == expected
        with pytest.raises(ValueError, match="pass each node once"):
            monitoring.Collector(node, node)
        with pytest.raises(RuntimeError, match="in the Trio run"):
            await trio.to_thread.run_sync(monitoring.Collector, node)


@pytest.mark.real_clock
def test_scrape_after_trio_has_ended(tmp_path):
    async def run():
        config = with_asyncio.config_of(tmp_path, None, members={"n1": "127.0.0.1:1"}, listen="127.0.0.1:0")
        async with trio_raft.open_node(config, Notes()) as node:
            return registry_of(node)

    assert samples_of(generate_latest(trio.run(run)).decode(), "trio_raft_term") == []


@pytest.mark.real_clock
@with_asyncio.on_asyncio
async def test_scrape_of_asyncio_nodes(tmp_path):
    async with with_asyncio.cluster(tmp_path, 3) as nodes:
        registry = registry_of(*nodes)
        for text in (generate_latest(registry), await asyncio.to_thread(generate_latest, registry)):
            assert [labels["node_id"] for labels, _ in samples_of(text.decode(), "trio_raft_term")] == [
                node.node_id for node in nodes
            ]
    assert samples_of(generate_latest(registry).decode(), "trio_raft_term") == []


@pytest.mark.real_clock
@with_asyncio.on_asyncio
async def test_scrape_leaves_out_an_asyncio_node_that_hangs(tmp_path, monkeypatch):
    hangs, gate = threading.Event(), threading.Event()
    async with with_asyncio.cluster(tmp_path, 1) as [node]:
        registry = registry_of(node)
        monkeypatch.setattr(_access, "TIMEOUT_SECONDS", 0.01)
        read = asyncio.create_task(node.read(lambda _: (hangs.set(), gate.wait(30)), consistency="stale"))
        assert await asyncio.to_thread(hangs.wait, 30)
        text = generate_latest(registry).decode()
        gate.set()
        await read
    assert samples_of(text, "trio_raft_term") == []


@pytest.mark.slow
async def test_manual_and_files_name_only_real_metrics(raft_cluster):
    async def idle(_lock):
        pass

    async with raft_cluster(StoreMachine) as cluster:
        leader = await cluster.wait_leader()
        async with use_store(leader) as store:
            await RawStore(store).grant(60)  # Without such a lease, its gauges are absent.
            await store.block_namespace("shop")  # Likewise.
            async with store.singleton("daily", idle, every="1d"):  # Likewise.
                await trio.sleep(1)
        text = generate_latest(registry_of(leader)).decode()
    metrics = re.findall(r"^# HELP trio_raft_(\w+) (.*)\n# TYPE \w+ (\w+)$", text, re.MULTILINE)
    assert all(meaning for _, meaning, _ in metrics)
    in_manual = set(re.findall(r"`trio_raft_(?!machine_)(\w*[a-z])[`{]", section("monitoring", "Metrics")))
    assert set() < in_manual <= {name for name, _, _ in metrics}
    for file in ("alerts.yml", "dashboard.json"):
        used = set(re.findall(r"(?<!name: )trio_raft_(\w+?)(?:_bucket|_sum)?\b", (PACKAGE / file).read_text()))
        assert set() < used <= {name for name, _, _ in metrics}


def test_each_alert_is_tested():
    alerts = set(re.findall(r"alert: (\w+)", (PACKAGE / "alerts.yml").read_text()))
    assert alerts == set(re.findall(r"- alertname: (\w+)", ALERT_TESTS.read_text()))


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
@needs_prometheus
def test_promtool_accepts_the_rules():
    subprocess.run(["promtool", "check", "rules", str(PACKAGE / "alerts.yml")], check=True)
    subprocess.run(["promtool", "test", "rules", ALERT_TESTS], check=True)


@pytest.mark.real_clock
@pytest.mark.slow
@needs_prometheus
def test_the_rate_of_committed_entries_ignores_a_member_that_joins(tmp_path):
    """Its commit index jumps from 0, in the second minute.  It also takes the lead soon after that."""
    values = {
        ("commit_index", "n1"): "1000000+1500x20",
        ("commit_index", "n2"): "0x7 1012000+1500x12",
        ("is_leader", "n1"): "1x9 0x10",
        ("is_leader", "n2"): "0x9 1x10",
    }
    series = [
        {"series": f'trio_raft_{name}{{cluster_id="c",node_id="{node}"}}', "values": each}
        for (name, node), each in values.items()
    ]
    panels = json.loads((PACKAGE / "dashboard.json").read_text())["panels"]
    [target] = next(each["targets"] for each in panels if each["title"] == "Committed entries")
    query = target["expr"].replace("$cluster", "c").replace("$__rate_interval", "1m")
    usual = [{"labels": "{}", "value": 100}]
    expected = {"1m30s": usual, "2m15s": usual, "2m30s": [], "4m": usual}
    checks = [{"expr": f"round({query})", "eval_time": when, "exp_samples": each} for when, each in expected.items()]
    test = {"interval": "15s", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [test]}))
    subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], check=True)
