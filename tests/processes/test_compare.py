"""The benchmarks' verdicts, tables and messages, without a cluster.  ``test_benchmark.py`` runs the commands."""

import errno
import socket
import sys
from pathlib import Path

import compare
import gateway_client
import pytest
import throughput
import trio
from comparison import clients, gateway, gateway_watchers, overview, sqlite, sqlite_size, store, store_steady
from comparison.children import BenchmarkFailed, deadline, run_child
from comparison.machine import held_ports
from comparison.systems import BASELINE, ETCD, SKELETON, SUBJECT, baseline
from comparison.tables import Row, print_table
from node_program import RequestFailed

from tests.processes.programs import ROOT, TIMEOUT_SECONDS


def test_clients_ratio_is_within_a_pair() -> None:
    """The verdict is on the median of the ratios within each pair of turns. A turn without its partner has no ratio."""
    rows: list[Row] = [
        {"load": clients.BESIDE_WAITING, "who": who, "round": 1, "pair": pair, "writes_per_second": rate}
        for who, rates in {clients.CLIENT: (90, 20, 40, 500), clients.NONE_WAITING: (100, 10, 50)}.items()
        for pair, rate in enumerate(rates)
    ]
    [row] = clients.summarise(rows)
    assert (row["lowest"], row["figure"], row["highest"], row["met"]) == (0.8, 0.9, 2, "NO")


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


def test_gateway_watchers_may_take_twice_as_long() -> None:
    rows: list[Row] = [
        {"system": system, "what": what, "round": 1, "value": value}
        for what, ours in {"renewal": 20, "event": 21, gateway_watchers.PUTS: 30}.items()
        for system, value in {SUBJECT.name: ours, ETCD.name: 10}.items()
    ]
    verdicts = [(row["figure"], row.get("met")) for row in gateway_watchers.summarise(rows)]
    assert verdicts == [(2, "yes"), (2.1, "NO"), (3, None)]


def test_store_baseline_has_its_own_row() -> None:
    rows: list[Row] = [
        {"system": system, "load": "puts", "round": 1, "value": rate, "cpu_us_per_command": 1}
        for system, rate in {SUBJECT.name: 90, ETCD.name: 45, BASELINE: 100}.items()
    ]
    table = [(row["beside"], row["figure"], row.get("met")) for row in store.summarise(rows)]
    assert table == [(ETCD.name, 2, None), (BASELINE, 0.9, "NO")]


def test_gateway_baseline_has_its_own_verdict() -> None:
    rows: list[Row] = [
        {"system": system, "load": "puts", "round": 1, "per_second": rate}
        for system, rate in {SUBJECT.name: 90, ETCD.name: 90, BASELINE: 100}.items()
    ]
    verdicts = [(row.get("figure"), row.get("goal"), row.get("met")) for row in gateway.summarise(rows)]
    assert verdicts == [(1, "≥ 0.8", "yes"), (None, None, None), (0.9, "≥ 0.95", "NO")]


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


def test_sqlite_compares_with_the_best_pool() -> None:
    """The best one has the highest median. Only pools with busy failures have a row for them."""
    turns = {
        (SUBJECT.name, 1, 0): (700, 700, 700),
        (sqlite.DQLITE.name, 1, 0): (100, 100, 50),
        (sqlite.DQLITE.name, 2, 30): (70, 70, 700),
    }
    rows: list[Row] = [
        {"system": system, "do": "insert", "callers": 64, "connections": connections, "round": number}
        | {"writes_per_second": rate, "busy_per_second": busy}
        for (system, connections, busy), rates in turns.items()
        for number, rate in enumerate(rates)
    ]
    rate, failures = sqlite.summarise(rows)
    assert (rate["beside"], rate["figure"], rate["highest"], rate["met"]) == ("dqlite, 1 connection", 7, 14, "NO")
    assert (failures["beside"], failures["its"]) == ("dqlite, 2 connections", 30)


def test_sqlite_slowest_insert_counts_in_each_round() -> None:
    rows: list[Row] = [
        {"system": SUBJECT.name, "what": sqlite.SLOWEST, "round": number, "value": value}
        for number, value in enumerate((10, 10, 101))
    ]
    [row] = sqlite.summarise(rows)
    assert (row["ours"], row["met"]) == (10, "NO")


def test_sqlite_sizes_are_beside_the_smallest() -> None:
    figures = {f"load: {sqlite_size.WRITTEN}": (4, 6), f"verify: {sqlite_size.PEAK}": (50, 80), "elections": (0, 0)}
    rows: list[Row] = [
        {"system": SUBJECT.name, "what": what, "mebibytes": size, "round": 1, "value": value}
        for what, values in figures.items()
        for size, value in zip((200, 2048), values, strict=True)
    ]
    table = [(row["its"], row["figure"], row.get("met")) for row in sqlite.summarise(rows)]
    assert table == [(4, 1.5, "yes"), (50, 1.6, "NO"), (0, None, None)]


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


async def test_baseline_runs_the_other_package(tmp_path: Path) -> None:
    """A baseline that cannot be imported fails with its own error, also in the root of this checkout."""
    (tmp_path / "trio_raft").mkdir()
    (tmp_path / "trio_raft" / "__init__.py").write_text("raise SystemExit('the other package')")
    other = baseline(tmp_path)
    for system in (gateway.with_gateway(other), store.as_store(other)):
        ended = await trio.run_process(system.program, capture_stderr=True, check=False, cwd=ROOT)
        assert ended.stderr == b"the other package\n"


def test_held_port_is_free_only_for_a_server() -> None:
    with held_ports(1) as [port], socket.socket() as other:
        with pytest.raises(OSError, match=rf"\[Errno {errno.EADDRINUSE}\]"):
            other.bind(("127.0.0.1", port))
        socket.create_server(("127.0.0.1", port)).close()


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


async def test_deadline_names_the_wait(autojump_clock: trio.abc.Clock) -> None:
    with pytest.raises(BenchmarkFailed, match="waited 600 s in vain for a snapshot"), deadline(600, "a snapshot"):
        await trio.sleep_forever()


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


@pytest.mark.parametrize(
    "wrong",
    [
        "--systems=nobody",
        "--callers=0",
        "--rounds=0",
        "--seconds=inf",
        "--command-bytes=7",
        "--baseline=/no/checkout",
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
    monkeypatch.setattr(sys, "argv", ["compare.py", "clients", wrong])
    with pytest.raises(SystemExit) as ended:
        compare.read_arguments()
    assert ended.value.code == 2
    assert wrong.split("=", maxsplit=1)[0] in capsys.readouterr().err


@pytest.mark.parametrize("wrong", ["--callers=0", "--callers=many", "--seconds=-1", "--command-bytes=7"])
def test_throughput_wrong_arguments(
    wrong: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A wrong argument ends the program with status 2, and is named."""
    monkeypatch.setattr(sys, "argv", ["throughput.py", wrong])
    with pytest.raises(SystemExit) as ended:
        throughput.read_arguments()
    assert ended.value.code == 2
    assert wrong.split("=", maxsplit=1)[0] in capsys.readouterr().err
