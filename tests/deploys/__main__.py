"""Deploy drawn changes of drawn classes, and print each failure as two small programs."""

import argparse
import functools
import os
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import nullcontext

from tests.deploys import trial
from tests.deploys.drawing import draw
from tests.deploys.release import open_release, prepare_process
from tests.deploys.shrinking import shrink
from tests.deploys.verdicts import Judge


def run_seeds(options, seeds):
    """Returns the failed seeds, and the judge's counts."""
    prepare_process()
    failed = []
    with nullcontext() if options.on == "checkout" else open_release() as on_release:
        judge = Judge(on_release) if options.on == "release" else Judge(trial.run, on_release, is_quick=options.quick)
        for seed in seeds:
            failures = {each.fault: each for each in reversed(judge.failures(draw(seed)))}
            for failure in failures.values():
                brief = f"{failure.fault}\t{'; '.join(failure.changes)}\t{failure.detail!r}"
                say(f"seed {seed} failed:\n{shrink(failure, judge) if len(failed) < options.shrink else brief}")
            failed += [seed] if failures else []
    judge.counts["CPU seconds"] = round(sum(os.times()[:4]))
    return failed, judge.counts


def say(text):
    print(text, flush=True)  # noqa: T201


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.deploys", description=__doc__)
    parser.add_argument("--seeds", default="0:20", metavar="FIRST:END", help="default: %(default)s")
    parser.add_argument("--processes", type=int, default=1, help="default: %(default)s")
    parser.add_argument(
        "--on",
        choices=("both", "checkout", "release"),
        default="both",
        help="judge only this checkout, or only the last release; by default, judge the checkout against it",
    )
    parser.add_argument(
        "--shrink", type=int, default=3, metavar="COUNT", help="failed seeds to shrink in each process; default: 3"
    )
    parser.add_argument("--quick", action="store_true", help="the release runs only what has not worked here")
    options = parser.parse_args()
    first, _, end = options.seeds.partition(":")
    if not (first.isdigit() and end.isdigit() and int(first) < int(end)) or options.processes < 1:
        parser.error("give at least one seed, as in --seeds 0:500, and at least one process")

    seeds = range(int(first), int(end))
    shares = [seeds[start :: options.processes] for start in range(options.processes)]
    with ProcessPoolExecutor(options.processes) if options.processes > 1 else nullcontext() as pool:
        results = list((pool.map if pool else map)(functools.partial(run_seeds, options), shares))
    failed = sorted(seed for some, _ in results for seed in some)
    for what, count in sorted(sum((counts for _, counts in results), Counter()).items()):
        say(f"{count:8}  {what}")
    say(f"{len(seeds) - len(failed)} of {len(seeds)} seeds passed" + (f"; failed: {failed}" if failed else ""))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
