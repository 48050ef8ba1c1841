"""``check_machine``: tests a state machine without a cluster, and names the first command that goes wrong.

A state machine must give the same results on every member, whatever happens to the member.  So the same commands are
applied in several ways, and all results and states must be equal:

* with other clocks, other random numbers, and another order of the sets in its state;
* after a snapshot and a restore before each command, also into a machine that was used before;
* in other processes with other hash seeds (``other_processes``).

In addition, each snapshot is read after further commands were applied, as a node's thread does; a new machine must
start empty; and a result must not change after it was returned.

House rule: a machine that is correct passes.  So every difference that can be harmless is ignored, and each message
names the mistake that probably causes the difference.
"""

import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, TypeVar

import attrs

from trio_raft._command_codec import CommandCodec
from trio_raft._entry import LogIndex, Term
from trio_raft._errors import Rejected, error_text
from trio_raft._machine_types import command_type
from trio_raft._server.apply import defines_snapshots
from trio_raft.abc import Committed, StateMachine
from trio_raft.testing._checks.history import shortened
from trio_raft.testing._checks.other_processes import Job, NotRepeatable, Report, is_repeating, repeat
from trio_raft.testing._checks.state_comparison import (
    DEFINE_EQUALITY,
    AnyMachine,
    MakeMachine,
    defines_equality,
    expire,
    machine_parts,
    restore_state,
    same_state,
    state_difference,
)
from trio_raft.testing._checks.value_comparison import Parts, compare, parts, reorder_sets
from trio_raft.testing._world.errors import without_libraries
from trio_raft.testing._world.surroundings import Surroundings, replaced_clocks

CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")

LATER_COMMANDS = 8
"""How many commands are applied between capturing a snapshot and reading it; a second one is read after one command."""

ROOM = (10, 100, 1000)
"""For ``reorder_sets``, in turn: each gives another order."""

FIRST_TIME = 1_800_000_000.0
"""The log time of the first command.  Each further one comes a second later."""

SHOWN = 300
"""Longer texts of exceptions are cut."""

LAZY = (
    "Probably snapshot() reads the live state lazily: it returns a generator, or shares lists, dicts or objects that "
    "apply() changes. Copy them, or build all pieces, before you return: a thread reads the pieces later."
)
FORGOTTEN = "Probably snapshot() leaves this out, or rounds or converts it, or restore() does not set it."
CHANGING = "Members take snapshots at different times, so snapshot() must not change anything."
HIDDEN = (
    "Probably apply() uses something that snapshot() leaves out, or the order of a set or a dict, which a restore may "
    "change. JSON turns the keys of dicts into strings, and tuples into lists."
)
SHARED = (
    "Probably all machines share a list, dict or set: a default argument, or an attribute of the class. Make a new one "
    "in __init__."
)
OTHER_PIECES = "restore() gets the same bytes in other pieces. Join them first: b''.join(state)."
OLDER_STATE = "A member that is behind restores a snapshot into the state that it has. Replace all of it."
LIVE_RESULT = "Probably apply() returns a part of the live state. Return a copy: callers look at it later."
STOPS_CLUSTER = (
    "Every member applies the same command, so the whole cluster would stop. Check a command before you change the "
    "state, and raise trio_raft.Rejected if it is wrong."
)
PROCESS = (
    "Probably apply() uses the order of a set, or hash(), which differ between processes. Use sorted(...), or a dict "
    "in place of the set; and hashlib in place of hash()."
)
CLOCK = "Probably the machine uses a clock. Use entry.time, which is the same on every server."
RANDOM = "Probably the machine uses random numbers. Draw them before you propose, and put them into the command."
SET_ORDER = "Probably apply() uses the order of a set. Use sorted(...), or a dict in place of the set."
IDENTITY = (
    "Probably the machine uses id(), the hash of an object, uuid4(), os.urandom() or the exact time. Put such a value "
    "into the command."
)
UNKNOWN_CAUSE = "apply() may use nothing but the state and the command."


class MachineCheckFailed(AssertionError):
    """``check_machine`` found a mistake in a state machine."""

    def __init__(self, problem: str, *, number: int, command: object) -> None:
        super().__init__(problem)
        self.number = number
        """The first command that goes wrong, counted from 1."""
        self.command = command


