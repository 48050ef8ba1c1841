"""Very short runs of the benchmarks.  The figures must be there, but their values depend on the machine.

The gate runs each program, and ``make soak`` each measurement.  The tables are tested in ``tests/tools/``.

Most of the cost is the start of processes.  So the commands run in the process of the tests, and share their clusters.
"""

import itertools
import json
import shlex
import shutil
import signal
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import attrs
import compare
import pytest
import snapshots
import store_memory
import throughput
import trio
from comparison import (
    bursts,
    clients,
    costs,
    embedded,
    fleet,
    gateway,
    gateway_watchers,
    nodes,
    plain,
    replicated,
    schedules,
    sqlite,
    store,
    store_size,
    store_steady,
    subscribers,
    workers,
)
from comparison.delays import Delays
from comparison.measures import MEASURES
from comparison.queue_peers import ARQ, PGQUEUER
from comparison.systems import BASELINE, BENCHMARKS, ETCD, HASHICORP, SKELETON, SUBJECT, System

from tests.processes.programs import COMPARE, TIMEOUT_SECONDS, run_program, start_program, wait_until_no_process_names
from tests.support.disk import SMALL_LOG
from tests.support.extent import SOAK, extent
from tests.support.patience import PATIENT
from tests.support.warm_starts import TEMPLATE

pytestmark = pytest.mark.processes

TINY = ("--rounds=1", "--seconds=0.05", "--command-bytes=20")
FEW_KEYS = 128
FOR_GO = "--seconds=0.3"
"""The callers of the Go programs make no call if their time is over before they begin."""

SMALL_STORE_START = f"""
import sys
sys.path.insert(0, {str(BENCHMARKS)!r})
import store_start
from trio_raft.store._machine import snapshot_timing
snapshot_timing.REPLAY_SECONDS = 0.1
store_start.DISTINCT_KEYS = {FEW_KEYS}
store_start.__file__ = __file__  # The member runs this program, too.
store_start.main()
"""


