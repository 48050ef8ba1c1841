"""Real nodes on real file systems, under load, with everything that a machine room has to offer: power cuts, killed
processes, full disks, failing and slow disks. After each fault all nodes are compared with the acknowledged writes.

There are three runs, each for the whole time. The first has a store, with batches, locks and jobs: no lock may have two
holders whose check() passes, and no job may be lost or finished twice. The second has plain nodes. The third has a
bank in ReplicatedSQLite: its total must hold, and each database must pass SQLite's integrity check.

A power cut is ext4's own shutdown: what was not synced is gone. Before each run comes a control run, in which the
disks lie: they forget what they reported as synced. It must lose writes; otherwise the result proves nothing.

Power cuts and full disks need root and loop devices, failing and slow disks need strace. What is not possible is
skipped, and the table says why.

    sudo make torture MINUTES=60
    sudo .venv/bin/python -m tests.torture --minutes 60 --only store --json

exit status: 0    nothing was lost in the faults that were possible, and each control run lost writes
             1    something was lost, another promise was broken, or one of the counts is 0; the data is kept
             2    wrong arguments, or mounting failed in the middle of the run
             3    the nodes did not come back in time; the data of that trial is kept
             130  interrupted
"""

import argparse
import itertools
import json
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path

import trio

# The example cluster starts and watches the nodes. It is a program and not an installed package.
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "examples"))
# The members of the store import their program from the tests.
os.environ["PYTHONPATH"] = str(Path(__file__).resolve().parents[2])

from cluster_demo.arguments import positive
from cluster_demo.child import DidNotStart, NoAnswer
from cluster_demo.cluster import NotPossibleNow, TimedOut
from cluster_demo.output import ends_with_its_reader
from tests.torture.bank_cluster import BankCluster
from tests.torture.faults import CONTROL, FAULTS, Fault
from tests.torture.file_systems import CannotMount, why_no_power_cuts
from tests.torture.plain_nodes import PlainNodes
from tests.torture.store_cluster import StoreCluster
from tests.torture.subject import Subject
from tests.torture.tally import CONTROL_RUN, Row, Tally, shuffled
from tests.torture.trial import Consequence, run_trial
from trio_raft._errors import leaves

BEGAN = time.monotonic()

SUBJECTS: Mapping[str, type[Subject]] = {"store": StoreCluster, "nodes": PlainNodes, "sqlite": BankCluster}

GOOD, BAD, CANNOT_RUN, NOT_BACK, INTERRUPTED = 0, 1, 2, 3, 130
"""The exit statuses; the help describes them."""

STATUSES: Mapping[type[BaseException], int] = {
    CannotMount: CANNOT_RUN,
    DidNotStart: NOT_BACK,
    TimedOut: NOT_BACK,
    # A node that had no fault had ended by itself.
    NoAnswer: BAD,
    NotPossibleNow: BAD,
}
"""The errors that end a run."""


def main() -> None:
    """Read the arguments, run, and print the tables."""
    arguments = read_arguments()
    skipped: dict[str, str] = {}  # What this machine does not allow is the same for all runs.
    tallies = {
        name: Tally({fault: Row() for fault in FAULTS}, skipped=skipped, counts=Counter(dict.fromkeys(kind.COUNTED, 0)))
        for name, kind in SUBJECTS.items()
        if arguments.only in (None, name)
    }
    with ends_with_its_reader():
        status, problem = run_in_new_directory(arguments, tallies)
        if problem:
            print(f"torture: {problem}", file=sys.stderr, flush=True)
        if arguments.json:
            summaries = {name: tally.summary() for name, tally in tallies.items()}
            print(json.dumps({**summaries, "status": status, "error": problem}), flush=True)
        else:
            print("\n".join(f"\n{name}:\n\n{tally.table()}" for name, tally in tallies.items()), flush=True)
    sys.exit(status)


def run_in_new_directory(arguments: argparse.Namespace, tallies: Mapping[str, Tally]) -> tuple[int, str]:
    """Run everything, and remove its files, unless they show a problem. Returns the exit status and the problem."""
    directory = Path(tempfile.mkdtemp(prefix="trio_raft-torture-", dir=arguments.directory))
    keep = False
    try:
        status, problem = run(arguments.minutes * 60, directory, tallies)
        if keep := status in (BAD, NOT_BACK):
            problem += f"; the nodes' disks, their logs and a list of events are in {directory}"
        return status, problem
    finally:
        if not keep:
            shutil.rmtree(directory)


def run(seconds: float, directory: Path, tallies: Mapping[str, Tally]) -> tuple[int, str]:
    """Run everything. Returns the exit status and the problem, which is empty if there was none."""
    errors: list[BaseException] = []
    try:
        return trio.run(torture, seconds, directory, tallies)
    except* tuple(STATUSES) as group:
        errors += leaves(group)  # return later: an except* block must not contain a return
    return STATUSES[type(errors[0])], str(errors[0])


