"""Measures the CPU time in which a large ``Replicated`` state is saved and restored, for two sizes.

There is no node, so the snapshot has format 2. Each measurement has a new process. To compare with another checkout,
put that on PYTHONPATH.
"""

import argparse
import json
import time
from concurrent.futures import ProcessPoolExecutor

from comparison.program import count
from comparison.tables import Row, print_table

from replicated_size_node import KEYS_PER_COMMAND, STATES
from trio_raft import LogIndex, Term
from trio_raft.abc import SavedState

PLAIN_STATES = ("numbers", "records", "nested")
COLUMNS = {"state": "{}", "what": "{}", "seconds": "{:.3f}", "for_a_tenth": "{:.3f}", "ratio": "{:.1f}"}


def measure(state: str, keys: int) -> dict[str, float]:
    """Return the CPU seconds of a snapshot and of its restore."""
    machine = STATES[state]()
    for start in range(0, keys, KEYS_PER_COMMAND):
        machine.fill(start, min(keys, start + KEYS_PER_COMMAND))
    began = time.process_time()
    pieces = list(machine.snapshot())
    snapshot = time.process_time() - began
    del machine
    restored = STATES[state]()
    began = time.process_time()
    restored.restore(SavedState(LogIndex(1), Term(1), 1, iter(pieces)))
    restore = time.process_time() - began
    if restored.size() != keys:
        raise RuntimeError(f"the restored state has {restored.size():,} of {keys:,} entries")
    return {"snapshot": snapshot, "restore": restore}


def rows_of(state: str, keys: int, rounds: int) -> list[Row]:
    """Each figure is the least of the rounds."""
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
        large = list(pool.map(measure, [state] * rounds, [keys] * rounds))
        small = list(pool.map(measure, [state] * rounds, [keys // 10] * rounds))
    rows: list[Row] = []
    for what in large[0]:
        seconds = min(each[what] for each in large)
        tenth = min(each[what] for each in small)
        rows.append({"state": state, "what": what, "seconds": seconds, "for_a_tenth": tenth, "ratio": seconds / tenth})
    return rows


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--state", action="append", choices=PLAIN_STATES, help="may be repeated (default: all)")
    parser.add_argument("--keys", type=count, default=1_000_000, metavar="N", help="entries (default: %(default)s)")
    parser.add_argument("--rounds", type=count, default=3, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    states = arguments.state or PLAIN_STATES
    rows = [row for state in states for row in rows_of(state, arguments.keys, arguments.rounds)]
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, COLUMNS)


if __name__ == "__main__":
    main()
