"""Describes *stops*: exceptions and hung calls that would stop a node or fail a hook, with their source lines."""

from collections.abc import Iterable
from types import FrameType

import attrs

from trio_raft._classes.failures import is_of_this_host
from trio_raft._classes.machine import Replicated
from trio_raft._errors import EffectsDiffer, MethodFailed, error_text, one_line
from trio_raft._guest import HasGuest
from trio_raft._sqlite.machine import ReplicatedSQLite
from trio_raft.testing._checks.violations import ALL_RUN
from trio_raft.testing._machine_check.timelines import Step, Timeline
from trio_raft.testing._world.source_lines import place_in, place_of

SHOWN = 300
"""The most characters of an exception's text that a report shows."""

APPLY = "apply()"
SWITCH = "switch_version()"
REPLAY = "the replay of its SQL"

STOPS_CLUSTER = (
    "Every member applies the same command, so the whole cluster would stop. Check a command before you change the "
    "state, and raise trio_raft.Rejected if it is wrong."
)
HOST_FAULT = (
    "A member takes this exception for a fault of its host, and stops. If the command causes it, the whole cluster "
    "would stop. Check the arguments first, or catch it and raise trio_raft.Rejected."
)
NO_EXCEPTION = (
    "Only an Exception can reject a command. SystemExit and its like end the node, so the whole cluster would stop. "
    "Catch it, and raise trio_raft.Rejected."
)
STOPS_LEADER = (
    "Only an Exception can reject a command. SystemExit and its like end the leader's node. Catch it, and raise "
    "trio_raft.Rejected."
)
HALTS_FOLLOWERS = f"The followers would halt. {ALL_RUN} Define all functions and collations in connection_opened."
EXPIRY_STOPS_CLUSTER = (
    "expire() and next_expiry() have no caller to reject, so the whole cluster would stop. They must accept every "
    "state that commands can make."
)
EXPIRY_FAILS = (
    "The cluster would go on, but what is due might never expire. expire() and next_expiry() must accept every state "
    "that commands can make."
)
SWITCH_STOPS_CLUSTER = (
    "Every member runs the same migration, so the whole cluster would stop. It must accept every state of the earlier "
    "version, also an empty one."
)
SWITCH_FAILS = "The deploy would fail. A migration must accept every state of the earlier version, also an empty one."
OVER_BUDGET = "The leader would spend the whole budget on such a command, and run no other command meanwhile."
HANGS = (
    "A member would apply no later entry, so the whole cluster would hang. Bound the work that an argument can cause. "
    "If the call is only slow, pass a larger command_timeout."
)


@attrs.define
class MachineCall:
    """Identifies a call of the state machine: the log entry being applied, and the method that runs."""

    timeline: Timeline
    index: int
    step: Step
    method: str = APPLY
    """The name of the method that is running, such as ``expire()``."""
    when: str = ""
    """For messages: when a hook ran relative to the command, such as `` before it``.  Empty for the command itself."""


@attrs.frozen
class Stop:
    """An exception or a hung call of the state machine that would stop a node or fail a hook."""

    call: MachineCall
    problem: str
    place: str
    """The source lines of the user's program at which the call failed or hung; empty if none is known."""
    advice: str
    error: BaseException | None = None


class Stopped(Exception):
    """Raised when a call would stop a node.  Ends the comparison of runs, which needs a working machine."""

    def __init__(self, stop: Stop) -> None:
        super().__init__(stop.problem)
        self.stop = stop


def stop_for_error(call: MachineCall, error: BaseException, machine: object) -> Stop:
    if isinstance(error, EffectsDiffer):
        return Stop(attrs.evolve(call), error.problem, "", HALTS_FOLLOWERS, error)
    problem = shown(error) if is_over_budget(error) else f"{call.method}{call.when} raised {shown(error)}"
    return Stop(attrs.evolve(call), problem, place_of(error), _advice(call, error, machine), error)


def stop_for_hang(call: MachineCall, frames: Iterable[tuple[FrameType, int]], seconds: float) -> Stop:
    problem = f"{call.method}{call.when} did not return within {seconds:g} s"
    return Stop(attrs.evolve(call), problem, place_in(frames), HANGS)


def shown(error: BaseException) -> str:
    """Format an exception as one short, printable line: its text may have any length and any characters."""
    return one_line(error_text(error), longest=SHOWN)


def is_over_budget(error: BaseException) -> bool:
    """Whether ``error`` rejects a command for exceeding a database's ``max_command_steps``.

    An interrupt by the program's own handler does not count.
    """
    cause = error.__cause__ if isinstance(error, MethodFailed) else None
    return getattr(cause, "sqlite_errorname", "") == "SQLITE_INTERRUPT" and "max_command_steps" in str(cause)


def _advice(call: MachineCall, error: BaseException, machine: object) -> str:
    is_class = isinstance(machine.own if isinstance(machine, HasGuest) else machine, Replicated)
    if call.method == SWITCH:
        return SWITCH_FAILS if is_class else SWITCH_STOPS_CLUSTER
    if call.method == REPLAY:
        return HALTS_FOLLOWERS
    if call.method != APPLY:
        goes_on = is_class and isinstance(error, Exception) and not is_of_this_host(error)
        return EXPIRY_FAILS if goes_on else EXPIRY_STOPS_CLUSTER
    if not isinstance(error, Exception):
        return STOPS_LEADER if isinstance(machine, ReplicatedSQLite) else NO_EXCEPTION
    if is_over_budget(error):
        return OVER_BUDGET
    return HOST_FAULT if isinstance(machine, Replicated) else STOPS_CLUSTER
