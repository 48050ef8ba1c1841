"""Measures the live memory of a ``Replicated`` state, as commands have built it and as a new process restores it.

To measure another checkout, put that on PYTHONPATH.
"""

import argparse
import gc
import json
import tracemalloc
from concurrent.futures import ProcessPoolExecutor

from comparison.program import count
from comparison.tables import Row, at_most, print_table

from replicated_size_node import STATES
from trio_raft import LogIndex, SavedState, Term

MAX_RATIO = 1.1
COLUMNS = {"state": "{}", "built_mb": "{:.1f}", "restored_mb": "{:.1f}", "figure": "{:.2f}", "goal": "{}", "met": "{}"}


def build(state: str, keys: int) -> tuple[float, list[bytes]]:
    """Return the megabytes of a state that a command has filled, and its snapshot."""
    machine = STATES[state]()
    tracemalloc.start()
    machine.fill(0, keys)
    return stop_tracing(), list(machine.snapshot())


def restore(state: str, pieces: list[bytes]) -> float:
    """Return the megabytes of a restored state."""
    machine = STATES[state]()
    tracemalloc.start()
    machine.restore(SavedState(LogIndex(1), Term(1), 1, iter(pieces)))
    return stop_tracing()


def stop_tracing() -> float:
    """Return the megabytes that were allocated during the trace, and are still in use."""
    gc.collect()
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return size / 1e6


def row_of(state: str, keys: int) -> Row:
    """Measure each side in a new process, because a class remembers the attributes of its earlier instances."""
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
        built, pieces = pool.submit(build, state, keys).result()
        restored = pool.submit(restore, state, pieces).result()
    return at_most(MAX_RATIO, {"state": state, "built_mb": built, "restored_mb": restored, "figure": restored / built})


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=count, default=100_000, metavar="N", help="entries (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    rows = [row_of(state, arguments.keys) for state in ("records", "dicts")]
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, COLUMNS)


if __name__ == "__main__":
    main()
