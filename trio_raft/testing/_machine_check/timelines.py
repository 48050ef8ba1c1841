"""The logs that ``check_machine`` makes of the commands.  A class whose ``state_version`` is above 1 gets several:

    log                                                it stands for
    the switch, then all commands                      a new cluster
    half of the commands, the switch, the others       an upgrade
    all commands, then the switch                      an upgrade, with everything to migrate

The *switch* is the entry at which the new version takes effect.  A machine without ``switch_version`` does not see it.
Such a machine gets all commands in its version, and all in version 1.

A ``ReplicatedSQLite`` has no tables in version 1.  So its upgrades begin with a switch to the version before its last
migration.  There it gets only the commands that a new cluster accepts: the migration may add what refuses the others.

If that migration only adds, a node runs it before the class's first command or expiry (D4).  Then the commands that
work without it stand in for the earlier release: they give it rows, and they must still work on the new tables.

House rule: a command that raises an exception in version 1 is left out there, because it may be new in a later one.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import attrs

from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._errors import MethodFailed
from trio_raft._server.machine.host import host_of
from trio_raft._sqlite.machine import ReplicatedSQLite
from trio_raft.testing._checks.equality import AnyMachine
from trio_raft.testing._checks.restoring import defines_switch


class Step(NamedTuple):
    """One entry of a checked log: a command, or a switch of the state version."""

    number: int
    """The command's number, counted from 1.  For a version switch, the number of the command before it, or 0."""
    data: bytes | None
    """The encoded command; None for a version switch."""

    @property
    def method(self) -> str:
        return "switch_version()" if self.data is None else "apply()"


class LoggedEffects(NamedTuple):
    """What a database's leader logs for a command or an expiry that has written, or for a switch."""

    at: int
    """The log index."""
    time: float
    version: int
    name: str
    data: bytes | None
    """The SQL with its values; None for a switch, which each member runs."""


@attrs.frozen
class Timeline:
    """A log of commands and version switches that ``check_machine`` applies.  Its first step has index 1."""

    steps: Sequence[Step] = ()
    version: int = FIRST_VERSION
    switch_index: int = 0
    """The log index from which ``version`` is in force."""
    earlier_version: int = FIRST_VERSION
    """The state version before ``switch_index``.  Unless it is the first version, the first step switches to it."""
    only_adds: bool = False
    """Whether the switch is a database's migration that only adds.  Then nothing expires before it."""
    why_waits: str = ""
    """Why a database's migration at ``switch_index`` waits for all members."""
    must_work: Step | None = None
    """A command after that addition, which would have worked in its place."""
    records: list[list[LoggedEffects]] = attrs.Factory(list[list[LoggedEffects]])
    """For a database, the records of each step that the check's leader has run so far."""

    def version_at(self, index: int) -> int:
        if index >= self.switch_index:
            return self.version
        return self.earlier_version if index else FIRST_VERSION


class Trial(NamedTuple):
    """The result of applying a log to a new machine: the steps that were rejected, and the first that failed."""

    refused: list[Step]
    failing: Step | None
    """The first step that raised an exception other than a rejection, or None.  No later step was applied."""
    broken: Sequence[Step] = ()
    """Those of ``refused`` that seem to have a bug (``is_bug``)."""
    why_waits: str = ""
    """If the log ends before a database's last migration: why that waits for all members; empty if it only adds."""


def is_bug(outcome: object) -> bool:
    """Has a command failed, and neither by choice nor at a constraint?"""
    return isinstance(outcome, MethodFailed) and outcome.exception != "IntegrityError"


TryOut = Callable[[Timeline], Trial]


def timelines(machine: AnyMachine, encoded: Sequence[bytes], try_out: TryOut) -> list[Timeline]:
    """Build the logs with which to check ``machine``: first a new cluster's, then those with an earlier version.

    Raises ConfigurationError for a wrong ``state_version``.
    """
    steps = [Step(number, data) for number, data in enumerate(encoded, start=1)]
    version = host_of(machine).code().announced
    if version == FIRST_VERSION:
        return [Timeline(steps)]
    if isinstance(machine, ReplicatedSQLite):
        return _timelines_of_database(steps, version, try_out)
    old = list(steps)
    while failing := try_out(Timeline(old)).failing:
        old.remove(failing)
    if not defines_switch(machine):
        return [Timeline(steps, version), Timeline(old)]
    found: list[Timeline] = []
    for last in sorted({0, len(steps) // 2, len(steps)}):
        before = [step for step in old if step.number <= last]
        if before or not last:
            found.append(Timeline([*before, Step(last, None), *steps[last:]], version, len(before) + 1))
    return found


def _timelines_of_database(steps: list[Step], version: int, try_out: TryOut) -> list[Timeline]:
    first_switch = Step(0, None)
    new_cluster = Timeline([first_switch, *steps], version, 1)
    earlier = version - 1
    if earlier == FIRST_VERSION:
        return [new_cluster]
    in_new_cluster = try_out(new_cluster)
    why_waits = try_out(Timeline([first_switch], version, 2, earlier, only_adds=True)).why_waits

    def upgrade(before: Sequence[Step], after: Sequence[Step] = ()) -> Timeline:
        log = [*before, *after]
        return Timeline(log, version, len(before) + 1, earlier, only_adds=not why_waits, why_waits=why_waits)

    refused = [*in_new_cluster.refused, in_new_cluster.failing]
    old = [first_switch, *(step for step in steps if step not in refused)]
    while left_out := _left_out(try_out(upgrade(old)), only_adds=not why_waits):
        if first_switch in left_out:  # Perhaps no cluster has ever had the earlier version.
            return [new_cluster]
        old = [step for step in old if step not in left_out]

    def up_to(number: int) -> list[Step]:
        return [step for step in old if step.number <= number]

    places = sorted({len(steps) // 2, len(steps)} - {0})
    found = [new_cluster, *(upgrade(up_to(last), [Step(last, None), *steps[last:]]) for last in places)]
    for step in () if why_waits else in_new_cluster.broken:
        before = up_to(step.number)
        if not _left_out(try_out(upgrade([*before, step])), only_adds=True):
            found.append(attrs.evolve(upgrade(before, [Step(step.number - 1, None), step]), must_work=step))
    return found


def _left_out(trial: Trial, *, only_adds: bool) -> list[Step]:
    """The steps that the old tables do not get.  Before a migration that waits, a rejection may be a finding."""
    return [*filter(None, [trial.failing]), *(trial.refused if only_adds else ())]
