"""Decides whether two of the user's state machines hold the same state, for ``check_machine`` and the simulator.

If their class defines ``__eq__``, this decides.  Otherwise all their attributes decide, also those of objects inside
(``value_comparison``), and the rows of their SQLite databases (``sqlite_rows``).  Two things are no part of a state:
where its files are, and the index and term that are stored with it.
"""

import os
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

import attrs

from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._server.machine.host import host_of, takes_snapshots
from trio_raft._types.entry import LogIndex, Term
from trio_raft.abc import Committed, SavedState, StateMachine
from trio_raft.testing._checks.object_graph import fields
from trio_raft.testing._checks.sqlite_rows import connections_of, database_of, rows_of
from trio_raft.testing._checks.value_comparison import Parts, compare, parts, values_in
from trio_raft.testing._checks.value_equality import are_equal
from trio_raft.testing._world.machine_files import path_in
from trio_raft.testing._world.own_storage import MakeMachine, Storage

AnyMachine = StateMachine[Any, Any]
AnswerT = TypeVar("AnswerT")

DEFINE_EQUALITY = (
    "If this attribute is not part of the state, define `__eq__` in the class, and compare only what is part of it."
)

_METHODS = ("apply", "snapshot", "restore")
"""The methods that the simulation replaces on each machine instance.  They are ignored when attributes are compared."""


class Compared:
    """A state machine and its storage, prepared for comparison.  Create this before the machine applies any entry."""

    def __init__(self, machine: AnyMachine, storage: Storage) -> None:
        self.machine = machine
        self.storage = storage
        self._paths: dict[str, Path] = {}
        """The file system paths in the new machine's attributes, keyed by ``repr``.

        A new machine has no replicated data yet, so these paths say where its files are.
        """
        if storage.directory is None:
            for value in values_in(self.attributes()):
                if path := path_in(value, is_storage=value is storage.value):
                    self._paths[repr(value)] = path
        self._path_places: Parts = {}
        if self._paths:
            with suppress(Exception):  # A machine with ``__eq__`` may have attributes that cannot be described.
                first = self._attribute_parts()
                self._path_places = {place: text for place, text in first.items() if text in self._paths}

    @property
    def has_storage(self) -> bool:
        """Whether some of the machine's state may be outside its attributes, such as in files or a database."""
        return self.storage.is_kept or bool(self._paths) or _has_database(self.machine)

    def attributes(self) -> dict[str, Any]:
        """The machine's data attributes, by name."""
        return {name: value for name, value in fields(self.machine).items() if name not in _METHODS}

    def parts(self) -> Parts:
        """Describe the machine's attributes and SQLite rows as a flat dict, leaving out the location of its files."""
        found = {
            place: "its first path" if self._path_places.get(place) == text else text
            for place, text in self._attribute_parts().items()
        }
        return {**self._without_location(found), **self.rows()}

    def rows(self) -> Parts:
        """Describe the rows of the machine's SQLite databases as a flat dict."""
        # A directory that the machine has found by itself may hold the files of others, too.
        files = [path for path in self._paths.values() if os.path.isfile(path)]
        own = [] if self.storage.path is None else [self.storage.path]
        return self._without_location(rows_of(self.machine, [*own, *files]))

    def _attribute_parts(self) -> Parts:
        return {place: text for name, value in self.attributes().items() for place, text in parts(value, name).items()}

    def _without_location(self, found: Parts) -> Parts:
        location = self.storage.location
        if not location:
            return found
        return {place: text for place, text in found.items() if location not in place and location not in text}


@attrs.frozen
class Equality:
    """The rules for comparing the states of machines that come from the same factory."""

    by_method: bool
    """Whether machines are compared with their own ``__eq__``, rather than by their attributes and rows."""
    ignored: Collection[str] = ()
    """The access paths of attributes and row values that may differ between equal states, such as a stored index."""

    def parts(self, one: Compared) -> Parts:
        """Describe the state of the machine ``one`` as a flat dict, without the keys in ``ignored``."""
        return self._relevant(one.parts())

    def difference(self, one: Compared, other: Compared, names: tuple[str, str]) -> str:
        """A few lines on how the two states differ; empty if they are equal.  Raises what their ``__eq__`` raises.

        ``names`` says where each state was seen, for example ("after a restore", "without").
        """
        if self.by_method:
            if are_equal(one.machine, other.machine):
                return ""
            lines = compare(self.parts(one), self.parts(other), names=names)
            return lines or f"  {type(one.machine).__name__}.__eq__ says that two machines with equal attributes differ"
        if _have_equal_attributes(one, other):
            return self.row_difference(one, other, names)
        return compare(self.parts(one), self.parts(other), names=names)

    def row_difference(self, one: Compared, other: Compared, names: tuple[str, str]) -> str:
        """Describe how the SQLite rows of the two machines differ; empty if they are equal."""
        return compare(self._relevant(one.rows()), self._relevant(other.rows()), names=names)

    def _relevant(self, found: Parts) -> Parts:
        return {place: text for place, text in found.items() if place not in self.ignored}


