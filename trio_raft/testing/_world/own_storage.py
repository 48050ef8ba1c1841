"""Storage of a state machine that outlives its node (``StateMachine.applied_index``)."""

from collections.abc import Callable
from functools import partial
from typing import Any, Generic, TypeVar

from trio_raft.abc import StateMachine

MachineT = TypeVar("MachineT", bound=StateMachine[Any, Any])
StorageT = TypeVar("StorageT")


class OwnStorage(Generic[MachineT]):
    """Runs a machine that stores its state itself: ``running_cluster(OwnStorage(Counter, dict))``.

    ``storage()`` makes an empty storage, such as a dict or an SQLite connection to ``":memory:"``.  Each member has
    one, and each start of the member calls ``machine(storage)`` with it.  The checks make some more, to compare states.
    Nothing here closes a storage.

    A crash comes between two calls of the machine, and leaves the storage as it is.  A member whose disk is wiped or
    replaced by an old copy gets an empty storage.
    """

    def __init__(self, machine: Callable[[StorageT], MachineT], storage: Callable[[], StorageT]) -> None:
        self._machine: Callable[[Any], MachineT] = machine
        self._storage: Callable[[], object] = storage

    def __call__(self) -> MachineT:
        """A machine on an empty storage."""
        return self.on_new_storage()()

    def on_new_storage(self) -> Callable[[], MachineT]:
        """A function that makes machines, all on the same new storage."""
        return partial(self._machine, self._storage())


def on_storage_of(node_id: str, machine: OwnStorage[MachineT], storages: dict[str, object]) -> Callable[[], MachineT]:
    """A function that makes machines on this member's storage.  Adds an empty one if the member has none."""
    if node_id not in storages:
        storages[node_id] = machine._storage()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
    return partial(machine._machine, storages[node_id])  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
