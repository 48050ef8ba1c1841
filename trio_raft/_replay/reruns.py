"""A database's entry has the effects of its method, so a node applies it without the method.  A replay runs it, too.

That *rerun* comes just before the entry is applied, in a dry run as on the leader.  It is always rolled back.
"""

from collections.abc import Iterator
from itertools import zip_longest
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import trio

from trio_raft._calls.method_results import for_caller
from trio_raft._errors import one_line
from trio_raft._runtime.real_time import real_seconds
from trio_raft._server.machine.host import MachineHost
from trio_raft._sqlite.connections.record import Row
from trio_raft._sqlite.effects import Effects
from trio_raft.abc import Committed

if TYPE_CHECKING:
    from trio_raft._sqlite.evaluator import DatabaseEvaluator

_MAX_CHARS = 300


class Rerun(NamedTuple):
    """How a method has ended in a replay.  The fields are as in ``ReplayStep``."""

    result: Any
    error: Exception | None
    seconds: float
    difference: str


class _Write(NamedTuple):
    """One run of a statement."""

    sql: str
    row: Row
    answers: bytes

    def __str__(self) -> str:
        row = f" with {one_line(repr(self.row), longest=_MAX_CHARS)}" if self.row else ""
        return f"`{one_line(self.sql, longest=_MAX_CHARS)}`{row}"


@trio.lowlevel.disable_ki_protection  # In a Trio task, Ctrl-C would wait for a checkpoint that never comes.
def rerun(host: MachineHost, entry: Committed[Any], logged: bytes) -> Rerun:
    """Run the encoded command of ``entry``, or ``expire`` if it has none, and compare it with the logged effects."""
    evaluator = cast("DatabaseEvaluator", host.evaluator)
    began = real_seconds()
    error: Exception | None = None
    with evaluator.batch():
        if entry.command is None:
            effects = evaluator.runner.expiry(entry)
        else:
            effects, error = evaluator.runner.command(entry)
    seconds = real_seconds() - began
    result = None
    if entry.command is not None and error is None:
        result = for_caller(evaluator.runner.outcomes.decode(effects.outcome))
    return Rerun(result, error, seconds, _difference(Effects.decode(logged), effects))


def _difference(logged: Effects, here: Effects) -> str:
    for theirs, ours in zip_longest(_writes(logged), _writes(here)):
        if theirs is None or ours is None or repr(theirs[:2]) != repr(ours[:2]):  # A NaN is not equal to itself.
            return f"the log has {theirs or 'no further write'}, but the replay has {ours or 'no further write'}"
        if theirs.answers != ours.answers:
            return f"the program's SQL functions have given other results in {ours}"
    return ""


def _writes(effects: Effects) -> Iterator[_Write]:
    for step in effects.steps():
        sql = " ".join(step.sql.split())
        for number, row in enumerate(step.rows, 1):
            yield _Write(sql, row, step.answers if number == len(step.rows) else b"")