@pytest.fixture(autouse=True)
def small_and_patient(monkeypatch):
    """A benchmark fails if the leader changes."""
    for name, value in (PATIENT | SMALL_LOG | {"ETCD_ELECTION_TIMEOUT": "3000"}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("PYTHONPATH", str(BENCHMARKS.parent))
    monkeypatch.setenv("PYTHONWARNINGS", "error")
    monkeypatch.setattr(clients, "WAITING", 100)
    for name, value in {"MIRRORS": 3, "FEW": 2, "MANY": 4, "PROCESSES": 2, "PLAIN_PROCESSES": 2, "STARTS": 1}.items():
        monkeypatch.setattr(fleet, name, value)
    monkeypatch.setattr(gateway, "KEYS", 128)
    monkeypatch.setattr(gateway_watchers, "LARGE_BYTES", 100_000)
    monkeypatch.setattr(store, "MANY_WAITERS", 20)


@pytest.fixture(autouse=True)
def few_keys_and_turns(monkeypatch):
    """Only in the gate."""

    async def fill_and_warm_up(client, plan, real=store.fill_and_warm_up):
        # The client then chooses among so many keys.
        await client.child.ask(
            do="fill", count=FEW_KEYS, ttl=None, command_bytes=plan.command_bytes, within=TIMEOUT_SECONDS
        )
        await real(client, plan)

    if SOAK:
        return
    monkeypatch.setattr(store, "fill_and_warm_up", fill_and_warm_up)
    monkeypatch.setattr(store, "KEYS", FEW_KEYS)
    monkeypatch.setattr(throughput, "ROUNDS", 2)


@pytest.fixture
def measure(tmp_path, monkeypatch, capsys):
    """Runs a benchmark, which must leave no process and no file.  Returns its JSON."""

    async def run(program, *arguments, status=0):
        (directory := tmp_path / "data").mkdir()
        monkeypatch.setattr(sys, "argv", [program.__file__, *arguments, "--json", f"--directory={directory}"])
        ended, printed = await program.run(program.read_arguments()), capsys.readouterr()
        assert ended == status, printed.err
        await wait_until_no_process_names(directory)
        directory.rmdir()
        return json.loads(printed.out)

    return run


@pytest.fixture
def table(measure):
    async def run(name, *arguments):
        return (await measure(compare, name, "--systems=trio_raft", *TINY, *arguments))["table"]

    return run


@pytest.fixture
async def shared_clusters(tmp_path, monkeypatch):
    """Each node program gets one cluster of three, with the options of its first start."""
    clusters, real_start = {}, System.start

    @asynccontextmanager
    async def start(system, _directory, _size):
        name = Path(system.program[1]).stem
        if name not in clusters:
            (tmp_path / name).mkdir()
            clusters[name] = await stack.enter_async_context(real_start(system, tmp_path / name, 3))
        yield clusters[name]

    monkeypatch.setattr(System, "start", start)
    async with AsyncExitStack() as stack:
        yield
    with trio.CancelScope(shield=True):
        await wait_until_no_process_names(tmp_path)


def need(system):
    if why_not := system.missing():
        pytest.skip(why_not)


def script(path, commands):
    path.write_text(f"#!/bin/sh\n{commands}\n")
    path.chmod(0o755)
    return path


needs_compiler = pytest.mark.skipif(shutil.which("cc") is None, reason="delays need the C compiler cc")


def test_every_measurement_has_a_run():
    assert set(MEASURES) == {
        *("clients", "nodes", "failover-silent", "store-size", "store-jobs", "store-steady", "store"),
        *("overview", "failover", "gateway", "gateway-watchers", "workers", "fleet", "certificates", "crowd"),
        *("schedules", "replicated", "sqlite", "embedded", "costs", "subscribers", "bursts", "reads"),
    }


@pytest.mark.soak
async def test_certificates(table):
    rows = await table("certificates", "--callers=1")
    assert [row["load"] for row in rows] == ["puts/s, 1 caller, limited", "gets/s, 1 caller, limited"]
    assert all(row["figure"] > 0 and row["beside"] == "full" for row in rows)


@pytest.mark.soak
async def test_replicated_writes(table, monkeypatch):
    monkeypatch.setattr(replicated, "PAIRS", 1)
    rows = await table("replicated", "--loads=hand-written")
    assert [row["beside"] for row in rows] == ["hand-written", "hand-written"]
    assert all(row["figure"] > 0 and row["met"] for row in rows)


@pytest.mark.soak
async def test_replicated_beside_pysyncobj(measure):
    need(replicated.PYSYNCOBJ)
    printed = await measure(compare, "replicated", "--loads=pysyncobj", *TINY)
    assert printed["versions"]["pysyncobj"]
    assert all(row["figure"] > 0 for row in printed["table"])


@pytest.mark.soak
@pytest.mark.parametrize("state", replicated.STATES)
async def test_replicated_size(table, state):
    rows = await table("replicated", f"--loads={state}", "--keys=3000")
    assert all(row["figure"] > 0 for row in rows if "goal" not in row)
    assert (rows[-1]["what"], rows[-1]["goal"]) == (f"{state}, in all: elections", "0")


@pytest.mark.soak
async def test_sqlite(table):
    """Without dqlite, only the quick reads and the slowest insert have a verdict."""
    rows = await table("sqlite", "--loads=inserts,reads,long-query", "--callers=4")
    kinds = ["linearizable", "linearizable, quick", "lease", "lease, quick"]
    rates = ["inserts/s, 4 callers", *(f"reads/s, 4 callers, {kind}" for kind in kinds)]
    assert [row["what"] for row in rows if not row.get("beside")][:5] == rates
    assert all(row["ours"] > 0 for row in rows)
    assert [row["what"] for row in rows if row.get("met")] == [rates[2], rates[4], sqlite.SLOWEST]


@pytest.mark.soak
async def test_sqlite_routes(table):
    """Each way to the leader has a rate for the small command and for the slow one."""
    rows = await table("sqlite", "--loads=routes", "--callers=4")
    routes = ["on the leader", "on a follower", "in a client"]
    assert [row["what"] for row in rows] == [
        f"{command}s/s, 4 callers, {route}" for command in ("command", "slow command") for route in routes
    ]
    assert all(row["ours"] > 0 for row in rows)


@pytest.mark.soak
@pytest.mark.parametrize(("machine", "style"), [("sqlite", "trio"), ("sqlite", "plain"), ("class", "asyncio")])
async def test_reads(table, machine, style):
    rows = await table("reads", f"--loads={machine},{style}", "--callers=2")
    kinds = ["node", "client"] if style == "trio" else ["node"]
    ways = {f"{style} {kind}, {role}" for kind in kinds for role in ("leader", "follower")}
    assert {row["through"] for row in rows} == ways
    assert len(rows) == 3 * len(ways)
    assert all(row["ours"] > 0 for row in rows)


@pytest.mark.soak
async def test_subscribers(table, monkeypatch):
    """A turn fails unless each subscriber gets every message."""
    for name, value in {"SUBSCRIBERS": 200, "PAIRS": 1, "IDLE_PAIRS": 1, "BASELINE_PAIRS": 1}.items():
        monkeypatch.setattr(subscribers, name, value)
    rows = await table("subscribers", "--callers=1", f"--baseline={BENCHMARKS.parent}")
    assert [row.get("goal") for row in rows] == [*["≥ 0.7"] * 4, *["≤ 1"] * 4, None, *["≥ 0.98"] * 2]
    assert all(row["figure"] is not None for row in rows)


@pytest.mark.soak
@pytest.mark.parametrize(("load", "count"), [*zip(bursts.LOADS, (2, 3, 1, 4, 3), strict=True)])
async def test_bursts(table, monkeypatch, load, count):
    small = {"ARRIVALS": (20,), "FACTORS": (2,), "SUBSCRIBERS": 100, "MESSAGE_PAIRS": 1, "READ_PAIRS": 1}
    for name, value in small.items():
        monkeypatch.setattr(bursts, name, value)
    rows = await table("bursts", f"--loads={load}")
    assert len(rows) == count
    assert None not in [row["ours" if "what" in row else "next_read_ms"] for row in rows]


@pytest.mark.soak
async def test_sqlite_size(table):
    rows = await table("sqlite", "--loads=size", "--mebibytes=1")
    peaks = [row for row in rows if row["what"].endswith("peak MB")]
    assert [row["ours"] > 10 for row in peaks] == [True] * 3
    assert rows[-1]["what"] == "1 MiB, in all: elections"


@pytest.mark.soak
async def test_sqlite_of_dqlite(measure):
    need(sqlite.DQLITE)
    options = ("--systems=dqlite", "--loads=inserts,reads,long-query", "--callers=2")
    found = await measure(compare, "sqlite", *options, *TINY, FOR_GO)
    assert found["versions"]["dqlite"]
    assert {"inserts/s, 2 callers", "reads/s, 2 callers", sqlite.SLOWEST} <= {row["what"] for row in found["table"]}
    assert all(row["its"] > 0 for row in found["table"])


@pytest.mark.soak
@pytest.mark.parametrize("load", embedded.LOADS)
async def test_embedded(table, load):
    rows = await table("embedded", f"--loads={load}")
    assert {row["what"] for row in rows} == {ratio.ours.name for ratio in embedded.RATIOS[load]}
    assert all(row["ours"] > 0 for row in rows)


@pytest.mark.soak
async def test_crowd(table):
    [row] = await table("crowd", "--loads=leader", "--callers=4")
    assert (row["callers"], row["lost_leases"], row["elections"]) == (4, 0, 1)
    assert row["moved_s"] > 0


@pytest.mark.soak
@pytest.mark.parametrize("loads", ["idle", "due,limit"])
async def test_schedules(table, monkeypatch, loads):
    for name, value in {"PROCESSES": 2, "MANY": 20, "MOST": 30}.items():
        monkeypatch.setattr(schedules, name, value)
    rows = await table("schedules", f"--loads={loads}", "--processes=3")
    idle = [figure.load for figure in schedules.FIGURES[:6]]
    others = [figure.load for figure in schedules.FIGURES[6:]]
    assert [row["load"] for row in rows] == (idle if loads == "idle" else others)
    assert all(row["met"] == "yes" for row in rows if row.get("goal") == "ours ≤ 0")


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_throughput(shared_clusters, measure):
    one, sixteen = await measure(throughput, "--callers=1,16", "--seconds=0.2")
    assert (one["callers"], sixteen["callers"]) == (1, 16)
    for row in (one, sixteen):
        assert row["writes_per_second"] > 0
        assert row["p99_ms"] >= row["p50_ms"] > 0
        assert row["cpu_us_per_command"] > row["leader_cpu_us_per_command"] > 0
        assert 0 <= row["others_percent"] <= 100
    assert one["entries_per_sync"] == pytest.approx(1, abs=0.2)
    assert sixteen["entries_per_sync"] > 2

    without, scraped = await measure(throughput, "--monitoring", "--callers=4", "--seconds=0.1")
    assert (without["scraped"], without["ratio"], scraped["scraped"]) == ("no", 1, "yes")
    assert scraped["ratio"] > 0


@pytest.mark.soak
async def test_measurements_of_a_plain_cluster(shared_clusters, table):
    # Without etcd, the rows beside it have no ratio and no verdict.
    *rates, in_server, in_client, in_both = await table("clients")
    assert [row["beside"] for row in rates] == [goal.beside for goal in clients.GOALS]
    for row in rates:
        assert row["per_second"] > 0
        assert (row["figure"] is None) == (row["met"] is None) == (row["beside"] == "etcd")
    assert in_both["figure"] == pytest.approx(in_server["figure"] + in_client["figure"])

    sizes = [(row["nodes"], row["leader_cpu_us_per_command"] > 0) for row in await table("nodes", "--callers=4")]
    assert sizes == [(size, True) for size in nodes.SIZES]

    # The followers wait for their timeout, and the paused process is ended too.
    [row] = await table("failover-silent")
    assert row["median_ms"] > 1000


@pytest.mark.soak
async def test_measurements_of_the_store(shared_clusters, table):
    # First, because it waits until all keys of the store have expired.
    with_verdicts = {row["what"] for row in await table("store-size", "--keys=1000") if "met" in row}
    assert with_verdicts == set(store_size.GOALS) - {store_size.JOBS.ratio}

    with_verdicts = {row["what"] for row in await table("store-jobs", "--keys=1000") if "met" in row}
    assert with_verdicts == {store_size.JOBS.ratio, "snapshot: elections"}

    # Before the locks, whose leases would count as those of the idle clients.
    rows = await table("fleet")
    assert [row["load"] for row in rows] == [figure.load for figure in fleet.FIGURES]
    # An idle member may do nothing at all in so short a time.
    certain = [row for row in rows if not row["load"].endswith(("of a core", "not current", "added"))]
    assert all(row["ours"] > 0 for row in certain)
    assert [row["beside"] for row in certain if row["figure"]] == [fleet.TRIO_MS.load, fleet.FEW_MIB.load]

    # Without etcd, the only ratio is that of many waiters to few.
    rows = await table("store")
    calls = [f"{unit}, 64 callers" for unit in store.CALLS.values()]
    assert [row["load"] for row in rows] == [*calls, store.WATCH, store.FEW, store.MANY, *store.JOBS, store.MANY]
    assert all(row["ours"] > 0 for row in rows)
    assert [row["beside"] for row in rows if row["figure"]] == ["10 waiters"]


@pytest.mark.soak
async def test_store_steady(table):
    [row] = await table("store-steady", "--minutes=0.01")
    assert all(row[size] > 10 for size in store_steady.SIZES)
    assert row["history_full"] == "no"


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_overview_and_failover(shared_clusters, table):
    rows = await table("overview", "--loads=add", "--callers=1,256")
    embedded = ["1 caller", "256 callers", "one task, 256 in flight"]
    loads = ["adds/s, 64 callers", *(f"embedded writes/s, {load}" for load in embedded)]
    assert [(row["load"], row["ours"] > 0) for row in rows] == [(load, True) for load in loads]

    [row] = await table("failover")
    assert row["median_ms"] > 0


@pytest.mark.soak
@pytest.mark.parametrize("system", ["trio_raft", "etcd"])
async def test_gateway(table, system):
    """Every load has its row, at the leader and at a follower."""
    if system == "etcd":
        need(gateway.with_gateway(ETCD))
    rows = await table("gateway", f"--systems={system}")
    loads = itertools.product(("leader", "follower"), gateway.CALLS.values())
    assert [row["load"] for row in rows] == [f"{unit} at a {role}, 16 callers" for role, unit in loads]
    assert all(row["per_second"] > 0 and row["p99_ms"] >= row["p50_ms"] > 0 for row in rows)


@pytest.mark.soak
@pytest.mark.parametrize("system", ["trio_raft", "etcd"])
async def test_gateway_watchers(table, system):
    """Each probe has its median and its maximum."""
    if system == "etcd":
        need(gateway.with_gateway(ETCD))
    rows = await table("gateway-watchers", f"--systems={system}", "--watchers=8", "--stalled=3", "--callers=2")
    *times, reconnected, puts = (row["its" if system == "etcd" else "ours"] for row in rows)
    assert [0 < median <= longest for median, longest in zip(times[::2], times[1::2], strict=True)] == [True] * 3
    assert reconnected > 0
    assert puts is not None


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_store_start(tmp_path):
    """The member dies at a snapshot, and its start replays the log."""
    (small := tmp_path / "store_start.py").write_text(SMALL_STORE_START)
    program = extent(small, BENCHMARKS / "store_start.py")
    ended = await run_program(program, "--load=commit of 100", f"--directory={tmp_path}", "--json")
    assert ended.status == 0, ended
    [row] = ended.last_json
    assert row["replayed_entries"] > 0
    assert row["start_cpu_s"] > row["imports_cpu_s"] > 0


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_store_memory():
    """Each kind of content has its row, in which the quota counts at least the values."""
    contents = extent(["keys with a ttl each"], list(store_memory.CONTENTS))
    options = ["--items=3000", "--value-bytes=1000", "--json", *(f"--content={each}" for each in contents)]
    ended = await run_program(BENCHMARKS / "store_memory.py", *options)
    assert ended.status == 0, ended
    assert [row["content"] for row in ended.last_json] == contents
    assert all(row["counted_bytes"] > 1000 and row["memory_bytes"] > 0 for row in ended.last_json)


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_replay_rate():
    ended = await run_program(BENCHMARKS / "replay_rate.py", "--commands=20", "--json")
    assert ended.status == 0, ended
    assert [(row["machine"], row["commands"]) for row in ended.last_json] == [("class", 20), ("database", 20)]


@pytest.mark.usefixtures("warm_starts")
async def test_store_disk():
    ended = await run_program(BENCHMARKS / "store_disk.py", "--megabytes=1", "--seconds=1", "--json")
    assert ended.status == 0, ended
    [row] = ended.last_json
    assert 1 < row["snapshot_mb_per_hour"] * row["minutes_between_snapshots"] / 60 < 3  # The values and their history.


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_sqlite_cpu():
    """Each form has its row, with the times of both checkouts."""
    options = [f"--baseline={BENCHMARKS.parent}", "--tables=2", "--rows=3", "--rounds=1", "--json"]
    ended = await run_program(BENCHMARKS / "sqlite_cpu.py", *options)
    assert ended.status == 0, ended
    assert [row["form"] for row in ended.last_json] == ["statement", "executemany", "loop"]
    assert all(row["ms"] > 0 and row["baseline_ms"] > 0 for row in ended.last_json)


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_sqlite_pages():
    """Each load has its row, with the times of both checkouts."""
    options = [f"--baseline={BENCHMARKS.parent}", "--huge=200", "--rounds=1", "--json"]
    ended = await run_program(BENCHMARKS / "sqlite_pages.py", *options)
    assert ended.status == 0, ended
    assert {"fetchall", "last_converted", "point", "client"} < {row["load"] for row in ended.last_json}
    assert all(row["ms"] > 0 and row["baseline_ms"] > 0 for row in ended.last_json)


@pytest.mark.usefixtures("warm_starts")
async def test_sqlite_orm():
    """The table of costs and the table of rates have their rows."""
    ended = await run_program(BENCHMARKS / "sqlite_orm.py", "--rounds=1", "--commands=2", "--callers=2", "--json")
    assert ended.status == 0, ended
    cost, rate = ended.last_json
    assert min(cost["ms"], cost["plain_ms"], rate["orm"], rate["sql"]) > 0


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_sqlite_start():
    """A load has its row, with the times of both checkouts."""
    options = [f"--baseline={BENCHMARKS.parent}", "--load=sparse", "--writes=50", "--rounds=1", "--json"]
    ended = await run_program(BENCHMARKS / "sqlite_start.py", *options)
    assert ended.status == 0, ended
    [row] = ended.last_json
    assert min(row["ms"], row["baseline_ms"]) > 0


@pytest.mark.soak
@pytest.mark.parametrize("program", ["counter", "large"])
async def test_class_start(program):
    """Each start has its row, with the times of both checkouts."""
    options = [f"--baseline={BENCHMARKS.parent}", f"--program={program}", "--lines=100", "--rounds=1", "--json"]
    ended = await run_program(BENCHMARKS / "class_start.py", *options)
    assert ended.status == 0, ended
    assert [(row["program"], row["start"]) for row in ended.last_json] == [(program, "first"), (program, "restart")]
    assert all(min(row["ms"], row["baseline_ms"]) > 0 for row in ended.last_json)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("options", "migrations"),
    [
        pytest.param([], ["add column", "create index", "backfill", "rename column"], id="alone"),
        pytest.param([f"--baseline={BENCHMARKS.parent}", "--deploys=1"], ["add column"] * 2, id="baseline"),
    ],
)
async def test_sqlite_deploy(options, migrations):
    """Each deploy has its row, and no call fails.  A deploy starts three processes, so a baseline gets only one."""
    with TEMPLATE.in_use():  # Also in make soak: most of the work would be a dozen imports, one after the other.
        ended = await run_program(BENCHMARKS / "sqlite_deploy.py", *options, "--megabytes=1", "--json")
    assert ended.status == 0, ended
    assert [row["migration"] for row in ended.last_json] == migrations
    assert all(min(row["plain_s"], row["write_s"], row["read_s"]) > 0 for row in ended.last_json)
    assert not any(row["failed"] for row in ended.last_json), ended


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_sqlite_readers():
    """Each load has its row, with the rates of both checkouts."""
    options = [f"--baseline={BENCHMARKS.parent}", "--readers=2", "--rounds=1", "--json"]
    ended = await run_program(BENCHMARKS / "sqlite_readers.py", *options)
    assert ended.status == 0, ended
    assert [row["load"] for row in ended.last_json] == ["page", "scan", "wait"]
    assert all(row["ours"] > 0 and row["its"] > 0 for row in ended.last_json)


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_snapshots(measure):
    rate, _heartbeat, _task, latency = await measure(snapshots, "install", "--scale=0.001", f"--repeat={extent(1, 2)}")
    assert (rate["unit"], latency["unit"]) == ("MB/s", "ms")
    assert min(rate["value"], latency["value"]) > 0


