"""The logs that ``check_machine`` makes of the commands.  A class whose ``state_version`` is above 1 gets several:

    log                                                it stands for
    the switch, then all commands                      a new cluster
    half of the commands, the switch, the others       an upgrade
    all commands, then the switch                      an upgrade, with everything to migrate

A machine without ``switch_version`` does not see a switch.  It gets all commands in its version, and all in version 1.

House rule: a command that raises an exception in version 1 is left out there, because it may be new in a later one.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import attrs

from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._server.machine.versioning import code_of
from trio_raft.testing._checks.equality import AnyMachine
from trio_raft.testing._checks.state_comparison import defines_switch


class Step(NamedTuple):
    """One entry of a log."""

    number: int
    """That of its command, counted from 1.  For the switch, that of the command before it, or 0."""
    data: bytes | None
    """The encoded command; None for the switch."""

    @property
    def method(self) -> str:
        return "switch_version()" if self.data is None else "apply()"


@attrs.frozen
class Timeline:
    """A log, whose first step has index 1."""

    steps: Sequence[Step] = ()
    version: int = FIRST_VERSION
    switch_index: int = 0
    """``version`` is in force from this index on."""

    def version_at(self, index: int) -> int:
        return self.version if index >= self.switch_index else FIRST_VERSION


FirstFailure = Callable[[Sequence[Step]], Step | None]
"""Applies steps to a new machine in version 1, and returns the first one that raises an exception."""


def timelines(machine: AnyMachine, encoded: Sequence[bytes], first_failure: FirstFailure) -> list[Timeline]:
    """That of a new cluster comes first.  Raises ConfigurationError for a wrong ``state_version``."""
    steps = [Step(number, data) for number, data in enumerate(encoded, start=1)]
    version = code_of(machine).announced
    if version == FIRST_VERSION:
        return [Timeline(steps)]
    old = list(steps)
    while failing := first_failure(old):
        old.remove(failing)
    if not defines_switch(machine):
        return [Timeline(steps, version), Timeline(old)]
    found: list[Timeline] = []
    for last in sorted({0, len(steps) // 2, len(steps)}):
        before = [step for step in old if step.number <= last]
        if before or not last:
            found.append(Timeline([*before, Step(last, None), *steps[last:]], version, len(before) + 1))
    return found
