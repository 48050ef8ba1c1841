"""Measures the CPU time of a database's start with a long log, beside another checkout.

Each checkout has a node in its own process, and they take turns. The figure says how many times as fast this checkout
is, as the median of the rounds.
"""

import argparse
import json
from pathlib import Path

from comparison.cpu_turns import COLUMNS, measure, read_answer, running_nodes
from comparison.program import count, writable_directory
from comparison.tables import Row, at_least, print_table

GOALS = {"sparse": 2.5, "sequential": 2.5, "batched": 0.95}
"""The least speed for each load, relative to release 0.11.0."""
PREPARATION_SECONDS = 600
"""The deadline for generating a log and applying it."""


def row_of(load: str, arguments: argparse.Namespace) -> Row:
    """Return the figures for one load. The ratio of the speeds is that of the times, reversed."""
    program = ["sqlite_start_node.py", load, str(arguments.writes)]
    with running_nodes(program, arguments.baseline, arguments.directory) as nodes:
        for node in nodes:
            read_answer(node, seconds=PREPARATION_SECONDS)
        row = measure(nodes[::-1], "start", arguments.rounds)
    return {"load": load, "writes": arguments.writes, **row, "ms": row["baseline_ms"], "baseline_ms": row["ms"]}


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, required=True, metavar="CHECKOUT", help="the goals assume 0.11.0")
    parser.add_argument("--load", action="append", choices=GOALS, help="may be repeated (default: all)")
    parser.add_argument("--writes", type=count, default=200_000, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--rounds", type=count, default=5, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--directory", type=writable_directory, help="for the files of the nodes")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    if not (arguments.baseline / "trio_raft").is_dir():
        parser.error(f"{arguments.baseline} is no checkout of trio_raft")
    table = [at_least(GOALS[load], row_of(load, arguments)) for load in arguments.load or GOALS]
    if arguments.json:
        print(json.dumps(table))
    else:
        print_table(table, {"load": "{}", "writes": "{:,}", **COLUMNS, "ms": "{:,.0f}", "baseline_ms": "{:,.0f}"})


if __name__ == "__main__":
    main()
