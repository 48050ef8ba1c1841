"""What a node asks only of a machine whose state is a database with transactions: ``ReplicatedSQLite``."""

from abc import abstractmethod
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Protocol, TypeVar

from trio_raft._types.entry import LogIndex
from trio_raft.abc import Committed

T = TypeVar("T")


class Owner(NamedTuple):
    """The data directory to which a database belongs."""

    cluster_id: str
    node_id: str
    incarnation: str


class DatabaseNotes(Protocol):
    """What the data directory knows about its database (``_server/core/notes.py``)."""

    def read(self) -> list[Any]:
        """Raises StorageError and LogCorrupt."""
        ...

    def replace(self, notes: Iterable[object]) -> int:
        """Durably.  Raises StorageError and StorageFull."""
        ...


class Claim(NamedTuple):
    """What a node that has locked its directory tells its database."""

    owner: Owner
    notes: DatabaseNotes
    last_index: LogIndex
    """Of its log."""


class DatabaseRead(Protocol):
    """One read of the database, beside the commands."""

    def run(self, function: Callable[[Any], T]) -> T:
        """Call the function with a read-only machine.  Blocks, in any thread.  Raises what the function raises.

        That machine has the state of the last batch that ended before this call, or of a later one.
        """
        ...

    def interrupt(self) -> None:
        """Let ``run`` fail soon, also if it has not begun.  Any thread may call this, at any time.  Never waits."""
        ...


class DatabaseHooks:
    """Programs subclass ``ReplicatedSQLite``, so the names are private."""

    __slots__ = ()

    @abstractmethod
    def _raft_claim(self, claim: Claim) -> None:
        """A file that may be torn is emptied, so that the node builds it again.

        Raises ConfigurationError if the database does not fit the node, DirectoryInUse, and StorageError.
        """

    @abstractmethod
    def _raft_close(self) -> None:
        """Idempotent."""

    @abstractmethod
    def _raft_switch(self, entry: Committed[None]) -> None:
        """Run the migrations up to the entry's version, and ``switch_version``.  Raises what they raise."""

    @abstractmethod
    def _raft_take_second_format(self, entry: Committed[None]) -> None:
        """Its rules hold after this entry.  Raises StorageError."""

    @abstractmethod
    def _raft_patiently(self, call: Callable[[], None]) -> None:
        """Repeat this call of ``expire`` while it lacks file descriptors.  Raises what else it raises."""

    @abstractmethod
    def _raft_batch(self) -> AbstractContextManager[None]:
        """The entries that the block applies share a transaction.  Its end raises StorageError."""

    @abstractmethod
    def _raft_reach(self, index: LogIndex) -> None:
        """In a batch: the state is that of this entry.  Raises StorageError."""

    @abstractmethod
    def _raft_migration_hash(self, version: int) -> str:
        """Of the class's migrations up to this version.  Any thread may ask.  Never waits."""

    @abstractmethod
    def _raft_read(self, time: float) -> DatabaseRead:
        """``time``: the present log time, in seconds since 1970.  Never waits."""

    @abstractmethod
    def _raft_is_blank(self) -> bool:
        """Has it had no table of the program since the node started?  Any thread may ask.  Never waits."""

    @abstractmethod
    def _raft_checking(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        """The bound command or query with this name.  If no node has the instance, it checks its result."""

    @abstractmethod
    def _raft_as_transaction(self, command: Callable[..., Any]) -> Callable[..., Any]:
        """What a program gets for a command that it calls on the instance, as in a unit test."""
