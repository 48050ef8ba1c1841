"""Watches one run: passes everything that happens to the invariants, and records the first failure.

A node may fail only if an injected fault explains the error, or if the test expects it.  Any other failure cancels the
test's block.

House rule: a fault explains an error only where and while it can be the cause.  A disk error explains failures only
until the node's next start.  A flipped bit explains only errors about the part of the file that contains it.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from trio_raft._errors import LogCorrupt, Removed, ReplayDiffers, SnapshotCorrupt, StorageError, StorageFull, error_text
from trio_raft._node import Node
from trio_raft._runtime.environment import Clock
from trio_raft._server.raft.core.server import Server
from trio_raft._settings.config import MAX_SEGMENT_HEADER_BYTES
from trio_raft._storage.snapshot_format import MAX_META_BYTES, PIECE_BYTES
from trio_raft._types.messages import Message
from trio_raft.events import Event, Fenced, LeaderGone, MemberContradicts, ReplicaDiverged, SnapshotIgnored
from trio_raft.testing._checks.durable_state import DurableLog
from trio_raft.testing._checks.invariants import Invariants
from trio_raft.testing._world.errors import InvariantViolation, NodeFailed, SimulationFailed
from trio_raft.testing._world.member import DIRECTORY, Life, SimulatedMember
from trio_raft.testing._world.own_storage import MakeMachine
from trio_raft.testing._world.trace import Trace
from trio_raft.testing._world.watched_transport import Watcher

SWEEP_SECONDS = 1.0
"""Virtual seconds between two checks of queue lengths and of the number of tasks."""

LAST_LINES = 8
"""How many lines of the trace a report shows.  ``replay`` and ``Cluster.trace`` show more."""

LINE_LENGTH = 110
"""The most characters of a trace line that a failure report shows."""

WHOLE_FILE = 1 << 62
"""An offset beyond the end of any file, for a byte range that extends to the end."""

SPARE_BYTES = 1024
"""Bytes that a header and the padding to a full sector can add to a part of a file."""

Observer = Callable[[str, Life[Any], Server], object]
"""A callback for each start of a node.  It gets the member's id, its ``Life`` and its server before any task runs."""


