"""This module finds the problems of one server's disks: too little room, and writes that are slow or never end."""

from collections.abc import Callable, Iterator
from contextlib import suppress

import attrs

from trio_raft._errors import is_about_descriptors
from trio_raft._runtime.environment import Worker
from trio_raft._server.core.server import Server
from trio_raft._types.messages import Problem

DISK_SECONDS = 0.2
"""Then the report leaves out the disk."""

LOW_DISK_SEGMENTS = 16
"""With room for fewer log files, or for less than a copy of the data, the disk is nearly full."""


@attrs.frozen
class Space:
    """The bytes of the data directory, and the free ones of its volume."""

    used: int = 0
    free: int | None = None


async def measure(server: Server, measure_disk: Callable[[], tuple[int, int | None]] | None) -> Space:
    """Takes a moment, also while the disk hangs."""
    if measure_disk is not None:
        # In the worker whose delay does least harm, because a hung disk would keep it.
        with server.environment.clock.move_on_after(DISK_SECONDS), suppress(OSError, RuntimeError):  # No thread.
            return Space(*await server.environment.run_blocking(Worker.CERTIFICATES, measure_disk))
    return Space()


def problems(server: Server, space: Space) -> Iterator[Problem]:
    """Those that hold now."""
    used, free = space.used, space.free
    remedy = "Free space or enlarge the volume, without deleting files of the data directory"
    full = server.journal.full
    if full is not None and is_about_descriptors(full):
        remedy = "Raise its limit of open files (ulimit -n), or find out what keeps so many open"
        yield _own(server, "disk_full", "it has no free file descriptors, so it stores nothing new", remedy)
    elif full is not None:
        yield _own(server, "disk_full", "its disk is full, so it stores nothing new", remedy)
    elif free is not None and free < max(used, LOW_DISK_SEGMENTS * server.config.limits.segment_bytes):
        yield _own(server, "disk_low", f"its disk has only {free >> 20} MiB free", remedy, degrades=False)
    # A write that waits for room is overdue too.
    if server.journal.overdue(server.environment.clock.now()) and full is None:
        yield _own(
            server,
            "disk_stalled",
            "the disk of its log is stalled",
            "Check the disk, or replace the member: trio-raft member replace",
        )
    elif (disk := server.journal.slow_disk).is_slow(server.environment.clock.now()):
        yield _own(
            server,
            "disk_slow",
            f"the disk of its log is slow: a write takes {disk.seconds:.2f} s",
            "Check the disk, its I/O limits and what else uses it, or replace the member: trio-raft member replace",
        )


def remedy_for_snapshot(server: Server) -> str:
    """For a snapshot that could not be written."""
    return (
        "Check the free space and the permissions of the data directory, and read the member's log. Until a "
        "snapshot succeeds, the Raft log grows"
    )


def _own(server: Server, code: str, text: str, remedy: str, *, degrades: bool = True) -> Problem:
    return Problem(code, server.node_id, text, remedy, degrades)
