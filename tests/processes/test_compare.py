"""The comparison measures each system in turn, names missing systems, and ends cleanly after Ctrl-C."""

import itertools
import shlex
import shutil
import signal
import socket
import sys
import xml.etree.ElementTree as ElementTree
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from operator import attrgetter
from pathlib import Path

import attrs
import compare
import gateway_client
import pytest
import store_memory
import trio
from comparison import clients, gateway, overview, store, store_size, store_steady
from comparison.children import BenchmarkFailed, deadline, run_child
from comparison.interleaving import Plan, Results
from comparison.measures import MEASURES
from comparison.plot import svg
from comparison.systems import BASELINE, ETCD, PEER_SYSTEMS, SKELETON, SUBJECT, Cluster, System, baseline
from comparison.tables import Row, add_ratios, medians, print_table
from node_program import RequestFailed

from tests.processes.programs import COMPARE, TIMEOUT_SECONDS, run_program, start_program, wait_until_no_process_names

pytestmark = pytest.mark.processes

TINY = ("--rounds=1", "--seconds=0.3", "--json")


async def test_compare_rows_and_picture(tmp_path: Path) -> None:
    """Each system has a row with a ratio for each number of callers, and its lines in the picture."""
    picture = tmp_path / "picture.svg"
    directory = tmp_path / "data"
    directory.mkdir()
    options = ("--systems=trio_raft,skeleton", "--callers=1,16", f"--plot={picture}", f"--directory={directory}")
    ended = await run_program(COMPARE, *options, *TINY)
    assert ended.status == 0, ended
    rows = ended.last_json["table"]
    assert [(row["callers"], row["system"]) for row in rows] == list(
        itertools.product((1, 16), ("trio_raft", "skeleton"))
    )
    for row in rows:
        assert row["writes_per_second"] > 0
        assert row["p99_ms"] >= row["p50_ms"] > 0
        assert row["entries_per_sync"] >= 1
        assert row["cpu_us_per_command"] >= row["leader_cpu_us_per_command"]
        assert 0 <= row["others_percent"] <= 100
        assert row["ratio"] == pytest.approx(1) or row["system"] == "skeleton"
    assert picture.read_text().count("<polyline") == 4
    assert list(directory.iterdir()) == []


@pytest.mark.parametrize("peer", PEER_SYSTEMS, ids=attrgetter("name"))
async def test_compare_peer(peer: System, tmp_path: Path) -> None:
    """Every installed system can be measured."""
    if why_not := peer.missing():
        pytest.skip(why_not)
    ended = await run_program(COMPARE, f"--systems={peer.name}", "--callers=4", f"--directory={tmp_path}", *TINY)
    assert ended.status == 0, ended
    [row] = ended.last_json["table"]
    assert row["writes_per_second"] > 0
    assert row["ratio"] is None


@attrs.frozen
class Running(System):
    """A cluster that runs already, and that every measure visits in its turn."""

    cluster: Cluster | None = None

    @asynccontextmanager
    async def start(self, directory: Path, size: int) -> AsyncIterator[Cluster]:
        """The same each time."""
        assert self.cluster is not None
        yield self.cluster


FIGURES = {
    "nodes": "leader_cpu_us_per_command",
    "steady": "leader_memory_mib",
    "failover": "median_ms",  # the last one, as it kills the leader
}


async def test_compare_measures(tmp_path: Path) -> None:
    """Each measurement without a test of its own has its figure."""
    (tmp_path / "cluster").mkdir()
    # Patient: the leader stays, however busy the machine is.
    patient = attrs.evolve(SUBJECT, program=(*SUBJECT.program, "--heartbeat-timeout=10"))
    async with patient.start(tmp_path / "cluster", 3) as cluster:
        subject = Running(SUBJECT.name, (), cluster=cluster)
        for name, figure in FIGURES.items():
            plan = Plan(
                systems=[subject],
                callers=(4,),
                rounds=1,
                seconds=0.3,
                minutes=0.005,
                rate=3000,
                command_bytes=100,
                directory=tmp_path,
            )
            measure, results = MEASURES[name], Results()
            await measure.measure(plan, results)
            assert results.failures == []
            rows = measure.summarise(measure.finish(results.rows, SUBJECT.name))
            assert {row["system"] for row in rows} == {SUBJECT.name}
            assert all(float(row[figure] or 0) >= 0 for row in rows), name
    others = {"writes", "overview", "clients", "store", "store-size", "store-jobs", "store-steady", "failover-silent"}
    assert {*FIGURES, *others, "gateway"} == set(MEASURES)


