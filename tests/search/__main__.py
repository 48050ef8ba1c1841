"""Search within larger bounds than the tests do.  Exits with status 1, and a shortest trace, if a property fails."""

import argparse
import sys
import time

from tests.search.search import LONG, Counterexample, search
from tests.search.steps import Bounds
from tests.search.trust import search as trust


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.search", description=__doc__)
    parser.add_argument("bounds", nargs="*", help=f"your own, as NAME=NUMBER; the names: {', '.join(Bounds._fields)}")
    words = parser.parse_args(arguments).bounds
    try:
        own = words and [Bounds(**{name: int(number) for name, number in (word.split("=") for word in words)})]
    except (TypeError, ValueError) as error:
        parser.error(f"these are no bounds, as voters=3 learners=1 terms=2 entries=2 changes=1 would be: {error}")
    if any(bounds.voters < 1 or min(bounds) < 0 for bounds in own):
        parser.error("a cluster needs a voter, and no bound may be negative")
    for bounds in own or (*trust.LONG, *LONG.values()):
        print(*(f"{name}={number}" for name, number in bounds._asdict().items()), end=": ", flush=True)
        began = time.process_time()
        try:
            clusters = search(bounds) if isinstance(bounds, Bounds) else len(trust.search(bounds))
        except (Counterexample, trust.Counterexample) as counterexample:
            print(f"FAILS: {counterexample}")
            return 1
        print(f"all properties hold in {clusters:,} states, {time.process_time() - began:.0f} s of CPU time")
    return 0


if __name__ == "__main__":
    sys.exit(main())
