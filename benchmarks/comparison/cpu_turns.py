"""Compares the speed of two checkouts. Each has a node in its own process, and they take short turns.

A node's first argument is its directory. Each line of its input names a load, and ends with a number of repetitions.
It answers with the seconds of one, which for ``measure`` are CPU time.
"""

import os
import select
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .systems import BENCHMARKS, PROGRAMS
from .tables import Row, side_by_side

TURN_SECONDS = 0.02
"""Of CPU time. Short turns meet the same speed of the machine."""
ANSWER_SECONDS = 60
RATIO_COLUMNS = {"figure": "{:.2f}", "lowest": "{:.2f}", "highest": "{:.2f}", "goal": "{}", "met": "{}"}
COLUMNS = {"ms": "{:.2f}", "baseline_ms": "{:.2f}", **RATIO_COLUMNS}

Node = subprocess.Popen[str]


@contextmanager
def running_nodes(program: list[str], baseline: Path, inside: Path | None) -> Iterator[list[Node]]:
    """Run a program, with its further arguments, on the package of this checkout and on the baseline's."""
    with _running(program, BENCHMARKS.parent, inside) as ours, _running(program, baseline.resolve(), inside) as other:
        yield [ours, other]


@contextmanager
def _running(program: list[str], checkout: Path, inside: Path | None) -> Iterator[Node]:
    with tempfile.TemporaryDirectory(prefix="cpu-turns-", dir=inside) as directory:
        command = [sys.executable, str(PROGRAMS / program[0]), directory, *program[1:]]
        variables = {**os.environ, "PYTHONPATH": str(checkout)}
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables, text=True) as node:
            try:
                yield node
            finally:
                node.kill()


def measure(nodes: list[Node], load: str, rounds: int) -> Row:
    """Compare the first node with the second."""
    slowest = max(_take_turn(node, load, 1) for node in nodes)
    repetitions = max(1, round(TURN_SECONDS / slowest))
    row = side_by_side(*take_turns(nodes, load, repetitions=repetitions, rounds=rounds))
    row["ms"] = row.pop("ours")
    row["baseline_ms"] = row.pop("its")
    return row


def take_turns(nodes: list[Node], load: str, *, repetitions: int, rounds: int) -> list[dict[object, float]]:
    """Return each node's milliseconds by round. Their order alternates."""
    times: list[dict[object, float]] = [{}, {}]
    for number in range(rounds):
        for side in (1, 0) if number % 2 else (0, 1):
            times[side][number] = 1000 * _take_turn(nodes[side], load, repetitions)
    return times


def _take_turn(node: Node, load: str, repetitions: int) -> float:
    print(load, repetitions, file=node.stdin, flush=True)
    return float(read_answer(node, seconds=ANSWER_SECONDS))


def read_answer(node: Node, *, seconds: float) -> str:
    """Return the node's next line. Raises RuntimeError if none arrives in time."""
    assert node.stdout is not None
    is_ready, _, _ = select.select([node.stdout], [], [], seconds)
    answer = node.stdout.readline() if is_ready else ""
    if not answer:
        raise RuntimeError(f"a node has ended, or has not answered within {seconds} s")
    return answer