async def test_compare_clients(tmp_path: Path) -> None:
    """Every goal has its row. Without etcd, the rows beside it have no ratio and no verdict."""
    options = ("--systems=trio_raft", f"--directory={tmp_path}")
    ended = await run_program(COMPARE, "clients", *options, *TINY)
    assert ended.status == 0, ended
    *rates, in_server, in_client, in_both = ended.last_json["table"]
    assert [row["beside"] for row in rates] == [goal.beside for goal in clients.GOALS]
    for row in rates:
        assert row["per_second"] > 0
        assert (row["figure"] is None) == (row["met"] is None) == (row["beside"] == "etcd")
    assert in_both["figure"] == pytest.approx(in_server["figure"] + in_client["figure"])
    await wait_until_no_process_names(tmp_path)
    assert list(tmp_path.iterdir()) == []


async def test_compare_baseline_runs_the_other_package(tmp_path: Path) -> None:
    """A baseline that cannot be imported fails with its own error."""
    (tmp_path / "trio_raft").mkdir()
    (tmp_path / "trio_raft" / "__init__.py").write_text("raise SystemExit('the other package')")
    other = baseline(tmp_path)
    for command in (other.program, (*other.python, "-P", "-c", "import trio_raft")):
        assert (await trio.run_process(command, capture_stderr=True, check=False)).stderr == b"the other package\n"


def test_clients_baseline_has_its_own_rows() -> None:
    """Its rates do not enter the rows of the goals."""
    rows: list[Row] = [
        {"system": system, "load": clients.QUERIES.name, "who": clients.CLIENT, "round": 1, "writes_per_second": rate}
        for system, rate in {SUBJECT.name: 90, BASELINE: 100}.items()
    ]
    table = [(row["beside"], row["per_second"], row["figure"]) for row in clients.summarise(rows)]
    assert table == [(ETCD.name, 90, None), (BASELINE, 90, 0.9)]


async def test_compare_clients_of_etcd(tmp_path: Path) -> None:
    """etcd's client runs every load that is compared with it."""
    if why_not := ETCD.missing():
        pytest.skip(why_not)
    ended = await run_program(COMPARE, "clients", "--systems=etcd", f"--directory={tmp_path}", *TINY)
    assert ended.status == 0, ended
    rows = ended.last_json["table"]
    assert [row["load"] for row in rows] == [goal.load for goal in clients.GOALS if goal.beside == "etcd"]
    assert all(row["its_per_second"] > 0 for row in rows)


async def test_compare_store(tmp_path: Path) -> None:
    """Every load has its row. Without etcd, the only ratio is that of many waiters to few."""
    ended = await run_program(COMPARE, "store", "--systems=trio_raft", f"--directory={tmp_path}", *TINY)
    assert ended.status == 0, ended
    rows = ended.last_json["table"]
    calls = [f"{unit}, 64 callers" for unit in store.CALLS.values()]
    assert [row["load"] for row in rows] == [*calls, store.WATCH, store.FEW, store.MANY, *store.JOBS, store.MANY]
    assert all(row["ours"] > 0 for row in rows)
    assert [row["beside"] for row in rows if row["figure"]] == ["10 waiters"]


