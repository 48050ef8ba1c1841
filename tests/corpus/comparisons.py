"""Each comparison runs a program in two ways, and expects the same observations.

``differences.toml`` lists the known differences.  Any other is a failure, and so is a listed one that has gone.
"""

import functools
import itertools
import tomllib
from pathlib import Path
from typing import NamedTuple

from tests.corpus import on_nodes, plain

RUNS = {
    # The comparison: (the run that is expected, the run that is tested).  See also ``releases.py``, ``way_back.py``.
    "plain": (plain.run, on_nodes.undisturbed),
    "close": (on_nodes.undisturbed, on_nodes.with_closes),
    "kill": (on_nodes.undisturbed, on_nodes.with_kills),
    "snapshot": (on_nodes.undisturbed, on_nodes.with_a_snapshot),
    "new member": (on_nodes.undisturbed, on_nodes.on_new_members),
    "deploy": (plain.run_next, on_nodes.through_a_rolling_deploy),
}

LIST = Path(__file__).with_name("differences.toml")


class Difference(NamedTuple):
    number: int
    """Of the observation, from 1."""
    expected: str
    actual: str

    def __str__(self):
        return f"observation {self.number}\n  expected: {self.expected}\n  actual:   {self.actual}"


def compare(program, comparison):
    if comparison == "deploy" and not hasattr(program, "NEXT"):
        return []
    expected, actual = RUNS[comparison]
    return differences_between(expected(program), actual(program))


def differences_between(expected, actual):
    pairs = itertools.zip_longest(expected, actual, fillvalue="nothing")
    return [Difference(number, wanted, found) for number, (wanted, found) in enumerate(pairs, 1) if wanted != found]


@functools.cache
def read_list():
    """The entries of both kinds, each with its ``kind``."""
    kinds = tomllib.loads(LIST.read_text())
    return [entry | {"kind": kind} for kind, entries in kinds.items() for entry in entries]


def complaint(name, comparison, differences, entries):
    """Why these differences fail the gate, or an empty text.

    A fault excuses all differences of its comparisons.  Any other entry excuses only its own observations.
    """
    listed = [entry for entry in entries if entry["program"] == name and comparison in entry["comparisons"]]
    meant = {number for entry in listed for number in entry.get("observations", ())}
    has_fault = any(entry["kind"] == "fault" for entry in listed)
    others = [difference for difference in differences if difference.number not in meant]
    if others and not has_fault:
        return f"{name}, {comparison}: {LIST.name} does not list {others[0]}"
    if (has_fault and not others) or not meant <= {difference.number for difference in differences}:
        return f"{name}, {comparison}: a listed difference has gone. Take it out of {LIST.name}"
    return ""
