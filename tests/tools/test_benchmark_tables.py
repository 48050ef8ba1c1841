"""The benchmarks' arguments, verdicts and tables, from made-up measurements and without processes."""

import sys

import compare
import pytest
import throughput
from comparison import (
    clients,
    embedded,
    fleet,
    gateway,
    gateway_watchers,
    overview,
    schedules,
    sqlite,
    sqlite_size,
    store,
    store_size,
    store_steady,
    workers,
)
from comparison.measures import MEASURES
from comparison.queue_peers import ARQ
from comparison.systems import BASELINE, ETCD, SKELETON, SUBJECT
from comparison.tables import Row, print_table, side_by_side


@pytest.mark.parametrize("rounds", [3, 4])
def test_both_figures_agree_with_their_ratio(rounds: int) -> None:
    ours, theirs = (dict(enumerate(rates[:rounds])) for rates in ((40, 30, 90, 99), (50, 10, 100, 1)))
    row = side_by_side(ours, theirs)
    assert (row["ours"], row["its"], row["figure"]) == (90, 100, 0.9)


def test_a_round_beside_zero_has_no_ratio() -> None:
    row = side_by_side({1: 0, 2: 6}, {1: 4, 2: 0})
    assert (row["ours"], row["its"], row["figure"], row["highest"]) == (0, 4, 0, 0)
    row = side_by_side({1: 6}, {1: 0})
    assert (row["ours"], row["its"], row["figure"]) == (6, 0, None)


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
    assert (ours["per_second"], ours["figure"], ours["highest"], ours["met"]) == (210, 0.7, 1, "NO")
    assert theirs == {"load": "puts", "system": ETCD.name, "per_second": 300, "rounds": 3}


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


def table_of(name: str, rows: list[Row], *columns: str) -> list[tuple[object, ...]]:
    """Some columns of a measurement's table.  Printing it shows that its formats fit its figures."""
    measure = MEASURES[name]
    table = measure.summarise(rows)
    measure.show(table, measure.columns)
    return [tuple(row.get(column) for column in columns) for row in table]


def embedded_rows(load: str, figure: str, values: dict[tuple[str, embedded.Trial], float]) -> list[Row]:
    return [
        {"system": system, "load": load, **trial.labels, "round": 1, figure: value}
        for (system, trial), value in values.items()
    ]


def test_embedded_writes_are_beside_each_baseline_and_the_fastest_build() -> None:
    """A baseline's default writes stand beside ours with the setting, which it may lack."""
    ratios = embedded.RATIOS["writes"]
    default, inline, [peer] = ratios[0].ours, ratios[2].ours, ratios[2].theirs
    rates = {
        (SUBJECT.name, default): 120,
        (SUBJECT.name, inline): 150,
        ("baseline a", default): 100,
        ("baseline b", default): 120,
        ("hashicorp a", peer): 100,
        ("hashicorp b", peer): 200,
    }
    assert table_of("embedded", embedded_rows("writes", embedded.RATE, rates), "ours", "beside", "figure", "met") == [
        (120, "baseline a", 1.2, "yes"),
        (120, "baseline b", 1, "NO"),
        (120, "hashicorp b", 0.6, None),
        (150, "hashicorp b", 0.75, "NO"),
        (150, "baseline a", 1.5, "yes"),
        (150, "baseline b", 1.25, "NO"),
    ]


def test_embedded_latency_beside_busy_threads_has_an_upper_bound() -> None:
    one, four = (ratio for ratio in embedded.RATIOS["busy"] if ratio.most)
    times = {(SUBJECT.name, one.theirs[0]): 2, (SUBJECT.name, one.ours): 16, (SUBJECT.name, four.ours): 62}
    rows = embedded_rows("busy", embedded.LATENCY, times)
    assert table_of("embedded", rows, "figure", "goal", "met") == [(8, "≤ 8", "yes"), (31, "≤ 30", "NO")]


def test_certificates_are_beside_the_full_one_or_the_baseline() -> None:
    rates = {(SUBJECT.name, "full"): 100, (SUBJECT.name, "limited"): 90, (BASELINE, "full"): 125}
    rows: list[Row] = [
        {"system": system, "certificate": certificate, "load": "puts", "round": 1, "value": rate}
        for (system, certificate), rate in rates.items()
    ]
    columns = ("load", "beside", "figure", "met")
    assert table_of("certificates", rows[:2], *columns) == [("puts, limited", "full", 0.9, "yes")]
    assert table_of("certificates", rows, *columns) == [
        ("puts, full", BASELINE, 0.8, "NO"),
        ("puts, limited", BASELINE, 0.72, "NO"),
    ]


def test_replicated_has_a_goal_for_each_peer_and_allows_no_election() -> None:
    rows: list[Row] = [
        {"system": system, "load": peer, "what": "writes", "round": 1, "writes_per_second": rate}
        for peer in ("hand-written", "pysyncobj")
        for system, rate in {SUBJECT.name: 95, peer: 100}.items()
    ]
    rows += [{"what": "elections", "round": number, "value": value} for number, value in enumerate((0, 0, 1))]
    assert table_of("replicated", rows, "beside", "figure", "met") == [
        ("hand-written", 0.95, "yes"),
        ("pysyncobj", 0.95, "NO"),
        (None, 0, "NO"),
    ]


