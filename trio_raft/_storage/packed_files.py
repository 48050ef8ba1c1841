"""Recognise backups that are compressed or archived.

The tools do not unpack such a file, but say how to, so that nobody suspects damage.
"""

from pathlib import Path
from typing import NamedTuple

from trio_raft._errors import RaftError, SnapshotCorrupt

MAX_MAGIC_BYTES = 512
"""How many of a file's first bytes suffice to recognise each known compression or archive format."""


class Packing(NamedTuple):
    offset: int
    magic: bytes
    description: str
    unpack: str
    """The shell command that unpacks a file of this format to standard output."""


_PACKINGS = (
    Packing(257, b"ustar", "a tar archive", "tar -xOf"),  # First, because it begins with any file name.
    Packing(0, b"\x1f\x8b", "compressed with gzip", "gzip -dc"),
    Packing(0, b"\x28\xb5\x2f\xfd", "compressed with zstd", "zstd -dc"),
    Packing(0, b"\xfd7zXZ\0", "compressed with xz", "xz -dc"),
    Packing(0, b"BZh", "compressed with bzip2", "bzip2 -dc"),
    Packing(0, b"\x04\x22\x4d\x18", "compressed with lz4", "lz4 -dc"),
    Packing(0, b"PK\x03\x04", "a zip archive", "unzip -p"),
)


class NotASnapshot(SnapshotCorrupt):
    """The file is not a snapshot, though it may well be intact.  ``problem`` says what it is, and what to do."""

    def __init__(self, path: Path, *, problem: str) -> None:
        RaftError.__init__(self, f"{path} {problem}")
        self.path = path
        self.offset = 0
        self.problem = problem


def packing_of(beginning: bytes) -> Packing | None:
    """The compression or archive format of a file that begins with these bytes; None if none is recognised."""
    return next((each for each in _PACKINGS if beginning.startswith(each.magic, each.offset)), None)