# ---------------------------------------------------------------------------------------------- other systems


async def test_failure_of_a_system(measure, tmp_path):
    """It has no row, it is named with the reason, and the status is 1."""
    bad = script(tmp_path / "bad", "read request; echo usage: bad; read request")
    found = await measure(compare, "failover", "--systems=hashicorp", f"--hashicorp=other={bad}", *TINY, status=1)
    assert found["table"] == []
    assert found["failures"] == ["round 1, hashicorp other: n1 printed 'usage: bad', which is no JSON"]
    assert "PGO" in found["machine"]
    assert "a sync takes" in found["machine"]


@pytest.mark.soak
@pytest.mark.usefixtures("warm_starts")
async def test_given_programs_until_ctrl_c(tmp_path, monkeypatch):
    """A system that is missing or fails does not keep a program given by its path from its turn.

    Ctrl-C shows the results so far, and leaves no process and no file.
    """
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (directory := tmp_path / "data").mkdir()
    bad, good = (
        script(tmp_path / "bad", "exit 1"),
        script(tmp_path / "good", f'exec {shlex.join(SKELETON.program)} "$@"'),
    )
    options = ["--systems=etcd,hashicorp", f"--hashicorp=other={bad}", f"--hashicorp=1.7/wal={good}"]
    options += ["--callers=1,2", *TINY, "--rounds=1000", f"--directory={directory}"]
    async with start_program(COMPARE, "overview", *options, with_errors=True) as program:
        await program.wait_for_output("round 1, hashicorp 1.7/wal: 1 callers")
        program.process.send_signal(signal.SIGINT)
        await program.wait_for_output("failed: round 1, hashicorp other: n1 ended")
        assert await program.process.wait() == 130
    assert "| embedded writes/s, 1 caller |  | hashicorp 1.7/wal | " in program.output
    assert "skipped: etcd is not installed" in program.output
    assert "benchmarks/peers/install.sh" in program.output
    await wait_until_no_process_names(directory)
    assert list(directory.iterdir()) == []


