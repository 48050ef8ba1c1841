"""Measures how fast a follower installs a snapshot, and how much that delays heartbeats and writes.

It uses real processes, sockets and disk syncs.  Other programs on the machine change the figures, so the installation
and a plain copy of the same bytes are measured in turns.
"""

import argparse
import importlib
import json
import sys
from pathlib import Path

try:
    import attrs
    import trio

    importlib.import_module("trio_raft")  # only the nodes use it; if it is missing, say so here and not in their logs
except (ImportError, AttributeError) as error:  # missing, or too old
    print(f"{sys.argv[0]}: {error}; run `make demo` once, then .venv/bin/python {sys.argv[0]} …", file=sys.stderr)
    sys.exit(2)

from comparison.children import BenchmarkFailed, progress
from comparison.machine import file_system
from comparison.program import INTERRUPTED, count, positive, work_until_signal, writable_directory
from comparison.snapshots_cluster import Figure, Plan, busy
from comparison.snapshots_install import install

GIBIBYTE = 1 << 30
SECONDS = 20.0


def in_words(figure: Figure) -> str:
    """One line of progress for a figure."""
    goal = f" (goal: {figure.goal})" if figure.goal else ""
    return f"{figure.name}: {number(figure.value)} {figure.unit}{goal}"


def number(value: float) -> str:
    """Format a number with about three digits."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def print_table(figures: list[Figure]) -> None:
    """Print one aligned line for each figure."""
    verdicts = {True: "reached", False: "missed", None: ""}
    cells = [
        (figure.name, f"{number(figure.value)} {figure.unit}", figure.goal, verdicts[figure.met], figure.note)
        for figure in figures
    ]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    for line in cells:
        print("  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip(), flush=True)


async def run(arguments: argparse.Namespace) -> int:
    """Measure until done or interrupted, and report the figures so far. Returns the exit status."""
    found: list[Figure] = []

    async def measure(directory: Path) -> None:
        plan = Plan(
            directory=directory,
            state_bytes=max(1, round(GIBIBYTE * arguments.scale)),
            seconds=min(SECONDS, SECONDS * arguments.scale),
            repeat=arguments.repeat,
        )
        progress(f"data in {directory} ({file_system(directory)}); {busy()}")
        try:
            async for figure in install(plan):
                progress(in_words(figure))
                found.append(figure)
        except* (BenchmarkFailed, OSError) as errors:
            raise BenchmarkFailed(str(first_of(errors))) from None
        progress(busy())

    status = await work_until_signal(measure, prefix="snapshots-", inside=arguments.directory)
    if found and arguments.json:
        print(json.dumps([attrs.asdict(figure) for figure in found]), flush=True)
    elif found:
        print_table(found)
    return status


def first_of(error: BaseException) -> BaseException:
    """The first exception in nested exception groups."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def read_arguments() -> argparse.Namespace:
    """Read the command line. A wrong argument ends the program with status 2 and a message that names it."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measure", nargs="?", choices=["install"], help="the only measurement")
    parser.add_argument(
        "--scale", type=positive, default=1.0, metavar="F", help="the size of the snapshot in GiB (default: 1)"
    )
    parser.add_argument(
        "--repeat", type=count, default=3, metavar="N", help="repetitions of each measurement (default: 3)"
    )
    parser.add_argument(
        "--directory",
        type=writable_directory,
        help="measure the disk of this directory (default: the directory for temporary files)",
    )
    parser.add_argument(
        "--json", action="store_true", help="instead of a table, print a JSON list of figures as the last line"
    )
    return parser.parse_args()


if __name__ == "__main__":
    try:
        sys.exit(trio.run(run, read_arguments()))
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