async def torture(seconds: float, directory: Path, tallies: Mapping[str, Tally]) -> tuple[int, str]:
    """One run after the other, until one has a problem or a signal arrives."""
    status, problem = INTERRUPTED, "interrupted"
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
        if reason := why_no_power_cuts(directory):
            names = [CONTROL_RUN, *(name for name, fault in FAULTS.items() if fault.needs_disks)]
            skip(next(iter(tallies.values())), names, reason)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_signal, signals, nursery.cancel_scope)
            problem = await run_subjects(seconds, directory, tallies)
            status = BAD if problem else GOOD
            nursery.cancel_scope.cancel()
    return status, problem


async def run_subjects(seconds: float, directory: Path, tallies: Mapping[str, Tally]) -> str:
    """For each subject the control run, and then trials for so many seconds. Returns the first problem."""
    for name, tally in tallies.items():
        say(f"{name}:")
        kind, place = SUBJECTS[name], directory / name
        place.mkdir()
        problem = await run_control(kind, place / "control", tally) or await run_trials(kind, seconds, place, tally)
        if not problem and (missing := tally.never_happened()):
            problem = f"the run proves too little, because it had no {', '.join(missing)}"
        if problem:
            return f"{name}: {problem}"
    return ""


async def run_control(kind: type[Subject], directory: Path, tally: Tally) -> str:
    """Let all disks lie, unless that is not possible here. Returns the problem, which is empty if writes were lost."""
    if CONTROL_RUN in tally.skipped:
        return ""

    def report(name: str, consequence: Consequence) -> None:
        row = tally.control = consequence.row
        say(f"{name}: {row.acknowledged:,} writes acknowledged, {row.lost:,} lost; it must lose some")

    await run_trial(kind, directory, [(CONTROL_RUN, CONTROL)], random.Random(), report, on_disks=True)
    if not tally.control_detected:
        return "the control run lost nothing, so this program cannot detect a loss"
    shutil.rmtree(directory)
    return ""


async def run_trials(kind: type[Subject], seconds: float, directory: Path, tally: Tally) -> str:
    """Run trials until the time is up. Returns the first problem."""

    def report(name: str, consequence: Consequence) -> None:
        if consequence.skipped:
            skip(tally, [name], consequence.skipped)
        else:
            row = consequence.row
            tally.add(name, row)
            tally.counts.update(consequence.counts)
            say(f"{name}: {row.acknowledged:,} writes acknowledged, {row.lost:,} lost")

    chance, end = random.Random(), trio.current_time() + seconds
    for number in itertools.count(1):
        if number > 1 and trio.current_time() >= end:
            break
        trial = directory / f"trial-{number}"
        faults = faults_until(end, tally, chance)
        if problem := await run_trial(kind, trial, faults, chance, report, on_disks=CONTROL_RUN not in tally.skipped):
            return problem
        shutil.rmtree(trial)
    return ""


def faults_until(end: float, tally: Tally, chance: random.Random) -> Iterator[tuple[str, Fault]]:
    """The faults of one trial in random order, until the time is up, without those that are skipped.

    A run that is too short to have done everything once goes on, at most to the end of this trial.
    """
    for name in shuffled({name: fault.times for name, fault in FAULTS.items()}, chance):
        if trio.current_time() >= end and not tally.never_happened():
            return
        if name not in tally.skipped:
            yield name, FAULTS[name]


def skip(tally: Tally, names: list[str], reason: str) -> None:
    """Leave these faults out from now on, and say why."""
    tally.skipped.update(dict.fromkeys(names, reason))
    say(f"skipped: {', '.join(names)}: {reason}")


async def cancel_on_signal(signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
    """Cancel at the first Ctrl-C, SIGTERM or SIGHUP."""
    async for _ in signals:
        scope.cancel()


def read_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.torture", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=positive, default=10.0, metavar="M", help="of each run (default: 10)")
    parser.add_argument("--only", choices=SUBJECTS, help="make only this run")
    parser.add_argument("--json", action="store_true", help="the last line is a JSON object instead of the tables")
    parser.add_argument(
        "--directory", type=Path, help="put the disks' images here (default: the system's temporary directory)"
    )
    arguments = parser.parse_args()
    if arguments.directory is not None and not arguments.directory.is_dir():
        parser.error(f"argument --directory: {arguments.directory} is not a directory")
    return arguments


def say(text: str) -> None:
    """Print one line of progress."""
    minutes, seconds = divmod(int(time.monotonic() - BEGAN), 60)
    print(f"{minutes:4}:{seconds:02}  {text}", flush=True)


if __name__ == "__main__":
    main()