@pytest.mark.soak
@pytest.mark.parametrize(
    ("name", "options", "processes"),
    [("store", ["--loads=get"], 4), ("gateway", [], 3), ("sqlite", ["--loads=inserts", "--callers=4"], 3)],
)
async def test_beside_baseline(table, tmp_path, name, options, processes):
    """The other checkout's package runs in the members and the store's client, and each load gets a verdict."""
    package, imports = tmp_path / "trio_raft", tmp_path / "imports"
    shutil.copytree(BENCHMARKS.parent / "trio_raft", package)
    with (package / "__init__.py").open("a") as source:
        source.write(f"import os as _os\nwith open({str(imports)!r}, 'a') as _file: print(_os.getpid(), file=_file)\n")
    row = (await table(name, f"--baseline={tmp_path}", *options))[-1]
    assert (row.get("beside") or row["system"], row["goal"]) == (BASELINE, "≥ 0.95")
    assert row["figure"] == pytest.approx(row["ours"] / row["its"])
    assert len(set(imports.read_text().split())) == processes  # ``serve`` runs the package's ``__init__`` twice.


@pytest.mark.soak
@needs_compiler
async def test_costs(table):
    rows = await table("costs")
    assert [row["what"] for row in rows] == list(costs.GOALS)
    assert all(row["figure"] > 0 for row in rows)


