"""The seam between the engine and a kind of state machine.

The engine calls the public methods of ``StateMachine`` itself.  For all else it asks the machine's *host*, which
``open_node`` chooses once.  ``MachineHost`` suits a plain machine.  The other kinds override it, in
``_classes/host.py``, ``_sqlite/host.py`` and ``store/_host/``.

The simulator and ``check_machine`` make a new host for each call, without a node, to treat a machine as a node does.

To add a kind of machine:

1. Derive its class from ``StateMachine`` and ``MachineKind`` (``_calls/machine_kinds.py``), in a package above
   ``_server/``.  List that package in ``pyproject.toml``, in the layers and in "The engine knows no kind of machine".
2. Derive a host from ``MachineHost``, and return a new one from the machine's ``_raft_host``.  Keep the state in the
   machine.
3. If the engine lacks a hook, add one with a default.  Never test for the kind there.

House rule: clients load this module with their machine's class, so of the server it imports only ``hooks.py``.
"""

import math
from collections.abc import Awaitable, Callable, Generator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, TypeVar, cast

from trio_raft._calls.machine_kinds import kind_of
from trio_raft._calls.machine_types import latest_state_version
from trio_raft._calls.versions import FIRST_VERSION, Code
from trio_raft._errors import ConfigurationError
from trio_raft._runtime.environment import Worker
from trio_raft._server.machine.hooks import defines_both, expire_of, hooks_of
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.figure import Figure
from trio_raft._types.messages import Problem, ServerId
from trio_raft.abc import Committed, StateMachine

if TYPE_CHECKING:
    from trio_raft._runtime.pulse import Pulse
    from trio_raft._server.machine.machine_thread import MachineThread
    from trio_raft._server.machine.stored_data import Claim, StoredData
    from trio_raft._server.raft.core.leadership import Leadership
    from trio_raft._server.raft.core.server import Server

T = TypeVar("T")

LAST_VERSION = (1 << 63) - 1

BeforeCommit = Callable[[int, Any, int], bytes]
"""Gets the index and the result of the last command that has returned, and the bytes of room for outcomes.  Returns
those to be carried."""

ExtraTask = tuple[str, Callable[[], Awaitable[None]]]
"""The name and the function of a task that only some nodes have."""

Steps = Generator[Callable[[], None] | None, None, T]
"""Short steps.  One may yield a slow function that never raises, to be called off the event loop before the next."""

Propose = Callable[[Any], Awaitable[object]]


class SqlRequest(NamedTuple):
    """Of ``trio-raft sql``."""

    mode: Literal["read", "dry run", "write"]
    statements: list[str]
    lines: list[int]
    """Where each begins in the operator's script."""
    seconds: float
    """That a read may take."""


class SqlNode(Protocol):
    """The calls of ``Node`` that such a request uses."""

    async def barrier(self) -> None: ...
    async def read(self, function: Callable[[Any], T]) -> T: ...
    def session(self) -> AbstractAsyncContextManager[Any]: ...


def host_of(machine: StateMachine[Any, Any]) -> "MachineHost":
    """A new host for this machine.  Never raises."""
    host: MachineHost | None = kind_of(machine)._raft_host(cast("Any", machine))  # noqa: SLF001
    return host or MachineHost(machine)


class StorageUse(NamedTuple):
    """The room that a machine with its own storage needs, and has."""

    size: int
    """Bytes that a snapshot of it takes, also on that file's disk."""
    free: int | None
    """Bytes on that disk; None if it does not tell."""


