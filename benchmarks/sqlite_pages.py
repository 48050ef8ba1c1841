"""Measures the CPU time of a database's query by the type of its rows, beside another checkout.

Each checkout has a node in its own process, and they take turns. The figure says how many times as fast this checkout
is, as the median of the rounds.
"""

import argparse
import json
from pathlib import Path

from comparison.cpu_turns import COLUMNS, Node, measure, running_nodes
from comparison.program import count, writable_directory
from comparison.tables import Row, at_least, print_table


def loads(*, page: int, huge: int) -> list[tuple[str, int, float]]:
    """Return each load with its number of rows, and its goal relative to release 0.10.0."""
    return [
        ("fetchall", page, 1.5),
        ("named_rows", page, 1.5),
        ("dicts", page, 1.5),
        ("dataclasses", page, 1.5),
        ("converted", page, 0.89),
        ("last_converted", page, 0.89),
        ("converted", huge, 0.8),
        ("last_converted", huge, 0.8),
        ("point", 1, 0.95),
        ("quick_point", 1, 0.95),
        ("client", page, 0.95),
    ]


def row_of(load: str, nodes: list[Node], *, rows: int, rounds: int) -> Row:
    """Return the figures for one load. The ratio of the rates is that of the times, reversed."""
    row = measure(nodes[::-1], f"{load} {rows}", rounds)
    return {"load": load, "rows": rows, **row, "ms": row["baseline_ms"], "baseline_ms": row["ms"]}


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, required=True, metavar="CHECKOUT", help="the goals assume 0.10.0")
    parser.add_argument("--page", type=count, default=50, metavar="ROWS", help="(default: %(default)s)")
    parser.add_argument("--huge", type=count, default=10_000, metavar="ROWS", help="(default: %(default)s)")
    parser.add_argument("--rounds", type=count, default=41, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--directory", type=writable_directory, help="for the files of the nodes")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    if not (arguments.baseline / "trio_raft").is_dir():
        parser.error(f"{arguments.baseline} is no checkout of trio_raft")
    program = ["sqlite_pages_node.py", str(max(arguments.page, arguments.huge))]
    with running_nodes(program, arguments.baseline, arguments.directory) as nodes:
        table = [
            at_least(goal, row_of(load, nodes, rows=rows, rounds=arguments.rounds))
            for load, rows, goal in loads(page=arguments.page, huge=arguments.huge)
        ]
    if arguments.json:
        print(json.dumps(table))
    else:
        print_table(table, {"load": "{}", "rows": "{:,}", **COLUMNS, "ms": "{:.3f}", "baseline_ms": "{:.3f}"})


if __name__ == "__main__":
    main()