@pytest.mark.soak
@pytest.mark.slow
@needs_compiler
@pytest.mark.parametrize(
    "system",
    [pytest.param(SUBJECT, id="trio_raft")]
    + [pytest.param(peer, id=peer.name, marks=pytest.mark.soak) for peer in (HASHICORP, ETCD)],
)
async def test_delays_reach_each_system(system, tmp_path):
    """Either delay alone is far below their sum."""
    need(system)
    (directory := tmp_path / "cluster").mkdir()
    async with attrs.evolve(system, delays=Delays(sync_ms=15, round_trip_ms=30)).start(directory, 3) as cluster:
        lone = await cluster.load(await cluster.leader(), callers=1, seconds=0.3, command_bytes=20)
    assert lone["p50_ms"] >= 45
    await wait_until_no_process_names(tmp_path)


@pytest.mark.soak
@needs_compiler
async def test_system_that_escapes_the_delays(measure, tmp_path):
    answer = json.dumps({"leader": "n1", "p50_ms": 1})
    program = script(tmp_path / "quick", f"while read -r request; do echo '{answer}'; done")
    options = ["--systems=hashicorp", f"--hashicorp=quick={program}", "--sync-ms=8"]
    [failure] = (await measure(compare, "overview", *TINY, *options, status=1))["failures"]
    assert "a write took 1.0 ms, less than the delays of 8 ms" in failure


