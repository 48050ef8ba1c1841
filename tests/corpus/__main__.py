"""Prints how programs of the corpus differ, whether differences.toml lists that or not."""

import argparse
import logging
from contextlib import nullcontext

from tests.corpus import on_nodes, way_back
from tests.corpus.comparisons import RUNS, compare
from tests.corpus.program import NAMES, load, module_of
from tests.corpus.releases import NotInRelease, Release
from tests.support.releases import LAST_NUMBER


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.corpus", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a file in programs/, without .py (default: all)")
    parser.add_argument("--releases", action="store_true", help="compare with the last release too")
    parser.add_argument("--show", action="store_true", help="also print what it observes on a node, and the log")
    options = parser.parse_args()
    names = options.names or NAMES
    if unknown := set(names) - set(NAMES):
        parser.error(f"tests/corpus/programs/ has no {min(unknown)}.py")
    if options.show:
        logging.basicConfig()
    release = Release(map(module_of, names)) if options.releases else None
    with way_back.open_comparison() if release else nullcontext() as go_back:
        for name in names:
            if options.show:
                print(*on_nodes.undisturbed(load(name)), sep="\n")
            report(name, release, go_back)


def report(name, release, go_back):
    found = {comparison: compare(load(name), comparison) for comparison in RUNS}
    if release:
        try:
            found[LAST_NUMBER] = release.compare(module_of(name))
        except NotInRelease as reason:
            print(f"{name}: {reason}")
        else:
            found |= go_back(module_of(name))
    for comparison, differences in found.items():
        if differences:
            print(f"{name}, {comparison}: {[each.number for each in differences]} differ, first {differences[0]}")
    if not any(found.values()):
        print(f"{name}: no difference")


if __name__ == "__main__":
    main()