class RunChecker:
    """Passes each node's starts, stops and messages to the invariants, and records the run's first failure."""

    def __init__(
        self,
        seed: int | str,
        members: Mapping[str, SimulatedMember[Any]],
        *,
        make_machine: MakeMachine,
        clock: Clock,
        trace: Trace | None,
    ) -> None:
        self._seed = seed
        self._members = members
        self._clock = clock
        self.trace = trace or Trace(now=clock.now)
        self.invariants = Invariants(
            seed, fault_explains=self._is_event_explained, trace=self.trace, now=clock.now, make_machine=make_machine
        )
        self.invariants.on_violation = self._note_violation
        self.on_failure: Callable[[], None] = _nothing
        """Called once, when the first failure is recorded."""
        self.refuses: Callable[[str, str], bool] = _refuses_nothing
        """Whether the network would refuse a connection from the first member to the second."""
        self.failure: SimulationFailed | None = None
        self.expected: dict[str, tuple[type[BaseException], ...]] = {}
        """Errors that a member's node may fail with, by member."""
        self.may_diverge = False
        self.last_lines: list[str] = []
        """The last lines of the trace before the failure, for its report."""
        self.observers: list[Observer] = []
        self.watchers: list[Watcher] = []

    def fail(self, failure: SimulationFailed) -> None:
        """Record a failure.  Later ones are ignored, because they may be consequences of the first."""
        if self.failure is None:
            self.failure = failure
            # The last line is the failure itself.
            self.keep_last_lines(after=1)
            self.on_failure()

    def keep_last_lines(self, *, after: int = 0) -> None:
        """Keep the present end of the trace for the report, but without the last ``after`` lines.

        Only the first call has an effect: later lines only tell how the nodes are closed.
        """
        if not self.last_lines:
            lines = self.trace.lines(last=LAST_LINES + after)
            self.last_lines = [_shorten(line) for line in lines[: len(lines) - after]]

    def _note_violation(self) -> None:
        try:
            self.invariants.raise_if_violated()
        except InvariantViolation as violation:
            self.fail(violation)

    async def sweep(self) -> None:
        """Check queues and tasks regularly, until cancelled."""
        while True:
            await self._clock.sleep(SWEEP_SECONDS)
            self.invariants.sweep()

    # ------------------------------------------------------------------------------------ lives, messages

    def life_begins(self, member: SimulatedMember[Any], life: Life[Any]) -> None:
        """Attach the checks to the member's state machine, before its node opens anything."""
        self.invariants.watch_machine(member.id, life.machine)

    def life_recovered(self, member: SimulatedMember[Any], life: Life[Any], server: Server) -> None:
        """Attach the checks to a server that has just read its log, and call the ``observers``."""
        life.server = server
        self.invariants.observe(member.id, DurableLog(member.disk, DIRECTORY))(server)
        for observer in self.observers:
            observer(member.id, life, server)

    def life_started(self, member: SimulatedMember[Any], node: Node[Any]) -> None:
        """Attach the remaining checks to a node that has just started."""
        self.invariants._watch_node(member.id, node)  # noqa: SLF001

    def life_failed(self, member: SimulatedMember[Any], error: BaseException) -> None:
        """Fail the run because of a node's error, unless a fault or a removal explains it, or the test expects it."""
        self.trace.note(member.id, f"fails: {error_text(error)}")
        if not self._is_explained(member, error):
            self.fail(NodeFailed(self._seed, member.id, error))

    def life_ended(self, member: SimulatedMember[Any]) -> None:
        """Tell the invariants that all tasks of the member's node have ended."""
        self.invariants.node_closed(member.id)

    def watch_send(self, sender: str, receiver: str, message: Message) -> None:
        """Pass a message that a node is about to send to the invariants and the ``watchers``."""
        self.invariants.watch_send(sender, message, receiver)
        for watcher in self.watchers:
            watcher(sender, receiver, message)

    # ----------------------------------------------------------------------------- explaining errors by injected faults

    def _is_explained(self, member: SimulatedMember[Any], error: BaseException) -> bool:
        """Whether an injected fault or a removal explains the error, or the test expects it."""
        if isinstance(error, Removed):
            identity = self.invariants.observed(member.id).identity
            return identity is not None and self.invariants.truth.was_removed(identity)
        if isinstance(error, ReplayDiffers) and self.may_diverge:
            return True
        expected = isinstance(error, self.expected.get(member.id, ()))
        if isinstance(error, LogCorrupt | SnapshotCorrupt) and (expected or flip_explains(member, error)):
            member.disk_damage = member.disk_damage or "its disk was damaged"
            return True
        return expected or (isinstance(error, StorageError | StorageFull) and member.has_recent_disk_error())

    def _is_event_explained(self, node_id: str, event: Event) -> bool:
        """Whether an injected fault explains an event that reports a problem.

        A damaged disk explains that a leader reports lost data.  A member that was made to send false messages explains
        that others report a contradiction.  Refused connections explain that a member takes a living leader for dead:
        they are refused by ``MemoryNetwork.refuse``, or because the leader's node has just failed.
        """
        if isinstance(event, LeaderGone):
            return self.refuses(node_id, event.leader)
        if isinstance(event, ReplicaDiverged | Fenced):
            return self.may_diverge
        if isinstance(event, SnapshotIgnored):
            path = DIRECTORY / Path(event.path).name
            return self._members[node_id].disk.has_flipped_bit(path, start=0, end=WHOLE_FILE)
        peer = self._members.get(getattr(event, "peer", ""))
        if isinstance(event, MemberContradicts) and peer is not None and peer.is_wrong:
            return True
        return peer is not None and bool(peer.disk_damage)


def flip_explains(member: SimulatedMember[Any], error: LogCorrupt | SnapshotCorrupt) -> bool:
    """Whether a flipped bit is in the part of the file that the error is about.

    This part starts at the error's offset; the format and the settings limit its length.  If a damaged length makes a
    snapshot seem too short, the error's offset is the end of the file, and a flipped bit anywhere in it explains that.
    """
    disk, path, start = member.disk, error.path, error.offset
    if path.suffix == ".notes":  # A note can have any length.
        return disk.has_flipped_bit(DIRECTORY / path.name, start=start, end=WHOLE_FILE)
    if isinstance(error, SnapshotCorrupt):
        if disk.exists(path) and start == len(disk.contents(path)):
            return disk.has_flipped_bit(path, start=0, end=WHOLE_FILE)
        return disk.has_flipped_bit(path, start=start, end=start + max(MAX_META_BYTES, PIECE_BYTES) + SPARE_BYTES)
    longest = max(member.settings.limits.largest_journal_batch, MAX_SEGMENT_HEADER_BYTES)
    return disk.has_flipped_bit(path, start=start, end=start + longest + SPARE_BYTES)


def _shorten(line: str) -> str:
    first = line.partition("\n")[0]
    return first if len(first) <= LINE_LENGTH else f"{first[: LINE_LENGTH - 1]}…"


def _refuses_nothing(source: str, target: str) -> bool:  # noqa: ARG001
    """The default for ``RunChecker.refuses`` until a cluster sets its network: no connection is refused."""
    return False


def _nothing() -> None:
    """Do nothing: the default for ``RunChecker.on_failure`` until a cluster sets its callback."""