@pytest.mark.soak
async def test_overview_of_hashicorp(table):
    need(HASHICORP)
    [row] = await table("overview", "--systems=hashicorp", "--callers=4", FOR_GO)
    assert (row["its"] > 0, row["figure"]) == (True, None)


@pytest.mark.soak
async def test_fleet_of_etcd(table):
    """etcd has every figure but those of the start, of the idle clients, and of stale mirrors."""
    need(ETCD)
    if not plain.GRPC.exists():
        pytest.skip("grpcio is not installed")
    rows = await table("fleet", "--systems=etcd", FOR_GO)
    assert [row["load"] for row in rows[10:]] == [fleet.MIRRORS_CPU.load, fleet.CHANGE_CPU.load, fleet.CHANGE_MS.load]
    assert all(row["its"] > 0 for row in rows)


@pytest.mark.soak
async def test_clients_of_etcd(table):
    """etcd's client runs every load that is compared with it."""
    need(ETCD)
    rows = await table("clients", "--systems=etcd", FOR_GO)
    assert [row["load"] for row in rows] == [goal.load for goal in clients.GOALS if goal.beside == "etcd"]
    assert all(row["its_per_second"] > 0 for row in rows)


@pytest.mark.soak
async def test_store_of_etcd_by_its_path(measure, tmp_path):
    """The given server runs, its version is reported, and etcd's client knows every call."""
    need(ETCD)
    server = script(tmp_path / "etcd", f'echo "$1" >> {tmp_path}/starts; exec {ETCD.program[0]} "$@"')
    options = ("--systems=etcd", f"--etcd={server}", f"--loads={','.join(store.CALLS)}")
    found = await measure(compare, "store", *options, *TINY, FOR_GO)
    assert [row["its"] > 0 for row in found["table"]] == [True] * len(store.CALLS)
    assert found["versions"]["etcd"].startswith("3.")
    assert (tmp_path / "starts").read_text().split() == ["--version", *["--name"] * 3]


