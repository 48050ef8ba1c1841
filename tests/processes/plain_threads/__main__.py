"""Runs a new cluster for each machine, with and without inline writes, and prints what happened."""

import argparse
import math
import random
import sys
import tempfile
from collections import Counter
from itertools import product
from pathlib import Path

import trio

from tests.processes.programs import ROOT

sys.path.append(str(ROOT / "examples"))

from tests.processes.plain_threads.checks import check
from tests.processes.plain_threads.cluster import run_cluster
from tests.processes.plain_threads.member import MACHINES
from tests.processes.plain_threads.mutants import MUTANTS

CLUSTER_SECONDS = 60
"""Then a new cluster begins, because each snapshot has all receipts."""


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.processes.plain_threads", description=__doc__)
    parser.add_argument(
        "--seconds", type=float, default=0, help="for all clusters; each gets every fault at least once"
    )
    parser.add_argument("--machine", choices=MACHINES, help="default: both")
    parser.add_argument("--inline-writes", choices=("on", "off"), help="default: both")
    parser.add_argument("--mutant", choices=MUTANTS, help="run with this deliberate fault")
    parser.add_argument("--seed", type=int, default=0, help="for the order of the faults; default: %(default)s")
    options = parser.parse_args()
    machines = [options.machine] if options.machine else MACHINES
    settings = [options.inline_writes] if options.inline_writes else ("off", "on")
    variants = list(product(machines, settings))
    seconds = options.seconds / len(variants)
    clusters = max(1, math.ceil(seconds / CLUSTER_SECONDS))
    order = random.Random(options.seed)
    for machine, setting in variants:
        say(f"{machine}, inline writes {setting}:")
        variant = {"machine": machine, "inline_writes": setting == "on", "mutant": options.mutant}
        counts = sum((run_once(seconds / clusters, order, variant) for _ in range(clusters)), Counter())
        say("\n".join(f"{times:8}  {what}" for what, times in sorted(counts.items())))
    say("passed")


def run_once(seconds, order, variant):
    with tempfile.TemporaryDirectory() as directory:
        return check(trio.run(lambda: run_cluster(Path(directory), seconds, order, **variant)))


def say(text):
    print(text, flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
