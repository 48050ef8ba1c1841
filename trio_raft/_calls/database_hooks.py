"""What a node asks only of a machine whose state is a database with transactions: ``ReplicatedSQLite``."""

from abc import abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Protocol, TypeVar

from trio_raft._types.entry import LogIndex

T = TypeVar("T")


class Owner(NamedTuple):
    """The data directory to which a database belongs."""

    cluster_id: str
    node_id: str
    incarnation: str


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
    def _raft_claim(self, owner: Owner) -> None:
        """The node is about to start.  Raises ConfigurationError if the database does not fit it, and StorageError."""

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
    def _raft_as_transaction(self, command: Callable[..., Any]) -> Callable[..., Any]:
        """What a program gets for a command that it calls on the instance, as in a unit test."""