def _has_database(machine: AnyMachine) -> bool:
    return bool(connections_of(machine)) or database_of(machine) is not None


def _have_equal_attributes(one: Compared, other: Compared) -> bool:
    """Whether the two machines' attributes are equal; False if comparing them raises.

    This is faster than comparing ``parts``.  It also skips fields that a dataclass or the like excludes from ``==``.
    """
    with suppress(Exception):
        return are_equal(one.attributes(), other.attributes())
    return False


def find_equality(one: Compared, other: Compared) -> Equality:
    """Work out how to compare machines of this kind by experimenting on two new ones, which are unusable afterwards."""
    by_method = defines_equality(one.machine)
    if not one.has_storage:
        return Equality(by_method)
    with suppress(Exception):  # The later comparison of two states reports the error.
        # The ``__eq__`` of a dataclass compares paths and connections, too.
        by_method = by_method and bool(one.machine == other.machine)
    return Equality(by_method, _position_places(one, other))


def defines_equality(machine: AnyMachine) -> bool:
    """Whether the class defines ``__eq__``."""
    return type(machine).__eq__ is not object.__eq__


def _position_places(one: Compared, other: Compared) -> set[str]:
    """Find the attributes and row values where a machine stores its index and term, in its first and last version."""
    places: set[str] = set()
    # If a new machine is not empty, its storage belongs to another one.
    if one.machine.applied_index() or not takes_snapshots(host_of(one.machine)):
        return places
    with suppress(Exception):  # The checks of snapshots report the error.
        places |= _restore_apart(one, other, version=FIRST_VERSION, index=1)
    with suppress(Exception):
        latest = host_of(one.machine).code().announced
        if latest > FIRST_VERSION:
            for each in (one, other):
                host_of(each.machine).switch_version(Committed(LogIndex(3), Term(3), None, version=latest))
            places |= _restore_apart(one, other, version=latest, index=4)
    return places


def _restore_apart(one: Compared, other: Compared, *, version: int, index: int) -> set[str]:
    """Restore the same state into both machines at different log positions; return the names of values that differ."""
    for each in (one, other):
        host_of(each.machine).set_version(version)
    written_in = one.machine.state_version
    pieces = list(one.machine.snapshot())
    for position, each in enumerate((one, other), start=index):
        each.machine.restore(SavedState(LogIndex(position), Term(position), written_in, iter(pieces)))
    return {place for place, _ in one.parts().items() ^ other.parts().items()}


@contextmanager
def spare(make_machine: MakeMachine) -> Iterator[Compared]:
    """Yield a throwaway state machine on an empty storage.  Files that were made for it are removed after the block."""
    with closing(Storage(make_machine)) as storage:
        machine = storage.open(make_machine)
        try:
            if storage.is_kept:
                machine.applied_index()  # A node asks this first, so the machine may open its storage only now.
            yield Compared(machine, storage)
        finally:
            if storage.directory is not None:
                close_machine(machine)


def ask_new(make_machine: MakeMachine, question: Callable[[AnyMachine], AnswerT]) -> AnswerT:
    """Call ``question`` with a throwaway state machine, for example to learn its types, and return the result.

    Faster than ``spare``.
    """
    with closing(Storage(make_machine)) as storage:
        machine = storage.open(make_machine)
        try:
            return question(machine)
        finally:
            if storage.directory is not None:
                close_machine(machine)


def close_machine(machine: AnyMachine) -> None:
    """Call ``node_closed``, and close the SQLite connections that it leaves open."""
    with suppress(Exception):
        machine.node_closed()
    close_connections(machine)


def close_connections(machine: AnyMachine) -> None:
    """Close the machine's storage and SQLite connections, as the end of its process would."""
    if (storage := host_of(machine).storage) is not None:
        storage.close()
    for connection in connections_of(machine):
        with suppress(Exception):  # The connection may belong to another thread.
            connection.close()