class MachineHost:
    """Of one machine.  Its methods run on the event loop, unless they say otherwise."""

    def __init__(self, machine: StateMachine[Any, Any]) -> None:
        self.machine = machine

    # ------------------------------------------------------------------------------------ the start and the end

    room_advice = ""
    """How an operator makes the state smaller, when a disk is nearly full."""
    may_block_loop = False
    """May the event loop wait a moment for the machine's thread, if its calls are quick (``_runtime/threads.py``)?"""
    may_end_at_placeholder = False
    """May ``applied_index`` name an entry that a recovery has lost?  Then ``claim`` must refuse a state from before."""
    workers: Sequence[Worker] = ()
    """Further threads for which closing waits."""
    command_after_restore: object = None
    """The first command of a restored or recovered cluster, if any.  It is applied before anything expires there."""

    @property
    def machines(self) -> list[StateMachine[Any, Any]]:
        """The machine, and each that it runs inside itself."""
        return [self.machine]

    @property
    def guards_state(self) -> bool:
        """See ``_server/guard.py``.  An older machine may use this name for something else."""
        return cast("object", self.machine.guards_state) is True

    def require_new(self) -> None:
        """Raises ConfigurationError if the program has changed the state before a node got it."""

    async def claim(self, claim: "Claim", in_thread: Callable[[Callable[[], None]], Awaitable[None]]) -> None:
        """The directory is locked, and ``applied_index`` comes next.  Raises what ``open_node`` may raise."""

    async def require_readable(self, stored: "StoredData") -> None:
        """Raises ConfigurationError if the machine does not fit the stored data, and the errors of reading."""

    def require_restorable(self, pieces: Iterable[bytes]) -> None:
        """Raises ValueError if ``restore`` would fail on this state, as far as that is known.  Runs in a thread."""

    async def recall_failed_switch(self, stored: "StoredData") -> None:
        """The machine fits the stored data.  Read what this member remembers of a failed trial."""

    def attach(self, server: "Server") -> None:
        """The server is made, and none of its tasks runs yet."""

    def tasks(self, propose: Propose) -> list[ExtraTask]:
        """They run until the node closes."""
        return []

    def detach(self) -> None:
        """The server is closed: end every wait.  Not called after a start that has failed."""

    def release(self) -> None:
        """Runs after ``node_closed``, in the same thread, and also if that has raised.

        Closing may skip it for a machine that runs in a thread and has no ``node_closed``.
        """

    # ------------------------------------------------------------------------------------ applying entries

    gather_seconds = 0.0
    """So long, a follower without callers lets entries gather between two batches in the machine's thread."""
    notes_changes = False
    """Does each command call ``server.outcomes.note_change`` before its changes are kept?"""
    checksum_scheme = 1
    """Of those changes.  Only checksums of one scheme are compared, and release 0.7.0 knows only the first."""

    seed = ""
    """Of the entries' random values (``_types/draws.py``)."""

    def set_seed(self, seed: str) -> None:
        """Called before the first entry is applied."""
        self.seed = seed

    def batch(self) -> AbstractContextManager[None]:
        """The machine's thread applies entries in the block.  Its end raises StorageError."""
        return nullcontext()

    def reach(self, index: LogIndex) -> None:
        """In such a batch: the state is that of this entry.  Raises StorageError."""

    def carry_outcomes(self, before_commit: BeforeCommit) -> None:
        """Call this function before each commit, while ``carries_outcomes``.  See ``machine_notes.py``."""

    def carries_outcomes(self) -> bool:
        """Does each commit of the machine keep the outcomes of sessions?  Runs where the machine is called."""
        return False

    def carried_outcomes(self) -> bytes:
        """Those of the last commit before the start.  For any thread."""
        return b""

    def note_applied(self) -> None:
        """``last_applied`` has risen."""

    def during(self, entry: Committed[None]) -> AbstractContextManager[None]:
        """The block calls ``expire`` or ``switch_version`` for this entry."""
        return nullcontext()

    def next_expiry(self) -> float:
        """The machine's, with infinity for None.  Runs where the machine is called.  Raises what stops the node."""
        time = self.machine.next_expiry()
        return math.inf if time is None else time

    def next_expiry_entry(self, time: float) -> float:
        """When the leader shall append an entry for an expiry, if the last one has this time.  As ``next_expiry``."""
        return self.next_expiry()

    def try_expire(self, time: float, index: LogIndex, term: Term) -> None:
        """``expire``, which raises only what stops the node."""
        self.expire(time, index, term)

    def is_expiry_held_up(self) -> bool:
        """Has an exception of a hook kept something from expiring?"""
        return False

    def last_hook_error(self) -> Exception | None:
        """The last exception of a hook after which the node would go on."""
        return None

    def expire(self, time: float, index: LogIndex, term: Term) -> None:
        """Runs where the machine is called.  Raises what the machine raises."""
        with self.during(Committed(index, term, None, time, self.machine.state_version, f"{self.seed} expiry")):
            self._expire(time, index, term)

    @cached_property
    def _expire(self) -> Callable[[float, LogIndex, Term], None]:
        return expire_of(self.machine)

    def is_fault_of_storage(self, error: Exception) -> bool:
        """Did a call of the machine raise this because of its disk, and not of the program's code?"""
        return False

    # ------------------------------------------------------------------------------------ versions

    needs_snapshot_after_switch = True
    """If it has migrated: an earlier release passes over the switch, and only a snapshot keeps it from starting."""
    prefers_switch_first = False
    """Shall a new leader with a later version hold commands back for a moment, in case all members have that one?"""
    has_formats = False
    """Shall the leader put a later format into a switch, once all members know it?"""

    def code(self) -> Code:
        """A machine with ``switch_version`` announces the version of its class, and any other that of its instance.

        Raises ConfigurationError.
        """
        machine = self.machine
        check_state_version(machine)
        latest = int(latest_state_version(machine))  # It may be a member of an IntEnum.
        migrates = hooks_of(machine).switch_version
        announced = latest if migrates else int(machine.state_version)
        return Code(type(machine).__name__, announced, latest, latest, migrates)

    def set_version(self, version: int) -> None:
        """Its state is of this version in force: at the start, and around a restore."""
        if hooks_of(self.machine).switch_version:
            object.__setattr__(self.machine, "state_version", version)  # It may be frozen.

    def set_format(self, number: int) -> None:
        """The next entries have the rules of this format: the first at the start, until a switch or a snapshot."""

    def switch_version(self, entry: Committed[None]) -> None:
        """The cluster switches to a higher version.  Runs where the machine is called, and raises what it raises."""
        if hooks_of(self.machine).switch_version:
            with self.during(entry):
                self.machine.switch_version(entry)
            self.set_version(entry.version)

    def survive_switch(self, entry: Committed[None], error: Exception) -> bool:
        """``switch_version`` has raised this.  True if the node goes on, in the entry's version."""
        return False

    def try_switch(self, entry: Committed[None]) -> Steps[bytes]:
        """If its code has ``scripts``: switch, without an effect.  The steps run as a capture's, and never raise.

        Returns the data of an entry that records the failure; empty if there is none.
        """
        raise NotImplementedError

    def take_format(self, number: int, entry: Committed[None]) -> None:
        """A machine with its own storage takes it after this entry.  Runs in its thread.  Raises StorageError."""

    def needs_first_switch(self) -> bool:
        """Is the machine of no use before it?  Then the leader holds commands back, however long that takes."""
        return False

    def record_of(self, version: int) -> bytes:
        """The data of a no-op entry that a leader appends when it has switched to this version; empty for none."""
        return b""

    def check_record(self, record: bytes) -> None:
        """For each entry that is no command and no new switch.  Raises ValueError if the machine must stop there."""

    # ------------------------------------------------------------------------------------ snapshots and digests

    restores_only = False
    """Does it take no snapshots, but restore those that exist?"""

    def takes_snapshots(self) -> bool:
        """Raises ConfigurationError if the machine defines only one of ``snapshot`` and ``restore``."""
        return not self.restores_only and defines_both(self.machine, "snapshot", "restore")

    def guest_version(self) -> int:
        """``SnapshotMeta.guest_version`` of a snapshot that is taken now."""
        return FIRST_VERSION

    @cached_property
    def code_key(self) -> int:
        """Classes with the same one have the same version and types.  It is never 0."""
        return int(latest_state_version(self.machine))

    has_digest_of_all_versions = False
    """Have equal states equal digests in all versions of the program?  Otherwise only with one ``code_key``."""

    def capture_for_digest(self) -> object:
        """Runs where the machine is called, and raises what it raises."""
        return self.machine.state_digest()

    def in_steps(self, capture: Callable[[], T]) -> Generator[None, None, T]:
        """Call a function that captures the state, for a snapshot or a digest.  Raises what it raises.

        A machine may first copy its state in short steps.  Nothing may be applied between them.
        """
        yield from ()
        return capture()

    def digest_in_steps(self, capture: Callable[[], T]) -> Steps[T]:
        """``in_steps`` for a digest, which may need no copy.  ``capture`` never raises, and may be called twice."""
        return self.in_steps(capture)

    snapshot_cost = 2
    """A whole snapshot takes about so many times as long as its capture."""

    finds_unsaveable = False
    """Does ``in_steps`` find every value that would make a snapshot fail?"""

    def why_unsaveable(self) -> str:
        """Then: which one the last copy has found, without the program's data.  Empty if there was none."""
        return ""

    def inexact_values(self) -> Sequence[tuple[str, str]]:
        """Those of the last copy that a restore would change slightly: a text and a remedy for each kind."""
        return ()

    def remedy_for_damage(self) -> str:
        """Empty unless a snapshot or a digest has found the machine's own storage damaged."""
        return ""

    def own_storage(self) -> StorageUse | None:
        """None if the machine has none, or cannot tell.  Blocks, in any thread."""
        return None

    def digest_version(self) -> int:
        """Members compare their digests only if this is equal."""
        return latest_state_version(self.machine)

    # ------------------------------------------------------------------------------------ reads and clients

    client_queries: Callable[..., Any] | None = None
    """Makes the ``Queries`` of one client, in place of the usual ones (``requests/client_service.py``)."""

    def reader(self, function: Callable[[Any], T]) -> Callable[[Any], T]:
        """What a read calls with the machine, for this function."""
        return function

    def read(self, thread: "MachineThread", function: Callable[[Any], T]) -> Awaitable[T]:
        """Call the function with a machine that runs in a thread, and has at least the state of ``last_applied``."""
        return thread.call(function, self.machine)

    def caller_reads(self, server: "Server", pulse: "Pulse") -> Any:
        """The ``CallerReads`` of a node in plain Python; None if only the node may read.  Runs in any thread."""

    async def run_sql(self, node: SqlNode, request: SqlRequest) -> str:
        """The answer as JSON.  Raises ValueError for a refusal, and RaftError.  Cancelled: a write may still happen."""
        name = type(self.machine).__name__
        raise ValueError(f"this node runs {name}, which is no database. SQL needs a trio_raft.ReplicatedSQLite")

    def question_after(self, question: Any, answer: Any) -> object:
        """For a query that stays open: what its client would ask next, or None.  Runs where the machine is called."""

    def is_blocked(self, namespace: str) -> bool:
        """Must this member refuse the clients that are limited to the namespace (A8)?"""
        return False

    def note_writer(self, namespace: str) -> None:
        """A client that is limited to this namespace writes."""

    # ------------------------------------------------------------------------------------ the leader and the status

    uncounted_figures = frozenset[str]()
    """Names of figures that do not count towards ``MOST_FIGURES``."""
    sqlite_version = ""
    """Of a database."""

    def look(self, leadership: "Leadership") -> None:
        """The leader calls this once per heartbeat interval."""

    def format_in_force(self) -> int:
        """Of the machine's own commands and snapshots, for the status; 0 if it has no formats."""
        return 0

    def hook_problems(self, member: ServerId) -> Iterable[Problem]:
        """The exceptions of hooks that this member has survived, while they matter."""
        return ()

    def problem_in(self, figure: Figure) -> Problem | None:
        """For a figure that is not near a limit."""
        return None

    def skew_advice(self) -> str:
        """Further sentences for the operator, when log time differs from the wall clocks."""
        return ""


def check_state_version(machine: StateMachine[Any, Any]) -> None:
    """Raises ConfigurationError."""
    name = type(machine).__name__
    version = cast("object", machine.state_version)
    if not isinstance(version, int) or isinstance(version, bool) or not FIRST_VERSION <= version <= LAST_VERSION:
        problem = f"{name}.state_version is {version!r:.100}, but must be a positive integer"
        raise ConfigurationError("", f"{problem}. The first version is {FIRST_VERSION}")
    declared = cast("object", type(machine).state_version)
    if hooks_of(machine).switch_version and not (isinstance(declared, int) and declared >= version):
        raise ConfigurationError(
            "",
            f"{name} defines switch_version, so the node sets the state_version of its instance. Put "
            f"state_version = {version} into the class statement, as a plain attribute and not as a field",
        )
