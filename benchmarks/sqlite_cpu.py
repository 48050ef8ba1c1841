"""Measures the CPU time of a database's commands by their number of changed rows, beside another checkout.

Each checkout has a node in its own process, and they take turns. A ratio is the median of those within a round.
"""

import argparse
import json
import os
import select
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path

from comparison.program import count, counts, writable_directory
from comparison.tables import Row, at_most, print_table, side_by_side
from sqlite_cpu_node import MOST_ROWS

BENCHMARKS = Path(__file__).resolve().parent
FORMS = ("statement", "executemany", "loop")
MOST_OF_BASELINE = 1.15
TURN_SECONDS = 0.02
"""Of CPU time. Short turns meet the same speed of the machine."""
ANSWER_SECONDS = 60
COLUMNS = {
    "tables": "{}",
    "form": "{}",
    "rows": "{:,d}",
    "ms": "{:.2f}",
    "baseline_ms": "{:.2f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "goal": "{}",
    "met": "{}",
}


@contextmanager
def running_node(checkout: Path, tables: int, inside: Path | None) -> Iterator["subprocess.Popen[str]"]:
    """Run ``sqlite_cpu_node.py`` on the package of this checkout."""
    with tempfile.TemporaryDirectory(prefix="sqlite-cpu-", dir=inside) as directory:
        command = [sys.executable, str(BENCHMARKS / "sqlite_cpu_node.py"), directory, str(tables)]
        variables = {**os.environ, "PYTHONPATH": str(checkout)}
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables, text=True) as node:
            try:
                yield node
            finally:
                node.kill()


def take_turn(node: "subprocess.Popen[str]", form: str, rows: int, commands: int) -> float:
    """Return the CPU seconds of one command."""
    assert node.stdout is not None
    print(form, rows, commands, file=node.stdin, flush=True)
    is_ready, _, _ = select.select([node.stdout], [], [], ANSWER_SECONDS)
    answer = node.stdout.readline() if is_ready else ""
    if not answer:
        raise RuntimeError(f"a node has ended, or has not answered within {ANSWER_SECONDS} s")
    return float(answer)


def measure(nodes: list["subprocess.Popen[str]"], form: str, rows: int, rounds: int) -> Row:
    """Compare the first node with the second. Their order alternates."""
    slowest = max(take_turn(node, form, rows, 1) for node in nodes)
    commands = max(1, round(TURN_SECONDS / slowest))
    times: list[dict[object, float]] = [{}, {}]
    for number in range(rounds):
        for side in (1, 0) if number % 2 else (0, 1):
            times[side][number] = 1000 * take_turn(nodes[side], form, rows, commands)
    row = side_by_side(*times)
    row["ms"] = row.pop("ours")
    row["baseline_ms"] = row.pop("its")
    return at_most(MOST_OF_BASELINE, {"form": form, "rows": rows, **row})


def rows_of(tables: int, arguments: argparse.Namespace) -> list[Row]:
    """Return the figures for one number of tables."""
    with (
        running_node(BENCHMARKS.parent, tables, arguments.directory) as ours,
        running_node(arguments.baseline.resolve(), tables, arguments.directory) as baseline,
    ):
        forms: list[str] = arguments.form or list(FORMS)
        sizes: list[int] = arguments.rows
        loads = product(forms, sizes)
        return [{"tables": tables, **measure([ours, baseline], form, rows, arguments.rounds)} for form, rows in loads]


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    default = "(default: %(default)s)"
    parser.add_argument("--baseline", type=Path, required=True, metavar="CHECKOUT", help="of 0.6.0 or later")
    parser.add_argument("--tables", type=counts, default="1,40,200", metavar="N,N", help=default)
    parser.add_argument("--rows", type=counts, default="2,900,1100,10000", metavar="N,N", help=default)
    parser.add_argument("--form", action="append", choices=FORMS, help="may be repeated (default: all)")
    parser.add_argument("--rounds", type=count, default=15, metavar="N", help=default)
    parser.add_argument("--directory", type=writable_directory, help="for the files of the nodes")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    if not (arguments.baseline / "trio_raft").is_dir():
        parser.error(f"{arguments.baseline} is no checkout of trio_raft")
    if max(arguments.rows) > MOST_ROWS:
        parser.error(f"the table has only {MOST_ROWS} rows")
    rows = [row for tables in arguments.tables for row in rows_of(tables, arguments)]
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, COLUMNS)


if __name__ == "__main__":
    main()
