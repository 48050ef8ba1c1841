"""Measures the CPU time of a database's commands by their number of changed rows, beside another checkout.

Each checkout has a node in its own process, and they take turns. A ratio is the median of those within a round.
"""

import argparse
import json
from itertools import product
from pathlib import Path

from comparison.cpu_turns import COLUMNS, measure, running_nodes
from comparison.program import count, counts, writable_directory
from comparison.tables import Row, at_most, print_table

from sqlite_cpu_node import MOST_ROWS

FORMS = ("statement", "executemany", "loop")
MOST_OF_BASELINE = 1.15


def rows_of(tables: int, arguments: argparse.Namespace) -> list[Row]:
    """Return the figures for one number of tables."""
    forms: list[str] = arguments.form or list(FORMS)
    sizes: list[int] = arguments.rows
    with running_nodes(["sqlite_cpu_node.py", str(tables)], arguments.baseline, arguments.directory) as nodes:
        found: list[Row] = [
            {"tables": tables, "form": form, "rows": rows, **measure(nodes, f"{form} {rows}", arguments.rounds)}
            for form, rows in product(forms, sizes)
        ]
    return [at_most(MOST_OF_BASELINE, row) for row in found]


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
        print_table(rows, {"tables": "{}", "form": "{}", "rows": "{:,d}", **COLUMNS})


if __name__ == "__main__":
    main()
