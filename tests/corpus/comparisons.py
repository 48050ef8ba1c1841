"""Each comparison runs a program in two ways, and expects the same observations.

``differences.toml`` lists the known differences.  Any other is a failure, and so is a listed one that has gone.
"""

import functools
import itertools
import tomllib
from pathlib import Path

from tests.corpus import on_nodes, plain

on_a_node = functools.cache(on_nodes.undisturbed)
after_a_deploy = functools.cache(on_nodes.through_deploy)

COMPARISONS = {
    # name: (the expected observations, the actual ones)
    "plain": (plain.run, on_a_node),
    "close": (on_a_node, on_nodes.with_closes),
    "kill": (on_a_node, on_nodes.with_kills),
    "snapshot": (on_a_node, on_nodes.with_snapshots),
    "new member": (on_a_node, on_nodes.on_new_members),
    "deploy": (plain.run_next, after_a_deploy),
}

LIST = Path(__file__).with_name("differences.toml")


def comparisons_of(program):
    return [name for name in COMPARISONS if name != "deploy" or hasattr(program, "NEXT")]


def compare(program, comparison):
    """The first difference, or an empty text."""
    expected, actual = COMPARISONS[comparison]
    return first_difference(expected(program), actual(program))


def first_difference(expected, actual):
    for number, (wanted, found) in enumerate(itertools.zip_longest(expected, actual, fillvalue="nothing"), 1):
        if wanted != found:
            return f"observation {number}\n  expected: {wanted}\n  actual:   {found}"
    return ""


@functools.cache
def known_differences():
    """The reason for each (program, comparison)."""
    listed = tomllib.loads(LIST.read_text())
    return {
        (entry["program"], comparison): entry["reason"]
        for entry in (*listed.get("fault", ()), *listed.get("meant", ()))
        for comparison in entry["comparisons"]
    }