def test_schedules_show_the_worst_round_where_the_limit_is_zero() -> None:
    rows: list[Row] = [
        {"system": SUBJECT.name, "load": figure.load, "round": number, "value": value}
        for figure, values in {schedules.DUE_LAST: (1, 2, 30), schedules.DUE_LOST: (0, 0, 3)}.items()
        for number, value in enumerate(values)
    ]
    assert table_of("schedules", rows, "ours", "goal", "met") == [(2, "ours ≤ 10", "yes"), (3, "ours ≤ 0", "NO")]


def test_fleet_has_goals_for_ratios_and_for_own_figures() -> None:
    rows: list[Row] = [
        {"system": SUBJECT.name, "load": figure.load, "round": 1, "value": value}
        for figure, value in {fleet.TRIO_MS: 100, fleet.START_MS: 300, fleet.MIRRORS_CPU: 4}.items()
    ]
    assert table_of("fleet", rows, "load", "beside", "figure", "met") == [
        (fleet.START_MS.load, fleet.TRIO_MS.load, 3, "NO"),
        (fleet.MIRRORS_CPU.load, None, None, "yes"),
    ]


def test_workers_are_beside_their_peer_the_baseline_and_their_first_memory() -> None:
    rows: list[Row] = [
        {"system": system, "members": 3, "load": "jobs", "concurrency": 64, "round": 1, "value": rate}
        for system, rate in {SUBJECT.name: 150, ARQ.name: 100, BASELINE: 150}.items()
    ]
    rows.append({"load": workers.MEMORY, "round": 1, "value": 55, "after_a_tenth": 50})
    assert table_of("workers", rows, "beside", "figure", "goal", "met") == [
        (ARQ.name, 1.5, "≥ 2", "NO"),
        (BASELINE, 1, "≥ 0.95", "yes"),
        ("first tenth", 1.1, "≤ 1.05", "NO"),
    ]


@pytest.mark.parametrize(
    ("name", "ratio"), [("store-size", store_size.KEYS.ratio), ("store-jobs", store_size.JOBS.ratio)]
)
def test_store_size_judges_the_highest_peak_and_the_median_ratio(name: str, ratio: str) -> None:
    rows: list[Row] = [
        {"what": what, "value": value}
        for what, values in {store_size.PEAK: (100, 100, 501), ratio: (0.1, 0.8, 0.9)}.items()
        for value in values
    ]
    assert table_of(name, rows, "figure", "met") == [(100, "NO"), (0.8, "yes")]


def test_crowd_fails_with_one_lost_lease() -> None:
    rows: list[Row] = [
        {"system": SUBJECT.name, "load": "leader", "callers": 4, "moved_s": seconds, "lost_leases": lost}
        | {"idle_percent": 1, "elections": 1, "others_percent": 0}
        for seconds, lost in [(1, 0), (2, 0), (9, 1)]
    ]
    assert table_of("crowd", rows, "moved_s", "slowest_s", "elections", "met") == [(2, 9, 3, "NO")]


@pytest.mark.parametrize("name", ["failover", "failover-silent"])
def test_failover_has_the_median_and_the_slowest_trials(name: str) -> None:
    rows: list[Row] = [{"system": SUBJECT.name, "failover_ms": time, "others_percent": 0} for time in range(1, 42)]
    assert table_of(name, rows, "median_ms", "p95_ms", "max_ms", "trials") == [(21, 39, 41, 41)]


def test_nodes_has_the_median_of_each_size() -> None:
    rows: list[Row] = [
        {"system": SUBJECT.name, "callers": 64, "nodes": size, "round": number, "writes_per_second": rate}
        for size, rates in {3: (10, 20, 90), 5: (5, 7)}.items()
        for number, rate in enumerate(rates)
    ]
    assert table_of("nodes", rows, "nodes", "writes_per_second", "rounds") == [(3, 20, 3), (5, 6, 2)]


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


def test_compare_reads_lists_without_repeats(monkeypatch: pytest.MonkeyPatch) -> None:
    words = ["sqlite", "--systems=dqlite,trio_raft,dqlite", "--loads=reads,size", "--callers=1,4", "--mebibytes=8"]
    monkeypatch.setattr(sys, "argv", ["compare.py", *words])
    arguments = compare.read_arguments()
    assert arguments.systems == [sqlite.DQLITE, SUBJECT]
    assert arguments.loads == ["reads", "size"]
    assert (arguments.callers, arguments.mebibytes) == ([1, 4], [8])


@pytest.mark.parametrize(
    "wrong",
    [
        "--systems=nobody",
        "--callers=0",
        "--rounds=0",
        "--seconds=inf",
        "--command-bytes=7",
        "--baseline=/no/checkout",
        "--sync-ms=8",
        "--round-trip-ms=0",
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
