"""Compares the memory that the store's keys and jobs take with what its quota counts for them.

Each kind of content fills a state machine in a new process. There is no node, so the growth of the resident set is the
state alone, with the history for watches. Other programs on the machine do not change the figures.
"""

import argparse
import json
import os
import signal
import sys
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from functools import partial

from comparison.machine import resident_bytes
from comparison.program import count
from comparison.tables import Row, print_table, yes_or_no

from store_client import PUTS_IN_COMMIT, key_of
from trio_raft import Committed, LogIndex, Term
from trio_raft.store import StoreMachine
from trio_raft.store._format.commands_v1 import PushV1, PutV1, StoreQuotaV1, StoreUsageV1
from trio_raft.store._format.commands_v2 import ChangeV2, Command, StoreCommitV2

MOST_FACTOR = 1.5
TIMEOUT_SECONDS = 600

COLUMNS = {"content": "{}", "memory_bytes": "{:,.0f}", "counted_bytes": "{:,.0f}", "ratio": "{:.2f}", "met": "{}"}

# Every name is a new object, as in a command that was decoded.
CONTENTS: dict[str, Callable[[int, bytes], ChangeV2]] = {
    "queues of one job": lambda number, value: PushV1(key_of(number), value),
    "jobs in one queue": lambda _number, value: PushV1(key_of(0), value),
    "plain keys": lambda number, value: PutV1(key_of(number), value, None, ""),
    "keys with one ttl": lambda number, value: PutV1(key_of(number), value, 3600.0, ""),
    "keys with a ttl each": lambda number, value: PutV1(key_of(number), value, 3600.0 + number, ""),
}


def measure(content: str, *, items: int, value_bytes: int) -> Row:
    """Fill a state machine, and return the bytes for each item. The process ends if that takes too long."""
    signal.alarm(TIMEOUT_SECONDS)
    machine = StoreMachine()

    def apply(command: Command) -> None:
        machine.apply(Committed(index=LogIndex(1), term=Term(1), command=command, time=1.0))

    apply(StoreQuotaV1(1 << 62))
    before = resident_bytes(os.getpid())
    for start in range(0, items, PUTS_IN_COMMIT):
        numbers = range(start, min(start + PUTS_IN_COMMIT, items))
        apply(StoreCommitV2([CONTENTS[content](number, os.urandom(value_bytes)) for number in numbers], {}, "", ""))
    memory = resident_bytes(os.getpid()) - before
    counted = int(machine.query(StoreUsageV1())[3])
    return {
        "content": content,
        "memory_bytes": memory / items,
        "counted_bytes": counted / items,
        "ratio": memory / counted,
        "met": yes_or_no(1 / MOST_FACTOR <= memory / counted <= MOST_FACTOR),
    }


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--content", action="append", choices=CONTENTS, help="may be repeated (default: all)")
    parser.add_argument("--items", type=count, default=300_000, metavar="N", help="keys or jobs (default: %(default)s)")
    parser.add_argument("--value-bytes", type=count, default=10, metavar="B", help="of each (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    measure_one = partial(measure, items=arguments.items, value_bytes=arguments.value_bytes)
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
        try:
            rows = list(pool.map(measure_one, arguments.content or CONTENTS))
        except BrokenProcessPool:
            sys.exit(f"a measurement took more than {TIMEOUT_SECONDS} s or ran out of memory: lower --items")
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, COLUMNS)


if __name__ == "__main__":
    main()