@pytest.mark.soak
async def test_workers(table, monkeypatch):
    monkeypatch.setattr(workers, "PEER_OF", {1: PGQUEUER.name})
    rate, start, memory = await table("workers", "--callers=8", "--jobs=20")
    assert (rate["load"], rate["goal"], rate["met"]) == ("jobs/s, concurrency 8", "≥ 1", None)
    assert (start["load"], memory["load"]) == (workers.START, workers.MEMORY)
    assert min(rate["ours"], start["ours"]) > 0
    assert memory["ours"] >= memory["its"] > 0


@pytest.mark.soak
async def test_workers_beside_the_peers_and_a_baseline(measure):
    need(ARQ)
    need(PGQUEUER)
    found = await measure(compare, "workers", *TINY, "--callers=8", "--jobs=20", f"--baseline={BENCHMARKS.parent}")
    assert [(row["members"], row["beside"], row.get("goal")) for row in found["table"]] == [
        *[(3, ARQ.name, "≥ 1.2"), (3, ARQ.name, None), (1, PGQUEUER.name, "≥ 1"), (1, PGQUEUER.name, None)],
        *[(members, BASELINE, goal) for members in (3, 1) for goal in ("≥ 0.95", "≤ 1.05")],
        (1, "first tenth", "≤ 1.05"),
    ]
    assert all(row["figure"] > 0 for row in found["table"])
