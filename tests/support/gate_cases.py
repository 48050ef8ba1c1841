"""Which tests the gate runs.  ``make soak`` runs all.

The gate leaves out the tests with the marker ``soak`` or ``alone``.  Of a test with the marker ``gate_cases``, it has
enough cases for each value of each parameter to occur, or with ``gate_cases(n)`` the ``n`` cases that have most values.
Only the cases decide which these are, so every run has the same.  A file or test that the command line names keeps all
its cases, so that whoever adds one sees it run.
"""

import zlib
from collections import defaultdict


def in_gate(items):
    items = [item for item in items if not (item.get_closest_marker("soak") or item.get_closest_marker("alone"))]
    cases_of = defaultdict(list)
    for item in items:
        if item.get_closest_marker("gate_cases") and not item.session.isinitpath(item.path):
            cases_of[item.parent, item.originalname].append(item)
    left_out = set()
    for cases in cases_of.values():
        left_out |= set(cases) - set(most_varied(cases, *cases[0].get_closest_marker("gate_cases").args))
    return [item for item in items if item not in left_out]


def most_varied(cases, count=None):
    # Among equals a checksum decides, because a table's neighbouring rows are alike.
    shuffled = sorted(cases, key=lambda case: zlib.crc32(case.name.encode()))
    new_values = {case: values_of(case) for case in shuffled}
    for _ in cases[:count]:
        best = max(new_values, key=lambda case: len(new_values[case]))
        covered = new_values.pop(best)
        if not covered and count is None:
            return
        for values in new_values.values():
            values.difference_update(covered)
        yield best


def values_of(case):
    """By identity, because some values are too large to compare.  The cases of a product share their values."""
    parameters = case.callspec.params if hasattr(case, "callspec") else {}
    return {(name, id(value)) for name, value in parameters.items()}
