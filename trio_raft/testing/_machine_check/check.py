"""``check_machine``: tests a state machine without a cluster, and names the first command that goes wrong.

A state machine must give the same results on every member, whatever happens to the member.  So the same commands are
applied in several ways, and all results and states must be equal:

* with other clocks, other random numbers, and another order of the sets in its state;
* after a snapshot and a restore before each command, also into a machine that was used before;
* in other processes with other hash seeds (``other_processes``).

In addition, each snapshot is read after further commands were applied, as a node's thread does; a new machine must
start empty; and a result must not change after it was returned.  Commands and results must survive their encoding
(``round_trips``), and a machine with its own storage its crashes (``restarts``).

House rule: a machine that is correct passes.  So every difference that can be harmless is ignored, and each message
names the mistake that probably causes the difference.
"""

import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, TypeVar

from trio_raft._calls.machine_types import result_type
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._errors import Rejected, error_text
from trio_raft._server.machine.hooks import hooks_of
from trio_raft._server.machine.lifetime import defines_snapshots
from trio_raft.abc import StateMachine
from trio_raft.testing._checks.state_comparison import DEFINE_EQUALITY, MakeMachine
from trio_raft.testing._checks.value_comparison import Parts, compare, parts, reorder_sets
from trio_raft.testing._linearizability.history import shortened
from trio_raft.testing._machine_check.other_processes import Assignment, NotRepeatable, Report, is_repeating, repeat
from trio_raft.testing._machine_check.replica import SHOWN, ApplyOutcome, Pieces, Replica, Replicas
from trio_raft.testing._machine_check.restarts import IN_MEMORY, RestartMistake, Restarts, check_threads
from trio_raft.testing._machine_check.round_trips import command_change, outcome_change, results_travel
from trio_raft.testing._world.errors import without_libraries
from trio_raft.testing._world.surroundings import replaced_clocks

CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")

LATER_COMMANDS = 8
"""How many commands are applied between capturing a snapshot and reading it; a second one is read after one command."""

ROOM = (10, 100, 1000)
"""For ``reorder_sets``, in turn: each gives another order."""