def check_machine(
    machine: Callable[[], StateMachine[CommandT, ResultT]],
    commands: Iterable[CommandT],
) -> None:
    """Test a state machine without a cluster: apply these commands in several ways, and compare results and states.

    ``machine`` is the class, or a function without arguments that makes an empty machine.  Define it at the top level
    of a module: other processes import it.  If they cannot, a warning says why, and hash seeds are not checked.  A few
    dozen commands that use every feature of the machine are best.

    States are compared by the machine's ``__eq__`` if its class defines one, otherwise by all attributes.

    Raises MachineCheckFailed, whose message names the first command with a wrong result or state, and the probable
    mistake; TypeError and ValueError if a command cannot be encoded, or if there is none; ConfigurationError if the
    class cannot be used by a node.  This function has no checkpoint, and blocks the event loop while it runs.
    """
    __tracebackhide__ = True  # for pytest
    name = type(machine).__name__
    if isinstance(machine, StateMachine):
        raise TypeError(f"pass the class {name}, not an instance: the check needs several machines")
    if is_repeating(machine):
        return
    try:
        check = _Check(machine, list(commands))
    except Exception as error:
        raise error.with_traceback(without_libraries(error.__traceback__))  # noqa: B904  # It is the same exception.
    try:
        with replaced_clocks():
            check.compare_runs()
        check.compare_processes()
    except NotRepeatable as problem:
        warnings.warn(f"check_machine did not check other hash seeds: {problem}", stacklevel=2)
    except MachineCheckFailed as failure:
        # Show the user's own lines only, so that the report fits on a screen.
        cause = failure.__cause__
        if cause is not None:
            cause.__traceback__ = without_libraries(cause.__traceback__)
        raise failure.with_traceback(None) from cause


@attrs.frozen
class _Outcome:
    """What ``apply`` did with one command."""

    value: Any
    """The result or the exception."""
    parts: Parts
    """Its description, made before anything else happened."""

    @property
    def failed(self) -> bool:
        return isinstance(self.value, Exception) and "raised" in self.parts


class _Replica:
    """A state machine in its surroundings."""

    def __init__(self, make_machine: MakeMachine, decode: Callable[[bytes], Any], here: Surroundings) -> None:
        self._decode = decode
        self.here = here
        with here.entered():
            self.machine = make_machine()

    def apply(self, number: int, data: bytes) -> _Outcome:
        """Apply a command, as a node does."""
        with self.here.entered():
            try:
                time = FIRST_TIME + number
                expire(self.machine, time)
                result = self.machine.apply(Committed(LogIndex(number), Term(1), self._decode(data), time))
                expire(self.machine, time)
            except Rejected as rejection:
                return _Outcome(rejection, {"refused": str(rejection)})
            except Exception as error:
                return _Outcome(error, {"raised": error_text(error)[:SHOWN]})
            return _Outcome(result, parts(result, "result"))

    def read_snapshot(self, pieces: Iterable[bytes] | None = None) -> list[bytes]:
        """All pieces of a snapshot that was captured earlier, or of one that is captured now."""
        with self.here.entered():
            found: list[Any] = list(self.machine.snapshot() if pieces is None else pieces)
        wrong = next((piece for piece in found if not isinstance(piece, bytes)), None)
        if wrong is not None:
            raise TypeError(f"snapshot() gave {type(wrong).__name__}, not bytes")
        return found

    def restore(self, pieces: Iterable[bytes], number: int) -> None:
        with self.here.entered():
            restore_state(self.machine, pieces, index=number)


