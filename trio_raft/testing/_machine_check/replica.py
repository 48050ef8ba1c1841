"""One state machine under ``check_machine``: calls it as a node does, and describes its state."""

import math
import weakref
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import cached_property, partial
from typing import Any

import attrs

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.machine_types import command_type
from trio_raft._errors import Rejected, error_text
from trio_raft._server.machine.hooks import expire_of, hooks_of
from trio_raft._server.machine.lifetime import defines_snapshots, next_expiry_of
from trio_raft._types.entry import LogIndex, Term
from trio_raft._values.annotations import signature_of
from trio_raft.abc import Committed
from trio_raft.testing._checks.state_comparison import (
    AnyMachine,
    MakeMachine,
    defines_equality,
    machine_parts,
    restore_state,
    state_difference,
)
from trio_raft.testing._checks.value_comparison import Parts, compare, parts
from trio_raft.testing._machine_check.files import Directory, Image, connections_of
from trio_raft.testing._world.surroundings import Surroundings

FIRST_TIME = 1_800_000_000.0
"""The log time of the first command.  Each further one comes a second later."""

SHOWN = 300
"""Longer texts of exceptions are cut."""


@attrs.frozen
class ApplyOutcome:
    """What ``apply`` did with one command."""

    value: Any
    """The result or the exception."""
    parts: Parts
    """Its description, made before anything else happened."""

    @property
    def failed(self) -> bool:
        """Whether it would stop a node."""
        return isinstance(self.value, Exception) and "raised" in self.parts


class Replicas:
    """Makes replicas with the user's class or function."""

    def __init__(self, make_machine: Callable[..., AnyMachine]) -> None:
        self.make_machine = make_machine
        self.have_files = _needs_path(make_machine)
        self._cleanups: list[Callable[[], object]] = []
        try:
            first = self.new()
            self.codec = CommandCodec[Any](command_type(first.machine))
            expire_of(first.machine)  # Raises for a wrong signature.
        except Exception:
            self.close()
            raise

    def new(self, **surroundings: int) -> "Replica":
        """An empty one."""
        if self.have_files:
            return self.open({}, **surroundings)
        replica = Replica(self, self.make_machine, Surroundings(**surroundings))
        if hooks_of(replica.machine).node_closed:
            self._cleanups.append(weakref.finalize(replica, replica.machine.node_closed))
        return replica

    def open(self, image: Image, **surroundings: int) -> "StoredReplica":
        """One that has started with these files."""
        replica = self.construct(image, **surroundings)
        replica.start()
        return replica

    def construct(self, image: Image, **surroundings: int) -> "StoredReplica":
        """One of which no method was called yet."""
        directory = self.directory(image)
        replica = StoredReplica(self, directory, Surroundings(**surroundings))
        # A check makes thousands, so their files cannot stay open until its end.
        self._cleanups.append(weakref.finalize(replica, _discard, replica.machine, directory))
        return replica

    def directory(self, image: Image) -> Directory:
        """A directory that lasts until ``close``."""
        directory = Directory(image)
        self._cleanups.append(directory.remove)
        return directory

    def close(self) -> None:
        """Close all, and remove their files."""
        for cleanup in reversed(self._cleanups):
            cleanup()

    @cached_property
    def equality_decides(self) -> bool:
        """Whether ``__eq__`` compares states.  That of a dataclass with files compares their paths, too."""
        one, other = self.new(), self.new()
        return defines_equality(one.machine) and (not self.have_files or one.machine == other.machine)

    @cached_property
    def position_places(self) -> Collection[str]:
        """The parts in which a machine stores its index and term.  They may differ between equal states."""
        with suppress(Exception):  # the check of snapshots reports it
            one, other = self.open({}), self.open({})
            if defines_snapshots(one.machine):
                pieces = one.read_snapshot()
                restore_state(one.machine, pieces, version=pieces.version, index=1, term=1)
                restore_state(other.machine, pieces, version=pieces.version, index=2, term=2)
                return {place for place, _ in one.all_parts().items() ^ other.all_parts().items()}
        return ()


class Pieces(list[bytes]):
    """A snapshot, and the ``state_version`` that its machine had."""

    def __init__(self, pieces: Iterable[bytes], version: int) -> None:
        super().__init__(pieces)
        self.version = version


