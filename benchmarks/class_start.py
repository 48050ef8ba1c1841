"""Measures the CPU time of a process that opens a node with a class and closes it, beside another checkout.

The checkouts take turns. One program is the README's counter. The large one has 10,000 lines, and its commands reach
nearly all of them, which is the worst case for their code hashes. The ratio is the median of the rounds.
"""

import argparse
import compileall
import json
import math
import os
import random
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from comparison.program import count
from comparison.tables import Row, print_table

CHECKOUT = Path(__file__).resolve().parents[1]
PROGRAMS = ("counter", "large")

COUNTER = """
import trio_raft

class App(trio_raft.Replicated):
    value: int = 0

    @trio_raft.command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value
"""

HELPER = '''
def helper{number}(items: dict[str, int], key: str, factor: int) -> int:
    """Sum some items."""
    total = 0
    for name, value in items.items():
        if name.startswith(key) and value > {number}:
            total += value * factor
    if total > 5:
        return helper{other}(items, key + "x", factor - 1)
    return total
'''

COMMAND = """
    @trio_raft.command
    def command{number}(self, key: str, amount: int) -> int:
        if amount < 0:
            raise trio_raft.Rejected(f"negative: {{amount}}")
        amount += helper{first}(self.items, key, amount)
        amount += helper{second}(self.items, key, amount)
        amount += helper{third}(self.items, key, amount)
        self.items[key] = self.items.get(key, 0) + amount
        return amount
"""

START = """
import socket, sys, trio, trio_raft, app

async def main(port):
    members = {"n1": f"127.0.0.1:{port}"}
    config = trio_raft.Config(node_id="n1", cluster_id="demo", members=members, data_directory=sys.argv[1])
    async with trio_raft.open_node(config, app.App()) as node:
        await node.wait_leader()

with socket.socket() as holder:
    holder.bind(("127.0.0.1", 0))
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    trio.run(main, holder.getsockname()[1])
"""


def large_program(lines: int) -> str:
    """Return a module of about this length, whose commands call helpers, which call each other."""
    commands = math.ceil(lines / (COMMAND + 4 * HELPER).count("\n"))
    helpers = 4 * commands
    draw = random.Random(1).randrange
    parts = ["import trio_raft\n"]
    parts += [HELPER.format(number=each, other=draw(helpers)) for each in range(helpers)]
    parts.append("\nclass App(trio_raft.Replicated):\n    items: dict[str, int] = {}\n")
    for each in range(commands):
        parts.append(COMMAND.format(number=each, first=each, second=each + commands, third=each + 2 * commands))
    return "".join(parts)


def start_seconds(checkout: Path, folder: Path, data: Path) -> float:
    """Return the CPU time of one process that starts the program in ``folder`` on ``data``."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    variables = os.environ | {"PYTHONPATH": str(checkout)}
    subprocess.run([sys.executable, "-c", START, data], cwd=folder, env=variables, check=True, timeout=120)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def rows_of(name: str, source: str, baseline: Path, rounds: int) -> list[Row]:
    """Return the figures for the first start of a program, and for its restart."""
    seconds: dict[tuple[str, str], list[float]] = {}
    sides = [("theirs", baseline), ("ours", CHECKOUT)]
    with tempfile.TemporaryDirectory() as top:
        folder = Path(top)
        (folder / "app.py").write_text(source)
        compileall.compile_dir(folder, quiet=1)
        for _ in range(rounds):
            for side, checkout in sides:
                for start in "first", "restart":
                    seconds.setdefault((start, side), []).append(start_seconds(checkout, folder, folder / "data"))
                shutil.rmtree(folder / "data")
            sides.reverse()
    rows: list[Row] = []
    for start in "first", "restart":
        ours = seconds[start, "ours"]
        theirs = seconds[start, "theirs"]
        ratio = statistics.median(one / other for one, other in zip(ours, theirs, strict=True))
        times = {"ms": 1000 * statistics.median(ours), "baseline_ms": 1000 * statistics.median(theirs)}
        rows.append({"program": name, "start": start, **times, "ratio": ratio})
    return rows


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, required=True, metavar="CHECKOUT", help="another checkout")
    parser.add_argument("--program", action="append", choices=PROGRAMS, help="may be repeated (default: all)")
    parser.add_argument("--lines", type=count, default=10_000, metavar="N", help="of large (default: %(default)s)")
    parser.add_argument("--rounds", type=count, default=9, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    baseline = arguments.baseline.resolve()
    if not (baseline / "trio_raft").is_dir():
        parser.error(f"{arguments.baseline} is no checkout of trio_raft")
    for checkout in CHECKOUT, baseline:
        compileall.compile_dir(checkout / "trio_raft", quiet=1)
    sources = {"counter": COUNTER, "large": large_program(arguments.lines)}
    names = arguments.program or PROGRAMS
    table = [row for name in names for row in rows_of(name, sources[name], baseline, arguments.rounds)]
    if arguments.json:
        print(json.dumps(table))
    else:
        print_table(
            table, {"program": "{}", "start": "{}", "ms": "{:,.0f}", "baseline_ms": "{:,.0f}", "ratio": "{:.2f}"}
        )


if __name__ == "__main__":
    main()
