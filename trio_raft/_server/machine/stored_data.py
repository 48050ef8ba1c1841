"""Refuses to start a replicated class that would break the stored data (C8).

The node keeps an outline of the class in its notes.  If that has changed, it decodes its snapshot and its log once,
before it serves.  So a method or an attribute may go as soon as no stored data has it, and not before.
"""

from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from typing import Any, cast

import attrs

from trio_raft._calls.machine_types import DeclaredByMethods, Host
from trio_raft._calls.session_table import take_sessions
from trio_raft._errors import ConfigurationError, RaftError
from trio_raft._runtime.environment import RunBlocking, Worker
from trio_raft._server.core.notes import Notes
from trio_raft._types.entry import COMMAND_ID_BYTES, Entry, EntryKind, LogIndex, sequence_of
from trio_raft.abc import LogStore, Recovered, SnapshotStore, StateMachine, StoredSnapshot

READ_BYTES = 1 << 20


def declared_part(machine: object) -> DeclaredByMethods | None:
    """The machine, or its guest, if that is a replicated class."""
    own = machine.own if isinstance(machine, Host) else machine
    return own if isinstance(own, DeclaredByMethods) else None


def require_defaults(machine: StateMachine[Any, Any]) -> None:
    """Raises ConfigurationError if the state of a replicated class was changed before a node got it."""
    own = declared_part(machine)
    if own is not None and (title := own._raft_changed_attribute()):  # noqa: SLF001
        raise ConfigurationError(
            "",
            f"{title} does not have its default, so this replica would differ from the others. Pass a new instance, "
            f"and change its state only by commands",
        )


@attrs.frozen
class StoredData:
    """What a node has found at its start."""

    log: LogStore[Any, Any, Any]
    recovered: Recovered
    snapshots: SnapshotStore
    snapshot: StoredSnapshot | None
    run_blocking: RunBlocking


async def require_readable(machine: object, decode: Callable[[bytes], object], stored: StoredData) -> None:
    """Raises ConfigurationError, and the errors of reading.  ``decode``: for the machine's commands."""
    own = declared_part(machine)
    if own is None:
        return
    notes = Notes(stored.log, "class", stored.recovered.incarnation)
    earlier = await stored.run_blocking(Worker.JOURNAL, _read_outline, notes)
    outline = own._raft_outline(earlier)  # noqa: SLF001
    if outline == earlier:
        return
    try:
        has_commands = await _decode_log(stored, decode)
        if stored.snapshot is not None:
            await stored.run_blocking(
                Worker.SNAPSHOT, _decode_snapshot, stored.snapshots, stored.snapshot, machine, own
            )
        if not has_commands and stored.snapshot is None:
            outline = own._raft_outline(b"")  # noqa: SLF001
        elif earlier:
            own._raft_require_same_defaults(earlier)  # noqa: SLF001
    except ValueError as error:
        problem = f"{type(own).__name__} does not fit the stored data, which was left as it is: {error}"
        raise ConfigurationError("", problem) from None
    with suppress(RaftError):  # Then the next start checks again.
        await stored.run_blocking(Worker.JOURNAL, notes.replace, [outline])


async def _decode_log(stored: StoredData, decode: Callable[[bytes], object]) -> bool:
    """True if it has a command after the snapshot."""
    has_commands = False
    index = max(stored.recovered.base.index, stored.snapshot.position.index if stored.snapshot else 0)
    while index < stored.recovered.last_index:
        plan = stored.log.plan_read(LogIndex(index + 1), stored.recovered.last_index, max_bytes=READ_BYTES)
        entries = await stored.run_blocking(Worker.READ, stored.log.execute_read, plan)
        has_commands |= await stored.run_blocking(Worker.READ, _decode_all, entries, decode)
        index = entries[-1].index
    return has_commands


def _decode_snapshot(store: SnapshotStore, snapshot: StoredSnapshot, machine: object, own: DeclaredByMethods) -> None:
    with closing(store.read(snapshot)) as reader:
        pieces: Iterable[bytes] | None = reader.state()
        if snapshot.meta.has_sessions:
            _, pieces = take_sessions(cast("Any", pieces))
        if isinstance(machine, Host):
            pieces = machine.guest_state(cast("Any", pieces))
        if pieces is not None:
            own._raft_require_readable(pieces)  # noqa: SLF001


def _read_outline(notes: Notes) -> bytes:
    with suppress(RaftError, ValueError):
        [outline] = notes.read()
        return cast("bytes", outline)
    return b""


def _decode_all(entries: Iterable[Entry], decode: Callable[[bytes], object]) -> bool:
    """True if one of them is a command.  Raises ValueError."""
    has_commands = False
    for entry in entries:
        if entry.kind is EntryKind.COMMAND:
            data = entry.data
        elif entry.kind is EntryKind.SESSION_COMMAND and sequence_of(entry.data):
            data = entry.data[COMMAND_ID_BYTES:]
        else:
            continue
        has_commands = True
        try:
            decode(data)
        except ValueError as error:
            raise ValueError(f"in entry {entry.index} of the log, {error}") from None
    return has_commands
