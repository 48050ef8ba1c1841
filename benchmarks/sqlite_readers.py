"""Measures the queries per second of a database's concurrent readers, beside another checkout.

Each checkout has a node in its own process, and they take turns. A ratio is the median of those within a round.
Threads compete for the GIL only while a second core is idle, so this needs a quiet machine.
"""

import argparse
import json
from pathlib import Path

from comparison.cpu_turns import RATIO_COLUMNS, Node, running_nodes, take_turns
from comparison.program import count, writable_directory
from comparison.tables import Row, at_least, print_table, side_by_side

GOALS = {"page": 2, "scan": 0.84, "wait": 0.73}
"""For 16 readers, relative to release 0.9.0."""
QUERIES = 15
"""Of each reader in a turn."""


def row_of(load: str, nodes: list[Node], *, readers: int, rounds: int) -> Row:
    """Return the figures for one load."""
    times = take_turns(nodes, f"{load} {readers}", repetitions=QUERIES, rounds=rounds)
    rates = [{number: 1000 * readers / ms for number, ms in side.items()} for side in times]
    return at_least(GOALS[load], {"load": load, **side_by_side(*rates)})


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, required=True, metavar="CHECKOUT", help="the goals assume 0.9.0")
    parser.add_argument("--readers", type=count, default=16, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--rounds", type=count, default=11, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--directory", type=writable_directory, help="for the files of the nodes")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    if not (arguments.baseline / "trio_raft").is_dir():
        parser.error(f"{arguments.baseline} is no checkout of trio_raft")
    with running_nodes(["sqlite_readers_node.py"], arguments.baseline, arguments.directory) as nodes:
        rows = [row_of(load, nodes, readers=arguments.readers, rounds=arguments.rounds) for load in GOALS]
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, {"load": "{}", "ours": "{:,.0f}", "its": "{:,.0f}", **RATIO_COLUMNS})


if __name__ == "__main__":
    main()
