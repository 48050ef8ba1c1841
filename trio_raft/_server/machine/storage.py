"""A host may keep its machine's state in a storage with transactions, so that a batch of entries costs one commit.

The engine asks more of such a storage than of a machine that only defines ``applied_index``, and so it can do more:

* Each command calls ``server.outcomes.note_change`` before its changes are kept.  So a command whose replay differs
  is rolled back, and the member can go on from there.
* A StorageError of the machine is a fault of this storage, and not of the program's code.
* ``claim`` refuses a state from before a recovery.  So ``applied_index`` may name an entry that the recovery has lost.
* Most calls are quick.  So the event loop may wait a moment for the machine's thread (``_runtime/threads.py``).
* A snapshot copies the whole storage, and with it any damage.  So snapshots are spaced by their size, and the log
  reaches back to the snapshot before the newest.
* A switch of the version migrates the storage.  A new leader with a later version holds commands back for a moment,
  in case all members have that one.  The host asks for the snapshot after a switch, once it has checked ``record_of``.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from trio_raft._runtime.environment import Worker
from trio_raft._types.entry import LogIndex
from trio_raft.abc import Committed

if TYPE_CHECKING:
    from trio_raft._server.machine.stored_data import Claim

BeforeCommit = Callable[[int, Any, int], bytes]
"""Gets the index and the result of the command with which the transaction ends, and the bytes of room for outcomes.
The index is 0 if there is no such command.  Returns the outcomes to be carried."""


class StorageUse(NamedTuple):
    """This is the room that a storage needs, and has."""

    size: int
    """Bytes that a snapshot of it takes, also on that file's disk."""
    free: int | None
    """Bytes on that disk; None if it does not tell."""


class TransactionalStorage(Protocol):
    """This storage holds the state of a machine that runs in a thread.  A host offers it as ``MachineHost.storage``."""

    # ------------------------------------------------------------------------------------ the start and the end

    workers: Sequence[Worker]
    """Further threads that use it, and for which closing waits."""

    async def claim(self, claim: "Claim", in_thread: Callable[[Callable[[], None]], Awaitable[None]]) -> None:
        """The directory is locked, and ``applied_index`` comes next.  Raises what ``open_node`` may raise."""

    def close(self) -> None:
        """Runs after ``node_closed``, in the same thread, and also if that has raised."""

    # ------------------------------------------------------------------------------------ transactions

    gather_seconds: float
    """So long, a follower without callers lets entries gather between two batches."""

    def batch(self) -> AbstractContextManager[None]:
        """The machine's thread applies entries in the block.  Its end raises StorageError."""
        ...

    def reach(self, index: LogIndex) -> None:
        """In such a batch: the state is that of this entry.  Raises StorageError."""

    def carry_outcomes(self, before_commit: BeforeCommit) -> None:
        """Call this function before each commit, while ``carries_outcomes``.  See ``applying/machine_notes.py``."""

    def carries_outcomes(self) -> bool:
        """Does each commit keep the outcomes of sessions?  Runs in the machine's thread."""
        ...

    def carried_outcomes(self) -> bytes:
        """Those of the last commit before the start.  For any thread."""
        ...

    # ------------------------------------------------------------------------------------ migrations

    def take_format(self, number: int, entry: Committed[None]) -> None:
        """It has this format after this entry.  Runs in the machine's thread.  Raises StorageError."""

    def is_blank(self) -> bool:
        """Is it of no use before the first switch?  Then the leader holds commands back, however long that takes."""
        ...

    def record_of(self, version: int) -> bytes:
        """The data of the no-op entry that a leader appends when it has switched to this version."""
        ...

    # ------------------------------------------------------------------------------------ the status

    room_advice: str
    """How an operator makes the state smaller, when a disk is nearly full."""

    def measure(self) -> StorageUse | None:
        """None if it cannot tell.  Blocks, in any thread."""

    def remedy_for_damage(self) -> str:
        """Empty unless a snapshot or a digest has found it damaged."""
        ...
