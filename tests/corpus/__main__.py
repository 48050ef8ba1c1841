"""Prints how programs of the corpus differ, whether differences.toml lists that or not."""

import argparse
import logging
from contextlib import nullcontext

from tests.corpus import on_nodes, way_back
from tests.corpus.comparisons import RUNS, compare
from tests.corpus.program import NAMES, load, module_of
from tests.corpus.releases import RELEASES, NotInRelease, Release


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.corpus", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a file in programs/, without .py (default: all)")
    parser.add_argument("--releases", action="store_true", help="compare with the last releases too")
    parser.add_argument("--show", action="store_true", help="also print what it observes on a node, and the log")
    options = parser.parse_args()
    names = options.names or NAMES
    if unknown := set(names) - set(NAMES):
        parser.error(f"tests/corpus/programs/ has no {min(unknown)}.py")
    if options.show:
        logging.basicConfig()
    releases = {each: Release(each, map(module_of, names)) for each in RELEASES if options.releases}
    with way_back.open_comparison() if releases else nullcontext() as go_back:
        for name in names:
            if options.show:
                print(*on_nodes.undisturbed(load(name)), sep="\n")
            report(name, releases, go_back)


def report(name, releases, go_back):
    found = {comparison: compare(load(name), comparison) for comparison in RUNS}
    for comparison, release in releases.items():
        try:
            found[comparison] = release.compare(module_of(name))
        except NotInRelease as reason:
            print(f"{name}: {reason}")
    if way_back.RELEASE in found:
        found |= go_back(module_of(name))
    for comparison, differences in found.items():
        if differences:
            print(f"{name}, {comparison}: {[each.number for each in differences]} differ, first {differences[0]}")
    if not any(found.values()):
        print(f"{name}: no difference")


if __name__ == "__main__":
    main()
