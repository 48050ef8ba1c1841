"""The types of commands and results that a state machine declares."""

import functools
import inspect
from abc import abstractmethod
from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, ClassVar, ForwardRef, NamedTuple, Protocol, TypeVar, cast

import attrs

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._errors import ConfigurationError
from trio_raft._settings.config import Snapshots
from trio_raft._values.annotations import hints_of
from trio_raft._values.hints import Hint
from trio_raft.abc import Committed, StateMachine

Machine = StateMachine[Any, Any] | type[StateMachine[Any, Any]]
"""A state machine or its class."""

QuestionT_contra = TypeVar("QuestionT_contra", contravariant=True)
AnswerT_co = TypeVar("AnswerT_co", covariant=True)


class Answers(Protocol[QuestionT_contra, AnswerT_co]):
    """A state machine that answers queries of this type."""

    def query(self, question: QuestionT_contra, /) -> AnswerT_co:
        """See ``StateMachine.query``."""
        ...


class Host:
    """A state machine that runs another one, its guest (``_guest.py``)."""

    own: Any
    """The guest."""
    query_types: ClassVar[tuple[Any, Any]]
    """Of the host's questions and answers.  They depend on the guest, so no annotation can say them."""
    guest_outcomes: ClassVar[tuple[Any, Any]]
    """The types of the guest's results and answers."""
    latest_format: ClassVar[int]
    """Of the host's own part of a snapshot."""

    @property
    @abstractmethod
    def guest_version(self) -> int:
        """The ``state_version`` of the guest's part of a snapshot that is taken now; 1 if it has none."""

    @abstractmethod
    def guest_state(self, pieces: Iterable[bytes]) -> Iterable[bytes] | None:
        """The guest's part of a snapshot, if it has one."""

    @abstractmethod
    def note_version(self, version: int) -> None:
        """As ``set_version`` in ``_server/machine/versioning.py``."""

    @abstractmethod
    def switch_guest(self, entry: Committed[None]) -> None:
        """As ``switch_version`` there."""


class DeclaredByMethods:
    """What a node and a client ask only of ``Replicated``.  Programs subclass that, so the names are private."""

    __slots__ = ()

    _raft_query_types: ClassVar[Any]
    """Of its questions and answers."""

    @abstractmethod
    def _raft_during(self, entry: Committed[None]) -> AbstractContextManager[None]:
        """The block calls a hook for this entry."""

    @abstractmethod
    def _raft_changed_attribute(self) -> str:
        """One that does not have its default; empty if there is none."""

    @abstractmethod
    def _raft_outline(self, earlier: bytes) -> bytes:
        """It changes with the class's types and defaults.  ``earlier``: the last one that this node had, or empty."""

    @abstractmethod
    def _raft_require_same_defaults(self, earlier: bytes) -> None:
        """Raises ValueError if a default has changed since this outline, and stored data relies on it."""

    @abstractmethod
    def _raft_require_readable(self, pieces: Iterable[bytes]) -> None:
        """Raises ValueError if ``restore`` would fail on this snapshot."""


class CalendarReading(NamedTuple):
    """How a store's calendar stands to log time."""

    offset: float
    """Seconds by which it is ahead."""
    rate: float
    """Its seconds in one second of log time."""
    is_in_doubt: bool
    """Does the store wait for this leader to set it?"""


class StoreHooks:
    """What a node and a client ask only of the store's machine.  Programs subclass that, so the names are private."""

    _clients_follow_restores: ClassVar[bool]
    """May a client go on with a cluster that was restored from a backup, and has lost writes?"""

    _digest_version: ClassVar[int]
    """Stands for ``state_version`` where members compare their states.  It changes only when the digests do."""

    _command_after_restore: ClassVar[object]
    """The first command of such a cluster.  It is applied before anything expires there."""

    @abstractmethod
    def _question_after(self, question: Any, answer: Any) -> object:
        """For a query that stays open: what its client would ask next, or None."""

    # The next five run on the event loop, also while the machine's thread applies or restores.

    @abstractmethod
    def _blocked_namespaces(self) -> frozenset[str]:
        """Those whose limited clients the members must refuse."""

    @abstractmethod
    def _knows_namespace(self, namespace: str) -> bool:
        """Has the store been told that clients write in it?"""

    @abstractmethod
    def _housekeeping_command(self, namespaces: list[str]) -> object:
        """It changes the store to the format with a reserve, and tells it these names."""

    @abstractmethod
    def _read_calendar(self, time: float, term: int) -> CalendarReading | None:
        """At this log time.  None if the store has no use for it."""

    @abstractmethod
    def _calendar_command(self, term: int, offset: float, rate: float) -> object:
        """It sets the calendar."""

    @abstractmethod
    def _is_plain_store(self) -> bool:
        """False if the machine has code of the program, which may block the event loop."""

    @abstractmethod
    def _store_replay_seconds(self, settings: Snapshots) -> float:
        """A snapshot is due when the entries since the last one took so long to apply."""


def result_type(machine: Machine) -> Any:
    """The declared type of a machine's results; ``Any`` if there is none."""
    declared = _declared_types(machine)
    return machine.result_type or (declared[1] if declared else Any)


