"""One table of like beside like: the store beside etcd, and embedded writes beside the other systems."""

import statistics
from collections.abc import Mapping, Sequence
from functools import partial

import attrs

from . import store, writes
from .interleaving import Plan, Results, one_round
from .systems import BASELINE, HASHICORP, SUBJECT, Etcd
from .tables import Row, by_round, print_markdown, side_by_side

COLUMNS = {"load": "---", SUBJECT.name: "---:", "peer": "---", "peer's figure": "---:", "ratio (range)": "---:"}
"""With their alignment."""

STORE_LOADS = tuple(load for load in store.LOADS if load != "jobs")


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and load. In a round, the sides of a ratio follow each other closely."""
    of_store = attrs.evolve(
        plan,
        systems=[
            system for system in plan.systems if system.name in (SUBJECT.name, BASELINE) or isinstance(system, Etcd)
        ],
        callers=(store.CALLERS,),
        loads=plan.loads or STORE_LOADS,
    )
    embedded = attrs.evolve(plan, systems=[system for system in plan.systems if not isinstance(system, Etcd)])
    for number in range(plan.rounds):
        await one_round(store.with_store(of_store), number, results, partial(store.measure_turn, of_store))
        await one_round(embedded, number, results, partial(writes.measure_turn, embedded))


def summarise(rows: list[Row]) -> list[Row]:
    """Make one row for each load and peer. Of several builds of hashicorp/raft, the fastest under that load counts."""
    table = store.summarise([row for row in rows if "load" in row])
    rows = [row for row in rows if "load" not in row]
    peers = [name for name in dict.fromkeys(str(row["system"]) for row in rows) if name != SUBJECT.name]
    builds = [name for name in peers if name.split()[0] == HASHICORP.name]
    groups = [group for group in (builds, *([name] for name in peers if name not in builds)) if group]
    loads = dict.fromkeys(
        (kind, int(row[kind] or 0)) for kind in ("callers", "in_flight") for row in rows if kind in row
    )
    for group in groups or [[]]:
        for kind, count in loads:
            rates_of = partial(by_round, rows, "writes_per_second")
            # A peer has no load with one task. It gets as many callers, which is no slower.
            its = {kind if group == [BASELINE] else "callers": count}
            measured = {name: rates for name in group if (rates := rates_of(system=name, **its))}
            best = _fastest(measured)
            figures = side_by_side(rates_of(system=SUBJECT.name, **{kind: count}), measured[best] if best else {})
            load = store.callers_in_words(count) if kind == "callers" else f"one task, {count:,} in flight"
            table.append({"load": f"embedded writes/s, {load}", "beside": best, **figures})
    return table


def _fastest(rates: Mapping[str, Mapping[object, float]]) -> str | None:
    """By the median. The better one of each round would add the noise in the peer's favour."""
    return max(rates, key=lambda name: statistics.median(rates[name].values()), default=None)


def show(rows: Sequence[Row], columns: Mapping[str, str]) -> None:
    """Print the table as Markdown."""
    print_markdown([_cells(row) for row in rows], columns)


def _cells(row: Row) -> list[str]:
    number = "{:.2f}" if row["load"] == store.WATCH else "{:,.0f}"
    ours, its = ("" if row[side] is None else number.format(row[side]) for side in ("ours", "its"))
    ratio = "" if row["figure"] is None else "{figure:.2f} ({lowest:.2f}–{highest:.2f})".format_map(row)
    return [str(row["load"]), ours, str(row["beside"] or ""), its, ratio]