async def test_compare_store_beside_baseline(tmp_path: Path) -> None:
    """The other checkout's package runs in three members and a client, and the load gets a ratio and a verdict."""
    package, imports = tmp_path / "trio_raft", tmp_path / "imports"
    shutil.copytree(COMPARE.parents[1] / "trio_raft", package)
    with (package / "__init__.py").open("a") as source:
        source.write(f"with open({str(imports)!r}, 'a') as _file: _file.write('x')\n")
    options = ("--systems=trio_raft", f"--baseline={tmp_path}", "--loads=get", f"--directory={tmp_path}")
    ended = await run_program(COMPARE, "store", *options, *TINY)
    assert ended.status == 0, ended
    _alone, row = ended.last_json["table"]
    assert (row["beside"], row["goal"]) == (BASELINE, "≥ 0.95")
    assert row["figure"] == pytest.approx(row["ours"] / row["its"])
    assert imports.read_text() == "xxxx"


@pytest.mark.parametrize("system", [SUBJECT, ETCD], ids=attrgetter("name"))
async def test_compare_gateway(system: System, tmp_path: Path) -> None:
    """Every load has its row, at the leader and at a follower."""
    if why_not := gateway.with_gateway(system).missing():
        pytest.skip(why_not)
    options = (f"--systems={system.name}", f"--directory={tmp_path}")
    ended = await run_program(COMPARE, "gateway", *options, *TINY, "--seconds=0.05")
    assert ended.status == 0, ended
    rows = ended.last_json["table"]
    loads = itertools.product(("leader", "follower"), gateway.CALLS.values())
    assert [row["load"] for row in rows] == [f"{unit} at a {role}, 16 callers" for role, unit in loads]
    assert all(row["per_second"] > 0 and row["p99_ms"] >= row["p50_ms"] > 0 for row in rows)
    await wait_until_no_process_names(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_gateway_verdict_is_on_ratios_within_a_round() -> None:
    """The ratio of the two medians would meet the goal."""
    rows: list[Row] = [
        {"system": system, "load": "puts", "round": number, "per_second": rate}
        for system, rates in {SUBJECT.name: (70, 200, 210), ETCD.name: (100, 200, 300)}.items()
        for number, rate in enumerate(rates)
    ]
    ours, theirs = gateway.summarise(rows)
    assert (ours["per_second"], ours["figure"], ours["highest"], ours["met"]) == (200, 0.7, 1, "NO")
    assert theirs == {"load": "puts", "system": ETCD.name, "per_second": 200, "rounds": 3}


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"HTTP/1.1 503 Unavailable\r\nContent-Length: 4\r\n\r\ngood", "status 503"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", "a wrong answer"),
        (b"", "closed a connection"),
    ],
)
def test_gateway_client_refuses_a_bad_answer(answer: bytes, reason: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        connection = gateway_client.Connection(f"127.0.0.1:{server.getsockname()[1]}")
        with connection.socket, server.accept()[0] as member:
            connection.send(gateway_client.Exchange(b"request", b"good"))
            member.sendall(answer)
            member.shutdown(socket.SHUT_WR)
            with pytest.raises(RequestFailed, match=reason):
                connection.receive()


async def test_compare_store_of_etcd_by_its_path(tmp_path: Path) -> None:
    """The given server runs, its version is reported, and etcd's client knows every call."""
    if why_not := ETCD.missing():
        pytest.skip(why_not)
    server = script(tmp_path / "etcd", f'echo "$1" >> {tmp_path}/starts; exec {ETCD.program[0]} "$@"')
    options = ("--systems=etcd", f"--etcd={server}", f"--loads={','.join(store.CALLS)}", f"--directory={tmp_path}")
    ended = await run_program(COMPARE, "store", *options, *TINY)
    assert ended.status == 0, ended
    assert [row["its"] > 0 for row in ended.last_json["table"]] == [True] * len(store.CALLS)
    assert ended.last_json["versions"]["etcd"].startswith("3.")
    assert (tmp_path / "starts").read_text().split() == ["--version", *["--name"] * 3]


def script(path: Path, commands: str) -> Path:
    path.write_text(f"#!/bin/sh\n{commands}\n")
    path.chmod(0o755)
    return path


async def test_compare_overview(tmp_path: Path) -> None:
    """A program given by its path takes turns under its label. One that prints no JSON fails alone."""
    good = script(tmp_path / "good", f'exec {shlex.join(SKELETON.program)} "$@"')
    bad = script(tmp_path / "bad", "read request; echo usage: bad; read request")
    builds = (f"--hashicorp=1.7/wal={good}", f"--hashicorp=other={bad}")
    options = ("--systems=trio_raft,hashicorp", "--loads=add", "--callers=1", f"--directory={tmp_path}")
    ended = await run_program(COMPARE, "overview", *builds, *options, *TINY)
    assert ended.status == 1, ended
    assert [(row["load"], row["beside"], bool(row["figure"])) for row in ended.last_json["table"]] == [
        ("adds/s, 64 callers", None, False),
        ("embedded writes/s, 1 caller", "hashicorp 1.7/wal", True),
    ]
    assert ended.last_json["failures"] == ["round 1, hashicorp other: n1 printed 'usage: bad', which is no JSON"]
    assert "PGO" in ended.last_json["machine"]


def test_overview_compares_with_the_fastest_build(capsys: pytest.CaptureFixture[str]) -> None:
    """Each load has its own fastest build, by the median. The ratios are with that build, also where it was slower."""
    rates = {
        SUBJECT.name: {1: (100, 100, 100), 64: (1000, 1000, 1000)},
        "hashicorp a": {1: (200, 200, 50), 64: (500, 500, 500)},
        "hashicorp b": {1: (100, 100, 400), 64: (800, 800, 800)},
        SKELETON.name: {1: (400, 400, 400)},
    }
    rows: list[Row] = [
        {"system": system, "callers": callers, "round": number, "writes_per_second": rate}
        for system, loads in rates.items()
        for callers, rounds in loads.items()
        for number, rate in enumerate(rounds)
    ]
    rows += [
        {"system": system, "load": store.WATCH, "round": 1, "value": value, "cpu_us_per_command": 1}
        for system, value in {SUBJECT.name: 3, ETCD.name: 2}.items()
    ]
    overview.show(overview.summarise(rows), overview.COLUMNS)
    assert capsys.readouterr().out.splitlines() == [
        "| load | trio_raft | peer | peer's figure | ratio (range) |",
        "|---|---:|---|---:|---:|",
        "| put to watcher, p50 ms | 3.00 | etcd | 2.00 | 1.50 (1.50–1.50) |",
        "| embedded writes/s, 1 caller | 100 | hashicorp a | 200 | 0.50 (0.50–2.00) |",
        "| embedded writes/s, 64 callers | 1,000 | hashicorp b | 800 | 1.25 (1.25–1.25) |",
        "| embedded writes/s, 1 caller | 100 | skeleton | 400 | 0.25 (0.25–0.25) |",
        "| embedded writes/s, 64 callers | 1,000 |  |  |  |",
    ]


async def test_compare_silent_leader(tmp_path: Path) -> None:
    """The followers of a paused leader accept a write, and the paused process is ended too."""
    ended = await run_program(COMPARE, "failover-silent", "--systems=trio_raft", f"--directory={tmp_path}", *TINY)
    assert ended.status == 0, ended
    assert ended.last_json["table"][0]["median_ms"] > 0
    assert " paused, " in ended.errors
    await wait_until_no_process_names(tmp_path)


async def test_store_start(tmp_path: Path) -> None:
    """The member dies at a snapshot, and its start replays the log."""
    program = COMPARE.with_name("store_start.py")
    ended = await run_program(program, "--load=commit of 100", f"--directory={tmp_path}", "--json")
    assert ended.status == 0, ended
    [row] = ended.last_json
    assert row["replayed_entries"] > 0
    assert row["start_cpu_s"] > row["imports_cpu_s"] > 0


async def test_compare_store_steady(tmp_path: Path) -> None:
    """A minute's row has the size of every process."""
    options = ("--minutes=0.02", f"--directory={tmp_path}")
    ended = await run_program(COMPARE, "store-steady", *options, *TINY)
    assert ended.status == 0, ended
    [row] = ended.last_json["table"]
    assert all(row[size] > 10 for size in store_steady.SIZES)
    assert row["history_full"] == "no"
    await wait_until_no_process_names(tmp_path)


def test_store_steady_begins_with_a_full_history(capsys: pytest.CaptureFixture[str]) -> None:
    """The minutes in which the history grows are not among the first and last figures."""
    rows: list[Row] = [
        {"round": 1, "minutes": minute, "history_full": full, **dict.fromkeys(store_steady.SIZES, size)}
        for minute, full, size in [(1, "no", 40), (2, "yes", 60), (3, "yes", 70), (4, "yes", 61)]
    ]
    store_steady.show(rows, store_steady.COLUMNS)
    printed = capsys.readouterr().out
    assert "from minute 2 to minute 4" in printed
    assert printed.splitlines()[-1].split() == ["client_mib", "60.0", "61.0", "60.0", "70.0"]


async def test_deadline_names_the_wait(autojump_clock: trio.abc.Clock) -> None:
    with pytest.raises(BenchmarkFailed, match="waited 600 s in vain for a snapshot"), deadline(600, "a snapshot"):
        await trio.sleep_forever()


async def test_store_memory() -> None:
    """Each kind of content has its row, in which the quota counts at least the values."""
    ended = await run_program(COMPARE.with_name("store_memory.py"), "--items=3000", "--value-bytes=1000", "--json")
    assert ended.status == 0, ended
    assert [row["content"] for row in ended.last_json] == list(store_memory.CONTENTS)
    assert all(row["counted_bytes"] > 1000 and row["memory_bytes"] > 0 for row in ended.last_json)


@pytest.mark.parametrize(
    ("measure", "goals"),
    [
        ("store-size", set(store_size.GOALS) - {store_size.JOBS.ratio}),
        ("store-jobs", {store_size.JOBS.ratio, "snapshot: elections"}),
    ],
)
async def test_compare_store_size(measure: str, goals: set[str], tmp_path: Path) -> None:
    """Every goal has its verdict, and both clusters are removed."""
    ended = await run_program(COMPARE, measure, "--keys=2000", f"--directory={tmp_path}", *TINY, "--seconds=0.05")
    assert ended.status == 0, ended
    assert {row["what"] for row in ended.last_json["table"] if "met" in row} == goals
    await wait_until_no_process_names(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_clients_ratio_is_within_a_pair() -> None:
    """The verdict is on the median of the ratios within each pair of turns. A turn without its partner has no ratio."""
    rows: list[Row] = [
        {"load": clients.BESIDE_WAITING, "who": who, "round": 1, "pair": pair, "writes_per_second": rate}
        for who, rates in {clients.CLIENT: (90, 20, 40, 500), clients.NONE_WAITING: (100, 10, 50)}.items()
        for pair, rate in enumerate(rates)
    ]
    [row] = clients.summarise(rows)
    assert (row["lowest"], row["figure"], row["highest"], row["met"]) == (0.8, 0.9, 2, "NO")


async def test_compare_missing_peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A missing system is named with the command that installs it, and the others are measured."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    ended = await run_program(COMPARE, "--systems=hashicorp,skeleton", "--callers=1", *TINY)
    assert ended.status == 0, ended
    assert "skipped: hashicorp is not installed" in ended.errors
    assert "benchmarks/peers/install.sh" in ended.errors
    assert [row["system"] for row in ended.last_json["table"]] == ["skeleton"]


async def test_compare_failure(tmp_path: Path) -> None:
    """A system that fails has no row. It is named with the reason, the others are measured, and the status is 1."""
    options = ("--systems=skeleton,trio_raft", f"--directory={tmp_path}")
    ended = await run_program(COMPARE, "steady", "--minutes=0.005", *options, *TINY)
    assert ended.status == 1, ended
    assert [row["system"] for row in ended.last_json["table"]] == ["trio_raft"]
    [failure] = ended.last_json["failures"]
    assert failure.startswith("round 1, skeleton: ")
    assert "'steady'" in failure
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("program", "within", "reason"),
    [
        ("raise SystemExit('no disk')", TIMEOUT_SECONDS, "n1 ended: no disk"),
        ("input(); print('{', end='')", TIMEOUT_SECONDS, "n1 ended: it left no message"),
        ("input(); input()", 0.1, "n1 did not answer 'usage' within 0.1 s"),
    ],
)
async def test_child_without_an_answer(program: str, within: float, reason: str, tmp_path: Path) -> None:
    """The failure says why. Half a line is no answer, and the log of an earlier process is no reason."""
    log = tmp_path / "n1.log"
    log.write_text("an earlier error\n")
    async with run_child("n1", [sys.executable, "-c", program], log) as child:
        with pytest.raises(BenchmarkFailed, match=reason):
            await child.ask(do="usage", within=within)
    assert child.process.returncode is not None


async def test_compare_interrupted(tmp_path: Path) -> None:
    """Ctrl-C shows the results so far, ends every process and empties the directory."""
    options = ("--systems=skeleton", "--callers=1", "--seconds=0.2", "--rounds=1000", f"--directory={tmp_path}")
    async with start_program(COMPARE, *options, with_errors=True) as program:
        await program.wait_for_output("round 2, skeleton: 1 callers")
        program.process.send_signal(signal.SIGINT)
        await program.wait_for_output("writes_per_second")
        assert await program.process.wait() == 130
    await wait_until_no_process_names(tmp_path)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "wrong",
    [
        "--systems=nobody",
        "--callers=0",
        "--rounds=0",
        "--seconds=inf",
        "--command-bytes=7",
        "--plot=/no/x.svg",
        "--loads=none",
        "--loads=put",
        "--etcd=/no/etcd",
        "--hashicorp=/bin/sh",
        "--hashicorp=1.7=/",
    ],
)
def test_compare_wrong_arguments(
    wrong: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A wrong argument ends the program with status 2, and is named."""
    monkeypatch.setattr(sys, "argv", ["compare.py", wrong])
    with pytest.raises(SystemExit) as ended:
        compare.read_arguments()
    assert ended.value.code == 2
    assert wrong.split("=", maxsplit=1)[0] in capsys.readouterr().err


def test_tables_ratio_is_within_a_round() -> None:
    """A ratio compares two systems in one round: the table shows the median of ratios, not the ratio of medians."""
    rows: list[Row] = [
        {"system": system, "round": number, "writes": writes}
        for system, figures in {"ours": (10, 40, 90), "theirs": (10, 20, 30)}.items()
        for number, writes in enumerate(figures)
    ]
    add_ratios(rows, "writes", subject="ours", keys=())
    ours, theirs = medians(rows, ["system"])
    assert ours == {"system": "ours", "writes": 40, "ratio": 1, "rounds": 3}
    assert theirs == {"system": "theirs", "writes": 20, "ratio": 2, "rounds": 3}


def test_tables_unknown_figures_are_dashes(capsys: pytest.CaptureFixture[str]) -> None:
    """The table has an aligned line of names and one for each row. An unknown figure is a dash."""
    print_table(
        [{"system": "a", "writes": 1234.0}, {"system": "b", "writes": None}], {"system": "{}", "writes": "{:,.0f}"}
    )
    names, known, unknown = capsys.readouterr().out.splitlines()
    assert names.split() == ["system", "writes"]
    assert known.split() == ["a", "1,234"]
    assert unknown.split() == ["b", "–"]
    assert len(names) == len(known) == len(unknown)


def test_plot_is_a_picture_of_every_system() -> None:
    """The picture is well formed, has a line for each system in both panels, and marks the dashed ones."""
    rows: list[Row] = [
        {"system": system, "callers": callers, "writes_per_second": 1000.0 * callers, "p99_ms": 1.0 * callers}
        for system in ("dashed", "ours", "x<y")
        for callers in (1, 64)
    ]
    root = ElementTree.fromstring(svg(rows, subject="ours", dashed=["dashed"], caption="a & b"))
    lines = [element.attrib["class"] for element in root.iter() if element.tag.endswith("polyline")]
    assert lines == ["line subject", "line dashed", "line"] * 2
