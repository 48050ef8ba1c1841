"""The first violation of an invariant: it is recorded, and it fails the run.

A check must not raise an exception.  Checks run inside calls of the nodes, and nodes handle many exceptions, for
example by ending a connection or by restarting a task.  So the first violation is recorded, a callback cancels the run,
and the error is raised later, where no node can catch it.

House rule: an exception inside a check is a violation, too.
"""

from collections.abc import Callable

import attrs

from trio_raft._errors import error_text
from trio_raft.testing._world.errors import InvariantViolation
from trio_raft.testing._world.trace import Trace

TEST_ALONE = "trio_raft.testing.check_machine tests the state machine alone, and says more."
"""Advice for a state machine that is not deterministic."""

ALL_RUN = (
    "Only the leader runs a database's commands, but every member runs switch_version, the collations, and the SQL "
    "functions that are declared deterministic. These must do the same everywhere."
)


def likely_nondeterminism(*, records_effects: bool) -> str:
    """The probable reason why members have different states after the same entries."""
    return ALL_RUN if records_effects else "Probably apply() is not deterministic: it uses random numbers or a clock."


@attrs.frozen
class Violation:
    """One violated invariant."""

    rule: str
    """Name of the invariant with the ids of its rules, for example ``Election Safety (E1, E2)``."""
    time: float
    """When the violation was found, in virtual seconds."""
    node_id: str
    """The server on which the violation was found; empty if no single server is concerned."""
    expected: str
    seen: str
    conclusive: bool = True
    """Whether the violation says something about the cluster; False if the check itself raised an exception."""
    advice: str = ""
    """The probable mistake in the user's code."""

    def __str__(self) -> str:
        where = f" on {self.node_id}" if self.node_id else ""
        return (
            f"invariant violated at {self.time:.6f} s{where}: {self.rule}\n"
            f"  expected: {self.expected}\n"
            f"  seen:     {self.seen}" + (f"\n{self.advice}" if self.advice else "")
        )


class ViolationRecorder:
    """Holds the first violation of a run, if there is one."""

    def __init__(self, seed: int | str, trace: Trace, *, now: Callable[[], float]) -> None:
        self._seed = seed
        self._trace = trace
        self._now = now
        self.violation: Violation | None = None
        """The first violation.  Later ones are ignored, because they may be consequences of it."""
        self.on_violation: Callable[[], None] = _nothing
        """Called when the first violation is found, to cancel the run."""

    def fail(
        self, rule: str, node_id: str, *, expected: str, seen: str, conclusive: bool = True, advice: str = ""
    ) -> None:
        """Record a violation.  Only the first call has an effect.  Returns normally."""
        if self.violation is None:
            self.violation = Violation(rule, self._now(), node_id, expected, seen, conclusive, advice)
            self._trace.note(node_id or "sim", str(self.violation))
            self.on_violation()

    def guard(self, node_id: str, check: Callable[[], None]) -> None:
        """Run a check, unless there is a violation already.  An exception in the check is a violation."""
        if self.violation is None:
            try:
                check()
            except Exception as error:
                self.fail(
                    "Every check of an invariant can be completed",
                    node_id,
                    expected="a check that returns",
                    seen=f"{error_text(error)}, at {_place(error)}",
                    conclusive=False,
                )

    def raise_if_violated(self) -> None:
        """Raise InvariantViolation, with the seed, if there is a violation."""
        if self.violation is not None:
            failure = InvariantViolation(self._seed, str(self.violation), check=self.violation.rule)
            failure.conclusive = self.violation.conclusive
            raise failure


def _place(error: BaseException) -> str:
    """The file and line that raised the error."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return "an unknown place" if trace is None else f"{trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}"


def _nothing() -> None:
    """Do nothing: the default for ``ViolationRecorder.on_violation`` until a simulation sets its own callback."""