class Replica:
    """A state machine in its surroundings."""

    def __init__(self, replicas: Replicas, make_machine: MakeMachine, here: Surroundings) -> None:
        self._replicas = replicas
        self.here = here
        with here.entered():
            self.machine = make_machine()
        command_type(self.machine)  # Raises for what is no state machine.

    def apply(self, number: int, data: bytes) -> ApplyOutcome:
        """Apply a command, as a node does.  Its number is its index."""
        with self.here.entered():
            try:
                entry = Committed(LogIndex(number), Term(1), self._replicas.codec.decode(data), FIRST_TIME + number)
                self._expire(entry.time, number - 1)
                result = self.machine.apply(entry)
                self._expire(entry.time, number)
            except Rejected as rejection:
                return ApplyOutcome(rejection, {"refused": str(rejection)})
            except Exception as error:
                return ApplyOutcome(error, {"raised": error_text(error)[:SHOWN]})
            return ApplyOutcome(result, parts(result, "result"))

    def pass_time(self, index: int, time: float) -> None:
        """Apply an entry that has no command."""
        with self.here.entered():
            self._expire(time, index)

    def _expire(self, time: float, index: int) -> None:
        if next_expiry_of(self.machine) <= time:
            expire_of(self.machine)(time, LogIndex(index), Term(1))

    def read_snapshot(self, pieces: Iterable[bytes] | None = None, version: int | None = None) -> Pieces:
        """All pieces of a snapshot that was captured earlier with this version, or of one that is captured now."""
        with self.here.entered():
            version = self.machine.state_version if version is None else version
            found: list[Any] = list(self.machine.snapshot() if pieces is None else pieces)
        wrong = next((piece for piece in found if not isinstance(piece, bytes)), None)
        if wrong is not None:
            raise TypeError(f"snapshot() gave {type(wrong).__name__}, not bytes")
        return Pieces(found, version)

    def restore(self, pieces: Pieces, number: int) -> None:
        """Restore a snapshot that was taken after this command."""
        with self.here.entered():
            restore_state(self.machine, pieces, version=pieces.version, index=number)

    def state(self) -> Parts:
        """The parts of the state."""
        return machine_parts(self.machine)

    def difference(self, other: "Replica", names: tuple[str, str]) -> str:
        """A few lines on how the two states differ; empty if they are equal."""
        with self.here.entered():
            return state_difference(self.machine, other.machine, names=names)


class StoredReplica(Replica):
    """A state machine with its own storage, in a directory of its own."""

    def __init__(self, replicas: Replicas, directory: Directory, here: Surroundings) -> None:
        super().__init__(replicas, partial(replicas.make_machine, directory.path / "state"), here)
        self.directory = directory
        self.started_at: int | None = None
        self.expiries: list[tuple[int, float, int]] = []
        """Index and time of each, and ``_changed_at`` then.  A node keeps these in its ``MachineNotes``."""
        self._changed_at = 0
        """The last command that has changed ``next_expiry``."""
        self._next_expiry = math.inf

    def start(self) -> None:
        """Ask what a node asks at its start."""
        with self.here.entered():
            self.started_at, self._next_expiry = self.machine.applied_index(), next_expiry_of(self.machine)

    def resume(self, crashed: "StoredReplica") -> int:
        """The index after which a node goes on.  It makes up for an ``expire`` that has no index to store."""
        self._changed_at = applied = self.started_at or 0
        if hooks_of(self.machine).expiry and "index" not in signature_of(self.machine.expire).parameters:
            self.expiries = list(crashed.expiries)
        done = [index for index, time, changed in self.expiries if changed <= applied and time < self._next_expiry]
        return max([applied, *done])

    def _expire(self, time: float, index: int) -> None:
        due = next_expiry_of(self.machine)
        if due != self._next_expiry:
            self._changed_at = index
        if due <= time:
            self.expiries.append((index, time, self._changed_at))
        super()._expire(time, index)
        self._next_expiry = next_expiry_of(self.machine)

    @property
    def in_transaction(self) -> bool:
        """Whether SQLite waits for a commit."""
        return any(connection.in_transaction for connection in connections_of(self.machine))

    def all_parts(self) -> Parts:
        """Attributes and rows, except those that say where the files are."""
        found = {**machine_parts(self.machine), **self.directory.rows(self.machine)}
        return {place: text for place, text in found.items() if self.directory.path.name not in text}

    def state(self) -> Parts:
        return {place: text for place, text in self.all_parts().items() if place not in self._replicas.position_places}

    def difference(self, other: Replica, names: tuple[str, str]) -> str:
        if not self._replicas.equality_decides:
            return compare(self.state(), other.state(), names=names)
        with self.here.entered():
            if self.machine == other.machine:
                return ""
        return compare(self.state(), other.state(), names=names) or "  __eq__ says that the states differ"


def _needs_path(make_machine: Callable[..., AnyMachine]) -> bool:
    """Whether it cannot be called without an argument, but with one."""
    for arguments in ((), ("path",)):
        with suppress(TypeError, ValueError):
            # A decorator may supply the arguments of the function that it wraps.
            signature_of(make_machine, follow_wrapped=False).bind(*arguments)
            return bool(arguments)
    return False


def close_machine(machine: AnyMachine) -> None:
    """Call ``node_closed``, and close the SQLite connections that it leaves open."""
    for close in (machine.node_closed, *(connection.close for connection in connections_of(machine))):
        with suppress(Exception):  # It may be closed already, or belong to another thread.
            close()


def _discard(machine: AnyMachine, directory: Directory) -> None:
    close_machine(machine)
    directory.remove()