class _Check:
    """The check of one state machine."""

    def __init__(self, make_machine: MakeMachine, commands: list[Any]) -> None:
        if not commands:
            raise ValueError("check_machine needs commands: pass a few dozen that use every feature of the machine")
        first, second = make_machine(), make_machine()
        if first is second:
            raise TypeError("the function must make a new machine in each call, but it returned the same one twice")
        codec = CommandCodec[Any](command_type(first))
        self._name = type(first).__name__
        self._make = make_machine
        self._commands = commands
        self._encoded = [codec.encode(command) for command in commands]
        self._decode = codec.decode
        self._has_snapshots = defines_snapshots(first)
        self._hint = "" if defines_equality(first) else DEFINE_EQUALITY
        self._empty: Parts = {}
        """The state of a new machine, before any command."""
        self._repeated: list[_Replica] = []
        """Those that looked for a cause.  Kept, because a new object may get the ``id`` of one that is gone."""

    def _replica(self, **surroundings: int) -> _Replica:
        return _Replica(self._make, self._decode, Surroundings(**surroundings))

    def _fail(self, number: int, problem: str, *details: str) -> MachineCheckFailed:
        command = self._commands[number - 1]
        head = f"{self._name}, command {number} of {len(self._commands)}, {shortened(command)}: {problem}"
        return MachineCheckFailed("\n".join([head, *filter(None, details)]), number=number, command=command)

    # ------------------------------------------------------------------------------------ in this process

    def compare_runs(self) -> None:
        """Apply the commands to several machines, one command after the other."""
        self._empty = machine_parts(self._replica().machine)
        plain, other, restored = self._replica(), self._replica(clock=1, draws=1), self._replica()
        used = self._replica()
        results: list[tuple[int, _Outcome]] = []
        for number, data in enumerate(self._encoded, start=1):
            outcome = plain.apply(number, data)
            if outcome.failed:
                raise self._fail(number, f"apply() raised {outcome.parts['raised']}", STOPS_CLUSTER) from outcome.value
            self._check_new_machine(number)
            results.append((number, outcome))
            self._check_results(results[-2:-1])
            with other.here.entered():
                reorder_sets(other.machine, room=ROOM[number % len(ROOM)])
            names = ("in one run", "in another")
            difference = compare(outcome.parts, other.apply(number, data).parts, names=names)
            if difference:
                raise self._fail(number, "two runs differ", difference, self._find_cause(number))
            difference = self._state_difference(plain, other, names)
            if difference:
                raise self._fail(number, "two runs differ", difference, self._find_cause(number), self._hint)
            if self._has_snapshots:
                restored, pieces = self._check_snapshots(number, data, plain, outcome, restored)
                self._restore_otherwise(number, plain, used, pieces)
        self._check_results(results)

    def _state_difference(self, one: _Replica, other: _Replica, names: tuple[str, str]) -> str:
        with one.here.entered():
            return state_difference(one.machine, other.machine, names=names)

    def _check_new_machine(self, number: int) -> None:
        """A new machine starts empty, whatever other machines have applied."""
        found, again = (machine_parts(self._replica().machine) for _ in range(2))
        if found != self._empty and found == again:
            difference = compare(found, self._empty, names=("in a machine made after it", "in one made before"))
            raise self._fail(number, "it has changed machines that did not apply it", difference, SHARED)

    def _check_results(self, results: Iterable[tuple[int, _Outcome]]) -> None:
        """A result is still what it was when ``apply`` returned it."""
        for number, outcome in results:
            now = outcome.parts if isinstance(outcome.value, Exception) else parts(outcome.value, "result")
            difference = compare(outcome.parts, now, names=("when apply() returned", "after later commands"))
            if difference:
                raise self._fail(number, "later commands change its result", difference, LIVE_RESULT)

    def _find_cause(self, end: int) -> str:
        """Repeat the commands in surroundings that differ in one way only."""
        usual = self._history(end)
        if usual != self._history(end):
            return IDENTITY
        if usual != self._history(end, clock=1):
            return CLOCK
        if usual != self._history(end, draws=1):
            return RANDOM
        if any(usual != self._history(end, room=room) for room in ROOM):
            return SET_ORDER
        return UNKNOWN_CAUSE

    def _history(self, end: int, *, room: int = 0, **surroundings: int) -> list[Parts]:
        """All results, and the last state."""
        replica = self._replica(**surroundings)
        self._repeated.append(replica)
        found: list[Parts] = []
        for number, data in enumerate(self._encoded[:end], start=1):
            if room:
                reorder_sets(replica.machine, room=room)
            found.append(replica.apply(number, data).parts)
        return [*found, machine_parts(replica.machine)]

    # ------------------------------------------------------------------------------------ snapshots

    def _check_snapshots(
        self, number: int, data: bytes, plain: _Replica, outcome: _Outcome, replica: _Replica
    ) -> tuple[_Replica, list[bytes]]:
        """Apply the command to a machine that was restored after the last one.  Returns one that is restored now, and
        its snapshot.

        ``plain`` has applied the command, and never took a snapshot.
        """
        names = ("after a restore", "without")
        difference = compare(replica.apply(number, data).parts, outcome.parts, names=names)
        difference = difference or self._state_difference(replica, plain, names)
        if difference:
            raise self._fail(number, "it has another effect after a restore", difference, HIDDEN)
        doing = "snapshot()"
        try:
            pieces = replica.read_snapshot()
            with replica.here.entered():
                captured = [(count, replica.machine.snapshot()) for count in (1, LATER_COMMANDS)]
            changed = self._state_difference(replica, plain, ("after snapshot()", "without"))
            doing = "restore()"
            restored = self._restore(pieces, number)
        except Exception as error:
            raise self._fail(number, f"{doing} after it raised {error_text(error)[:SHOWN]}") from error
        if changed:
            raise self._fail(number, "snapshot() after it changes the state", changed, CHANGING, self._hint)
        difference = self._state_difference(restored, plain, names)
        if difference:
            problem = "a snapshot after it does not hold the whole state"
            raise self._fail(number, problem, difference, FORGOTTEN, self._hint)
        self._read_late(number, replica, pieces, captured)
        return restored, pieces

    def _restore_otherwise(self, number: int, plain: _Replica, used: _Replica, pieces: list[bytes]) -> None:
        """Restore the same snapshot as nodes do: with its bytes in other pieces, and into an older state.

        ``used`` holds the state before this command.
        """
        for replica, state, problem, advice in (
            (self._replica(), _cut(pieces), "restore() after it needs the pieces as snapshot() cut them", OTHER_PIECES),
            (used, pieces, "restore() after it keeps a part of the older state", OLDER_STATE),
        ):
            try:
                replica.restore(state, number)
                difference = self._state_difference(replica, plain, ("after this restore", "without"))
            except Exception as error:
                difference = f"  restore() raised {error_text(error)[:SHOWN]}"
            if difference:
                raise self._fail(number, problem, difference, advice)

    def _restore(self, pieces: Iterable[bytes], number: int) -> _Replica:
        replica = self._replica()
        replica.restore(pieces, number)
        return replica

    def _read_late(
        self, number: int, replica: _Replica, pieces: list[bytes], captured: list[tuple[int, Iterable[bytes]]]
    ) -> None:
        """Read captured snapshots after further commands.  They must still hold the state at their capture."""
        # After the last command, the first ones follow again.
        following = self._encoded[number:] + self._encoded[:number]
        applied = 0
        for count, capture in captured:
            for data in following[applied:count]:
                replica.apply(number + 1 + applied, data)
                applied += 1
            try:
                late = replica.read_snapshot(capture)
                if b"".join(late) == b"".join(pieces):
                    continue
                states = self._restore(late, number), self._restore(pieces, number)
                difference = self._state_difference(*states, ("if it is read later", "if it is read at once"))
            except Exception as error:
                difference = f"  reading it later raised {error_text(error)[:SHOWN]}"
            if difference:
                raise self._fail(number, "a snapshot after it contains later commands", difference, LAZY)

    # ------------------------------------------------------------------------------------ in other processes

    def compare_processes(self) -> None:
        """Apply the commands in processes with other hash seeds.  Raises NotRepeatable."""
        job = Job(self._make, self._encoded)
        for number, reports in enumerate(repeat(job), start=1):
            for other in reports[1:]:
                names = ("in one process", "in another")
                difference = compare(reports[0].outcome, other.outcome, names=names)
                difference = difference or self._compare_states(number, reports[0], other, names)
                if difference:
                    raise self._fail(number, "two processes differ", difference, PROCESS)

    def _compare_states(self, number: int, one: Report, other: Report, names: tuple[str, str]) -> str:
        if one.state == other.state:
            return ""
        if not (self._has_snapshots and defines_equality(self._replica().machine)):
            return compare(one.state, other.state, names=names)
        machines = [self._restore([report.snapshot], number).machine for report in (one, other)]
        return "" if same_state(*machines) else state_difference(machines[0], machines[1], names=names)


def report_commands(make_machine: MakeMachine, encoded: Iterable[bytes]) -> Iterator[Report]:
    """Apply the commands to one machine, and report each result and state.  Called in the other processes."""
    with replaced_clocks():
        machine: AnyMachine = make_machine()
        replica = _Replica(lambda: machine, CommandCodec[Any](command_type(machine)).decode, Surroundings())
        with_snapshot = defines_equality(machine) and defines_snapshots(machine)
        for number, data in enumerate(encoded, start=1):
            outcome = replica.apply(number, data).parts
            snapshot = b""
            if with_snapshot:
                with suppress(Exception):  # the check of snapshots reports it
                    snapshot = b"".join(replica.read_snapshot())
            yield Report(outcome, machine_parts(machine), snapshot)


def _cut(pieces: list[bytes]) -> list[bytes]:
    """The same bytes in other pieces."""
    state = b"".join(pieces)
    size = max(1, len(state) // 3)
    return [state[start : start + size] for start in range(0, len(state), size)]