def command_type(machine: StateMachine[Any, Any]) -> Any:
    """The type of a machine's commands: its ``command_type``, or the one in its class statement.

    Raises ConfigurationError if there is neither, if ``apply`` is async, and for anything but a StateMachine.
    """
    if isinstance(machine, type):
        raise ConfigurationError("", f"pass an instance of the state machine, {machine.__name__}(), not the class")
    if not isinstance(cast("object", machine), StateMachine):
        raise ConfigurationError(
            "",
            f"the state machine must be an instance of a class that is derived from trio_raft.StateMachine, not of "
            f"{type(machine).__name__}",
        )
    if inspect.iscoroutinefunction(machine.apply):
        raise ConfigurationError(
            "",
            f"{type(machine).__name__}.apply must be a plain function, not async: its result may depend only on the "
            f"state and the command",
        )
    return declared_command_type(machine)


def declared_command_type(machine: Machine) -> Any:
    """``command_type`` without its other checks."""
    if machine.command_type is not None:
        return machine.command_type
    if declared := _declared_types(machine):
        return declared[0]
    name = (machine if isinstance(machine, type) else type(machine)).__name__
    raise ConfigurationError(
        "",
        f"the class {name} does not say the type of its commands: derive it from "
        f"trio_raft.StateMachine[Command, Result], or set its command_type",
    )


def latest_state_version(machine: StateMachine[Any, Any]) -> int:
    """The latest format that a machine can restore.  The instance may still write an earlier one than its class."""
    declared = cast("object", type(machine).state_version)  # It may be a property, or a slot.
    return max(declared, machine.state_version) if isinstance(declared, int) else machine.state_version


def compared_version(machine: StateMachine[Any, Any]) -> int:
    """Members compare their digests only if this is equal.  Those of a replicated class hold for all its versions."""
    return 0 if isinstance(machine, DeclaredByMethods) else latest_state_version(machine)


def during(machine: object, entry: Committed[None]) -> AbstractContextManager[None]:
    """The block calls ``expire`` or ``switch_version``.  A replicated class shows the entry to its methods."""
    return machine._raft_during(entry) if isinstance(machine, DeclaredByMethods) else nullcontext()  # noqa: SLF001


def _declared_types(machine: Machine) -> tuple[Any, ...]:
    """The types of commands and results in the machine's class statement; empty if it does not say them."""
    for base in _class_of(machine).bases():
        if base.origin is StateMachine and base.arguments:
            commands = base.arguments[0]
            if not isinstance(commands.kind, TypeVar):
                return tuple(map(_placed, base.arguments))
            if commands.kind in dict(commands.variables):
                # Earlier versions do not see these types, and take the results for JSON.
                return _placed(commands.bound()), base.arguments[1]
    return ()


def query_types(machine: Machine) -> tuple[Any, Any]:
    """The types of the question and the answer of a machine's ``query``."""
    if issubclass(kind := machine if isinstance(machine, type) else type(machine), Host):
        return kind.query_types
    if issubclass(kind, DeclaredByMethods):
        return cast("tuple[Any, Any]", kind._raft_query_types)  # noqa: SLF001
    if not callable(cast("object", machine.query)):
        return Any, Any  # The machine uses this name for something else.
    owner = next(cls for cls in _class_of(machine).origin.__mro__ if "query" in vars(cls))
    base = next(base for base in _class_of(machine).bases() if base.origin is owner)
    hints = hints_of(machine.query)  # With quotes if they name classes that are defined in a function.
    answer = hints.pop("return", Any)
    return _placed(base.inside(next(iter(hints.values()), Any))), _placed(base.inside(answer))


def _class_of(machine: Machine) -> Hint:
    is_instance = isinstance(machine, StateMachine)
    return Hint(getattr(machine, "__orig_class__", type(machine)) if is_instance else machine)


def _placed(hint: Hint) -> Any:
    """The annotation, with its place if it has quotes or type variables."""
    needs_place = isinstance(hint.kind, str | ForwardRef | TypeVar)
    return hint if needs_place or any(isinstance(_placed(each), Hint) for each in hint.arguments) else hint.kind


PROBE_INTERVAL = 0.4
"""Heartbeat timeouts between a client's probes, or between the beats that its member sends in their place."""

MOST_CLIENT_CALLS = 1024
"""Calls that one client may have under way.  Together they may have as many bytes as one frame."""

MOST_WAITING_QUERIES = 16_384
"""Queries that one client may have waiting, beside those calls.  Together they may have as many bytes, too."""


@attrs.frozen(eq=False)
class CallCodecs:
    """How a client and a member write what belongs to the state machine.  Both have its class."""

    commands: CommandCodec[Any]
    results: OutcomeCodec[Any]
    questions: CommandCodec[Any]
    answers: OutcomeCodec[Any]
    machine: Machine

    @classmethod
    def of(cls, machine: Machine, commands: CommandCodec[Any] | None = None) -> "CallCodecs":
        """Raises ConfigurationError if the machine does not declare its commands, and TypeError for unknown types."""
        question, answer = query_types(machine)
        return cls(
            commands or CommandCodec(declared_command_type(machine)),
            OutcomeCodec(result_type(machine)),
            CommandCodec(question),
            OutcomeCodec(answer, subject="the answer"),
            machine,
        )


@functools.lru_cache(maxsize=16)
def codecs_of_store(machine: type[StateMachine[Any, Any]]) -> CallCodecs:
    """For all clients in a process.  The store has so many commands that this costs far more than a connection."""
    return CallCodecs.of(machine)