LAZY = (
    "Probably snapshot() reads the live state lazily: it returns a generator, or shares lists, dicts or objects that "
    "apply() changes. Copy them, or build all chunks, before you return: a thread reads the chunks later."
)
FORGOTTEN = "Probably snapshot() leaves this out, or rounds or converts it, or restore() does not set it."
RESTORED_INDEX = "If this is the applied index, restore() does not store state.index."
CHANGING = "Members take snapshots at different times, so snapshot() must not change anything."
ONLY_LEADER = "Only the leader calls check(), so it must not change anything. Make the change in apply()."
HIDDEN = (
    "Probably apply() uses something that snapshot() leaves out, or the order of a set or a dict, which a restore may "
    "change. JSON turns the keys of dicts into strings, and tuples into lists."
)
SHARED = (
    "Probably all machines share a list, dict or set: a default argument, or an attribute of the class. Make a new one "
    "in __init__."
)
OTHER_PIECES = "restore() gets the same bytes in different chunks. Join them first: b''.join(state)."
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
NOT_ENCODED = "Only the declared fields of a command are in the log, with their declared types."
UNSEEN = (
    "check_machine saw no command change the state, so it compared only results. It sees attributes and SQLite tables; "
    "for other storage, define __eq__."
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
    machine: Callable[[], StateMachine[CommandT, ResultT]] | Callable[[Path], StateMachine[CommandT, ResultT]],
    commands: Iterable[CommandT],
) -> None:
    """Test a state machine without a cluster: apply these commands in several ways, and compare results and states.

    ``machine`` is the class, or a function without arguments that makes an empty machine.  Define it at the top level
    of a module: other processes import it.  If they cannot, a warning says why, and hash seeds are not checked.  A few
    dozen commands that use every feature of the machine are best.

    For a machine with its own storage (``applied_index``), pass a class or function that requires one argument: a path
    in a temporary directory, where the machine creates its file or directory, or finds it after a restart.  Then it is
    also restarted, as after ``kill -9``, after and during each command, expiry and restore.

    States are compared by the machine's ``__eq__`` if its class defines one, otherwise by all attributes, and by the
    rows of its SQLite databases if it has got a path.

    A warning names the first result or rejection that would not reach a session or a client unchanged.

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
        with closing(check.replicas):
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
    if check.warning:
        warnings.warn(check.warning, stacklevel=2)


class _Check:
    """The check of one state machine."""

    def __init__(self, make_machine: Callable[..., Any], commands: list[Any]) -> None:
        if not commands:
            raise ValueError("check_machine needs commands: pass a few dozen that use every feature of the machine")
        self.replicas = Replicas(make_machine)
        self.warning = ""
        first = self.replicas.new().machine
        if first is self.replicas.new().machine:
            raise TypeError("the function must make a new machine in each call, but it returned the same one twice")
        self._name = type(first).__name__
        self._commands = commands
        self._encoded = [self.replicas.codec.encode(command) for command in commands]
        self._outcomes = OutcomeCodec[Any](result_type(first))
        self._results_travel = results_travel(result_type(first))
        self._has_snapshots = defines_snapshots(first)
        self._hint = "" if self.replicas.equality_decides else DEFINE_EQUALITY
        self._empty: Parts = {}
        """The state of a new machine, before any command."""
        self._repeated: list[Replica] = []
        """Those that looked for a cause.  Kept, because a new object may get the ``id`` of one that is gone."""

    def _fail(self, number: int, problem: str, *details: str) -> MachineCheckFailed:
        command = self._commands[number - 1]
        head = f"{self._name}, command {number} of {len(self._commands)}, {shortened(command)}: {problem}"
        return MachineCheckFailed("\n".join([head, *filter(None, details)]), number=number, command=command)

    # ------------------------------------------------------------------------------------ in this process

    def compare_runs(self) -> None:
        """Apply the commands to several machines, one command after the other."""
        self._empty = self.replicas.new().state()
        plain, other, restored = self.replicas.new(), self.replicas.new(clock=1, draws=1), self.replicas.new()
        used = self.replicas.new()
        results: list[tuple[int, ApplyOutcome]] = []
        restarts = Restarts(self.replicas) if self.replicas.have_files else None
        sees_state = restarts is None or self.replicas.equality_decides
        for number, data in enumerate(self._encoded, start=1):
            if difference := command_change(self.replicas.codec, self._commands[number - 1], data):
                raise self._fail(number, "apply() gets another command than was proposed", difference, NOT_ENCODED)
            outcome = plain.apply(number, data)
            if outcome.failed:
                raise self._fail(number, f"apply() raised {outcome.parts['raised']}", STOPS_CLUSTER) from outcome.value
            sees_state = sees_state or plain.state() != self._empty
            self._check_travel(number, outcome)
            self._check_new_machine(number)
            results.append((number, outcome))
            self._check_results(results[-2:-1])
            self._check_other_run(number, data, plain, outcome, other)
            try:
                if restarts:
                    restarts.check_command(number, data)
                if self._has_snapshots:
                    restored, pieces = self._check_snapshots(number, data, plain, outcome, restored)
                    self._restore_otherwise(number, plain, used, pieces)
                    if restarts:
                        restarts.check_restore(pieces)
                if restarts and number == 1:
                    check_threads(self.replicas, data)
            except RestartMistake as mistake:
                hint = self._hint if IN_MEMORY in mistake.args else ""
                raise self._fail(number, *mistake.args, hint) from mistake.__cause__
        self._check_results(results)
        if hooks_of(plain.machine).check:
            self._compare_with_leader()
        if not sees_state:
            self.warning = UNSEEN

    def _compare_with_leader(self) -> None:
        """A machine whose ``check`` is called stays equal to one that only applies."""
        leader, follower, names = self.replicas.new(), self.replicas.new(), ("after check()", "without")
        for number, data in enumerate(self._encoded, start=1):
            with leader.here.entered(), suppress(Exception):  # Any error only refuses the command.
                leader.machine.check(self.replicas.codec.decode(data))
            if difference := leader.difference(follower, names):
                raise self._fail(number, "check() changes the state", difference, ONLY_LEADER, self._hint)
            if difference := compare(leader.apply(number, data).parts, follower.apply(number, data).parts, names=names):
                raise self._fail(number, "check() changes the result", difference, ONLY_LEADER)

    def _check_other_run(self, number: int, data: bytes, plain: Replica, outcome: ApplyOutcome, other: Replica) -> None:
        """Apply the command in other surroundings.  ``plain`` has applied it."""
        with other.here.entered():
            reorder_sets(other.machine, room=ROOM[number % len(ROOM)])
        names = ("in one run", "in another")
        difference = compare(outcome.parts, other.apply(number, data).parts, names=names)
        if difference:
            raise self._fail(number, "two runs differ", difference, self._find_cause(number))
        difference = plain.difference(other, names)
        if difference:
            raise self._fail(number, "two runs differ", difference, self._find_cause(number), self._hint)

    def _check_travel(self, number: int, outcome: ApplyOutcome) -> None:
        """Only a warning: ``Node.propose`` returns any result as it is, and that may be all that the program uses."""
        travels = self._results_travel or isinstance(outcome.value, Rejected)
        if travels and not self.warning and (difference := outcome_change(self._outcomes, outcome.value)):
            self.warning = str(self._fail(number, "sessions and clients get another outcome", difference))

    def _check_new_machine(self, number: int) -> None:
        """A new machine starts empty, whatever other machines have applied."""
        found, again = (self.replicas.new().state() for _ in range(2))
        if found != self._empty and found == again:
            difference = compare(found, self._empty, names=("in a machine made after it", "in one made before"))
            raise self._fail(number, "it has changed machines that did not apply it", difference, SHARED)

    def _check_results(self, results: Iterable[tuple[int, ApplyOutcome]]) -> None:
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
        # The last choice is that of ``_check_other_run``, whose order no other choice may reach.
        if any(usual != self._history(end, rooms=rooms) for rooms in (*zip(ROOM), ROOM)):
            return SET_ORDER
        return UNKNOWN_CAUSE

    def _history(self, end: int, *, rooms: tuple[int, ...] = (), **surroundings: int) -> list[Parts]:
        """All results, and the last state."""
        replica = self.replicas.new(**surroundings)
        self._repeated.append(replica)
        found: list[Parts] = []
        for number, data in enumerate(self._encoded[:end], start=1):
            if rooms:
                reorder_sets(replica.machine, room=rooms[number % len(rooms)])
            found.append(replica.apply(number, data).parts)
        return [*found, replica.state()]

    # ------------------------------------------------------------------------------------ snapshots

    def _check_snapshots(
        self, number: int, data: bytes, plain: Replica, outcome: ApplyOutcome, replica: Replica
    ) -> tuple[Replica, Pieces]:
        """Apply the command to a machine that was restored after the last one.  Returns one that is restored now, and
        its snapshot.

        ``plain`` has applied the command, and never took a snapshot.
        """
        names = ("after a restore", "without")
        difference = compare(replica.apply(number, data).parts, outcome.parts, names=names)
        difference = difference or replica.difference(plain, names)
        if difference:
            raise self._fail(number, "it has another effect after a restore", difference, HIDDEN)
        doing = "snapshot()"
        try:
            pieces = replica.read_snapshot()
            with replica.here.entered():
                captured = [(count, replica.machine.snapshot()) for count in (1, LATER_COMMANDS)]
            changed = replica.difference(plain, ("after snapshot()", "without"))
            doing = "restore()"
            restored = self._restore(pieces, number)
        except Exception as error:
            raise self._fail(number, f"{doing} after it raised {error_text(error)[:SHOWN]}") from error
        if changed:
            raise self._fail(number, "snapshot() after it changes the state", changed, CHANGING, self._hint)
        difference = restored.difference(plain, names)
        if difference:
            problem = "a snapshot after it does not hold the whole state"
            index = RESTORED_INDEX if self.replicas.have_files and not self.replicas.position_places else ""
            raise self._fail(number, problem, difference, FORGOTTEN, index, self._hint)
        self._read_late(number, replica, pieces, captured)
        return restored, pieces

    def _restore_otherwise(self, number: int, plain: Replica, used: Replica, pieces: Pieces) -> None:
        """Restore the same snapshot as nodes do: with its bytes in other pieces, and into an older state.

        ``used`` holds the state before this command.
        """
        for replica, state, problem, advice in (
            (
                self.replicas.new(),
                _cut(pieces),
                "restore() after it needs the chunks as snapshot() cut them",
                OTHER_PIECES,
            ),
            (used, pieces, "restore() after it keeps a part of the older state", OLDER_STATE),
        ):
            try:
                replica.restore(Pieces(state, pieces.version), number)
                difference = replica.difference(plain, ("after this restore", "without"))
            except Exception as error:
                difference = f"  restore() raised {error_text(error)[:SHOWN]}"
            if difference:
                raise self._fail(number, problem, difference, advice)

    def _restore(self, pieces: Pieces, number: int) -> Replica:
        replica = self.replicas.new()
        replica.restore(pieces, number)
        return replica

    def _read_late(
        self, number: int, replica: Replica, pieces: Pieces, captured: list[tuple[int, Iterable[bytes]]]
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
                late = replica.read_snapshot(capture, pieces.version)
                if b"".join(late) == b"".join(pieces):
                    continue
                states = self._restore(late, number), self._restore(pieces, number)
                difference = states[0].difference(states[1], ("if it is read later", "if it is read at once"))
            except Exception as error:
                difference = f"  reading it later raised {error_text(error)[:SHOWN]}"
            if difference:
                raise self._fail(number, "a snapshot after it contains later commands", difference, LAZY)

    # ------------------------------------------------------------------------------------ in other processes

    def compare_processes(self) -> None:
        """Apply the commands in processes with other hash seeds.  Raises NotRepeatable."""
        temporary = str(self.replicas.directory({}).path) if self.replicas.have_files else None
        job = Assignment(self.replicas.make_machine, self._encoded, temporary)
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
        if not (self._has_snapshots and self.replicas.equality_decides):
            return compare(one.state, other.state, names=names)
        first, second = (self._restore(Pieces([each.snapshot], each.state_version), number) for each in (one, other))
        return first.difference(second, names)


def report_commands(make_machine: MakeMachine, encoded: Iterable[bytes]) -> Iterator[Report]:
    """Apply the commands to one machine, and report each result and state.  Called in the other processes."""
    # The codec first: annotations in quotes must find the real classes of ``datetime``.
    with closing(Replicas(make_machine)) as replicas, replaced_clocks():
        replica = replicas.new()
        with_snapshot = replicas.equality_decides and defines_snapshots(replica.machine)
        for number, data in enumerate(encoded, start=1):
            outcome = replica.apply(number, data).parts
            snapshot = b""
            if with_snapshot:
                with suppress(Exception):  # the check of snapshots reports it
                    snapshot = b"".join(replica.read_snapshot())
            yield Report(outcome, replica.state(), snapshot, replica.machine.state_version)


def _cut(pieces: list[bytes]) -> list[bytes]:
    """The same bytes in other pieces."""
    state = b"".join(pieces)
    size = max(1, len(state) // 3)
    return [state[start : start + size] for start in range(0, len(state), size)]
