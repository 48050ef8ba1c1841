"""Storage of a state machine that outlives its node (``StateMachine.applied_index``).

The simulator and ``check_machine`` accept the same kinds of state machine factory:

    the user passes                       and each machine gets
    a function without arguments          nothing
    a function that requires one          a path in a temporary directory
    an ``OwnStorage``                     what its ``storage()`` has made
"""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import MethodType
from typing import Any, Generic, TypeVar, cast

from trio_raft._values.annotations import signature_of
from trio_raft.abc import StateMachine
from trio_raft.testing._world.machine_files import Directory, Image, path_in

MachineT = TypeVar("MachineT", bound=StateMachine[Any, Any])
StorageT = TypeVar("StorageT")

MachineFactory = Callable[[], MachineT] | Callable[[Path], MachineT]
MakeMachine = MachineFactory[StateMachine[Any, Any]]


class OwnStorage(Generic[MachineT]):
    """Runs a machine that stores its state itself: ``running_cluster(OwnStorage(Counter, dict))``.

    ``storage()`` makes an empty storage, such as a dict or an SQLite connection to ``":memory:"``.  Each member has
    one, and each start of the member calls ``machine(storage)`` with it.  The checks make some more, to compare states.
    Nothing here closes a storage.  A class or function that takes a path needs no ``OwnStorage``: pass it as it is.

    A crash comes between two calls of the machine, and leaves the storage as it is.  A member whose disk is wiped or
    replaced by an old copy gets an empty storage.
    """

    def __init__(self, machine: Callable[[StorageT], MachineT], storage: Callable[[], StorageT]) -> None:
        self._machine: Callable[[Any], MachineT] = machine
        self._storage: Callable[[], object] = storage

    def __call__(self) -> MachineT:
        """Make a state machine on a new, empty storage."""
        return self.on_new_storage()()

    def on_new_storage(self) -> Callable[[], MachineT]:
        """A function that makes machines, all on the same new storage."""
        return partial(self._machine, self._storage())


class Storage:
    """Where the successive state machines of one member keep their own state across restarts.

    If the machines take a path, ``image`` gives the initial files of their directory.
    """

    def __init__(self, make_machine: MakeMachine | None = None, image: Image | None = None) -> None:
        own_way = _own_way_of(make_machine)
        self.directory = Directory(image or {}) if make_machine is not None and needs_path(make_machine) else None
        self.is_kept = self.directory is not None or isinstance(make_machine, OwnStorage)
        """Whether the state machines get a storage that survives restarts."""
        self.value: Any = None
        """The argument for the state machine factory: a path, or the storage object of an ``OwnStorage``."""
        self.path: Path | None = None
        """The file or directory that only this member's state machines use, if one is known."""
        self.location = ""
        """A string that occurs in every path to this storage's files, and in nothing else; empty if unknown."""
        self.classes: set[type] = set()
        """The classes of the members' state machines that have used this storage."""
        self._by_subclass: Callable[[], Any] | None = None
        """The state machine factory from an ``OwnStorage`` subclass that overrides ``on_new_storage``, if any."""
        if self.directory is not None:
            self.value = self.directory.path / "state"
            self.path = self.directory.path
            self.location = self.directory.path.name
        elif own_way is not None:
            self._by_subclass = own_way()
        elif isinstance(make_machine, OwnStorage):
            self.value = make_machine._storage()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
            self.path = path_in(self.value)
            if self.path is not None and self.path.is_absolute():
                self.location = os.fspath(self.path)

    def open(self, make_machine: MachineFactory[MachineT]) -> MachineT:
        """Make a state machine on this storage.  After an upgrade, ``make_machine`` differs from the first factory."""
        if self._by_subclass is not None:
            return cast("MachineT", self._by_subclass())
        if isinstance(make_machine, OwnStorage):
            own = cast("OwnStorage[MachineT]", make_machine)
            return own._machine(self.value)  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        make = cast("Callable[..., MachineT]", make_machine)
        return make(self.value) if self.is_kept and needs_path(make) else make()

    def close(self) -> None:
        """Remove the temporary directory, if this storage created one."""
        if self.directory is not None:
            self.directory.remove()


def _own_way_of(make_machine: object) -> Callable[[], Callable[[], Any]] | None:
    """The ``on_new_storage`` of a subclass of ``OwnStorage`` that overrides it."""
    kind = type(make_machine)
    is_overridden = getattr(kind, "on_new_storage", None) is not vars(OwnStorage)["on_new_storage"]
    if OwnStorage in kind.__mro__ and is_overridden:
        return cast("OwnStorage[Any]", make_machine).on_new_storage
    return None


def needs_path(make_machine: Callable[..., object]) -> bool:
    """Whether ``make_machine`` requires exactly one argument, which is taken to be a path."""
    for arguments in ((), ("path",)):
        with suppress(TypeError, ValueError):
            # A decorator may supply the arguments of the function that it wraps.
            signature_of(_constructor(make_machine), follow_wrapped=False).bind(*arguments)
            return bool(arguments)
    return False


def _constructor(make_machine: Callable[..., object]) -> Callable[..., object]:
    """The callable whose signature shows the arguments of ``make_machine``: for a class, usually its ``__init__``.

    Python 3.11.2 gives a class the signature of an inherited ``__new__``, even if a nearer base has ``__init__``.
    """
    for base in make_machine.__mro__ if isinstance(make_machine, type) else ():
        if "__new__" in vars(base):
            break
        if "__init__" in vars(base):
            return MethodType(vars(base)["__init__"], make_machine)
    return make_machine
