"""This module checks that the main file has the pages that checkpoints have copied into it from the WAL.

SQLite no longer reads those from the WAL.  A checkpoint that a reader keeps partial never copies the page with our
index, because each commit changes it.  So a copy of the main file from before differs only in other pages.

The layouts are those of https://www.sqlite.org/walformat.html and https://www.sqlite.org/fileformat2.html.

House rule: open and close nothing, because closing a descriptor would release SQLite's locks.  Read through SQLite's
own descriptors.
"""

import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_WAL_INDEX = struct.Struct("=14xHII8x8s56xI")
"""The start of the -shm: the page size, the committed frames, the database's pages, the salt, the copied frames."""

_WAL_HEADER_BYTES = 32
_FRAME_HEADER_BYTES = 24


class _Copy(NamedTuple):
    """Says where one copied page is in the main file and in the WAL, so that the two can be compared."""

    size: int
    main_offset: int
    wal_offset: int
    salt: bytes
    """The salt of the write-ahead log, which changes whenever that log restarts."""


def lacks_copied_pages(path: Path, wal: int) -> bool:
    """Does the main file lack a page that a checkpoint has copied into it from the WAL?  Raises OSError.

    A connection of this process must have the database open.  ``wal`` is the WAL's file descriptor.
    """
    try:
        main, shm = _descriptors_of(path)
    except (FileNotFoundError, PermissionError, KeyError):  # As on a system that does not list open descriptors.
        return False
    lacking = {
        copy
        for copy in _copies(wal, shm)
        if os.pread(main, copy.size, copy.main_offset) != os.pread(wal, copy.size, copy.wal_offset)
    }
    # Look again: meanwhile, a commit and a checkpoint may have put newer pages into the main file.
    return bool(lacking and lacking & _copies(wal, shm))


def _copies(wal: int, shm: int) -> set[_Copy]:
    """Locate each page whose newest WAL frame counts as copied into the main file."""
    header = os.pread(shm, _WAL_INDEX.size, 0).ljust(_WAL_INDEX.size, b"\0")
    size, frames, pages, salt, copied = _WAL_INDEX.unpack(header)
    if not copied:
        return set()
    size = 65536 if size == 1 else size
    starts = [_WAL_HEADER_BYTES + frame * (_FRAME_HEADER_BYTES + size) for frame in range(frames)]
    newest = {int.from_bytes(os.pread(wal, 4, start), "big"): frame for frame, start in enumerate(starts)}
    return {
        _Copy(size, (page - 1) * size, starts[frame] + _FRAME_HEADER_BYTES, salt)
        for page, frame in newest.items()
        if frame < copied and 1 <= page <= pages
    }


def _descriptors_of(path: Path) -> list[int]:
    """Find the file descriptors that SQLite has open for the main file and the -shm.  Raises OSError and KeyError.

    SQLite closes neither while a connection is left.
    """
    descriptors: dict[tuple[int, int], int] = {}
    for descriptor in sorted(int(each.name) for each in Path("/dev/fd").iterdir()):
        with suppress(OSError):  # The descriptor is closed by now.
            descriptors.setdefault(_identity(os.fstat(descriptor)), descriptor)
    return [descriptors[_identity(Path(f"{path.resolve()}{end}").stat())] for end in ("", "-shm")]


def _identity(file: os.stat_result) -> tuple[int, int]:
    return file.st_dev, file.st_ino
