"""The one list of exceptions to the rules.  Each is rare, would need a mechanism of its own, and is in the reference.

No exception excuses a deploy that works on the last release.
"""

from collections.abc import Callable
from typing import NamedTuple

from tests.deploys.trial import Fault


class Known(NamedTuple):
    name: str
    faults: tuple[Fault, ...]
    applies: Callable
    """Gets the deploy and the fault's detail."""
    reference: str
    """Words of its sentence in ``docs/class-guarantees.md``."""


def edits_records(deploy, _):
    return "'edit'" in repr(deploy.rolling_steps)


EXCEPTIONS = [
    Known("the source of a new computed field changes", (Fault.COMPUTED_DIFFERS,), edits_records, "constructor"),
]


def exception_for(deploy, fault, detail):
    return next((each for each in EXCEPTIONS if fault in each.faults and each.applies(deploy, detail)), None)
