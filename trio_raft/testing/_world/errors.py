"""The errors of a simulation.  Each message names the seed that repeats the run.

A run in which a check failed must never pass.  So a failure is recorded, and the run is cancelled.  At the end of its
block ``running_cluster`` raises the recorded failure, whatever the block did meanwhile.
"""

from types import TracebackType
from typing import Any

from trio_raft._errors import (
    RaftError,
    RaftInternalError,
    ReplayDiffers,
    StateMachineError,
    error_text,
    leaves,
    reduce_error,
)

NO_NODE_FAILS = "No node fails without a reason"
"""Name of the check that fails if a node fails for no injected reason."""

IF_INTENDED = "To test that such a mistake is contained, call cluster.expect_divergence()."
"""The advice that is added to a failure message if the members of a machine with ``guards_state`` diverge."""

LIBRARIES = frozenset({"trio_raft", "trio", "pytest_trio", "outcome", "contextlib"})
"""The packages whose frames ``without_libraries`` removes from a traceback."""


class SimulationFailed(AssertionError):
    """A check failed.  ``seed`` repeats the run."""

    def __init__(self, seed: int | str, problem: str, *, check: str = "") -> None:
        super().__init__(f"seed {seed}: {problem}")
        self.seed = seed
        self.problem = problem
        self.check = check or type(self).__name__
        """Name of the failed check, the same in every run, with the ids of the rules in parentheses."""
        self.conclusive = True
        """False if the check could not be completed, so that the failure says nothing about the cluster."""

    def __reduce_ex__(self, _protocol: object, /) -> str | tuple[Any, ...]:
        return reduce_error(self)


class InvariantViolation(SimulationFailed):
    """The cluster violated an invariant: a safety property of Raft, or an invariant that you added."""


class NodeFailed(SimulationFailed):
    """A node stopped with an error, or did not start, and no injected fault explains it.

    ``error`` is the node's error.  If the state machine raised it, ``index`` is the index of the entry, and
    ``__cause__`` the exception of the state machine.
    """

    def __init__(self, seed: int | str, node_id: str, error: BaseException) -> None:
        self.node_id = node_id
        self.error = error
        self.index: int | None = None
        if isinstance(error, ReplayDiffers):
            self.index = error.index
            problem = f"{node_id} refuses to start: {error} {IF_INTENDED}"
        elif isinstance(error, StateMachineError):
            self.index = error.index
            raised = _raised_by_machine(error)
            problem = (
                f"the state machine of {node_id} raised on entry {error.index} of term {error.term}: "
                f"{type(raised).__name__}: {raised}"
            )
        else:
            problem = f"{node_id} failed, and no injected fault explains it: {error_text(error)}"
        super().__init__(seed, problem, check=f"{NO_NODE_FAILS}: {_name(error)}")
        # Show only the first exception: the groups and tasks that it passed through say nothing more.
        self.__cause__ = _first_cause(error)
        if isinstance(error, StateMachineError):
            self.__cause__ = raised = _raised_by_machine(error)
            raised.__traceback__ = without_libraries(raised.__traceback__)
        # A mistake in a mutant's patch or in the user's code says nothing about a rule.
        causes = [error, *leaves(error.__cause__ or error)]
        self.conclusive = not any(isinstance(cause, TypeError | AttributeError | NameError) for cause in causes)


class TooSlow(SimulationFailed):
    """A wait in the simulation timed out.  The message says what it waited for, and the state of the cluster."""


class Unanswered(RaftError):
    """A client got no answer in time.

    If ``sent`` is True, a node accepted the command, and the outcome is unknown.  Otherwise it has not taken effect.
    """

    def __init__(self, client: str, what: str, *, seconds: float, sent: bool, last_answer: str) -> None:
        outcome = "the outcome is unknown" if sent else "no node accepted it, so it had no effect"
        super().__init__(f"{client}: no answer to {what} within {seconds:g} s: {outcome}. Last answer: {last_answer}")
        self.client = client
        self.sent = sent


def without_libraries(trace: TracebackType | None) -> TracebackType | None:
    """The traceback without the lines of the libraries that run a test: only the user's own code."""
    own: list[TracebackType] = []
    while trace is not None:  # No recursion: the traceback may be that of a RecursionError.
        if trace.tb_frame.f_globals.get("__name__", "").partition(".")[0] not in LIBRARIES:
            own.append(trace)
        trace = trace.tb_next
    for each in reversed(own):
        trace = TracebackType(trace, each.tb_frame, each.tb_lasti, each.tb_lineno)
    return trace


def _raised_by_machine(error: StateMachineError) -> BaseException:
    """The exception that the user's code raised; the node wrapped it in another error and an exception group."""
    for leaf in leaves(error.__cause__ or error):
        if isinstance(leaf, StateMachineError) and leaf.__cause__ is not None:
            return leaf.__cause__
    return error.__cause__ or error


def _first_cause(error: BaseException) -> BaseException:
    """The exception that ended the node, without the groups around it."""
    return next(iter(leaves(error.__cause__ or error)))


def _name(error: BaseException) -> str:
    """The type of the error.  For an internal error: the type of its first cause, and the function that raised it."""
    if not isinstance(error, RaftInternalError):
        return type(error).__name__
    cause = _first_cause(error)
    trace = cause.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    place = "" if trace is None else f" in {trace.tb_frame.f_code.co_qualname}"
    return f"{type(cause).__name__}{place}"
