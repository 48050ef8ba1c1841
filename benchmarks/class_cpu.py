"""Measures the CPU time of a class's writes, snapshots, digests and restores, beside another checkout.

Each checkout has a node in its own process, and they take turns. A ratio is the median of those within a round.
"""

import argparse
import json
from pathlib import Path

from comparison.cpu_turns import COLUMNS, measure, running_nodes
from comparison.program import count, writable_directory
from comparison.tables import Row, at_most, print_table

from class_cpu_node import LOADS, STATES

MOST_OF_BASELINE = 1.05


def rows_of(state: str, arguments: argparse.Namespace) -> list[Row]:
    """Return the figures for one state."""
    program = ["class_cpu_node.py", state, str(arguments.keys)]
    with running_nodes(program, arguments.baseline, arguments.directory) as nodes:
        found: list[Row] = [{"state": state, "load": load, **measure(nodes, load, arguments.rounds)} for load in LOADS]
    return [at_most(MOST_OF_BASELINE, row) for row in found]


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, required=True, metavar="CHECKOUT", help="of 0.8.0 or later")
    parser.add_argument("--state", action="append", choices=STATES, help="may be repeated (default: all)")
    parser.add_argument("--keys", type=count, default=20_000, metavar="N", help="entries (default: %(default)s)")
    parser.add_argument("--rounds", type=count, default=31, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--directory", type=writable_directory, help="for the files of the nodes")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    if not (arguments.baseline / "trio_raft").is_dir():
        parser.error(f"{arguments.baseline} is no checkout of trio_raft")
    rows = [row for state in arguments.state or STATES for row in rows_of(state, arguments)]
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, {"state": "{}", "load": "{}", **COLUMNS})


if __name__ == "__main__":
    main()
