"""Prints the differences of programs of the corpus, the listed ones too."""

import argparse
import logging
import sys

from tests.corpus.comparisons import compare, comparisons_of, known_differences, on_a_node
from tests.corpus.program import NAMES, load


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.corpus", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a file in programs/, without .py (default: all)")
    parser.add_argument("--show", action="store_true", help="also print what it observes on a node, and the log")
    options = parser.parse_args()
    logging.basicConfig(level=logging.WARNING if options.show else logging.CRITICAL)
    for name in options.names or NAMES:
        program = load(name)
        if options.show:
            print(*on_a_node(program), sep="\n")
        found = {comparison: compare(program, comparison) for comparison in comparisons_of(program)}
        for comparison, difference in found.items():
            if difference:
                print(f"{name}, {comparison}: {difference}")
        if not any(found.values()):
            print(f"{name}: no difference")


if __name__ == "__main__":
    sys.exit(main())
