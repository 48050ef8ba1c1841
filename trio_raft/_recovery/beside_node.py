"""Read a data directory without its lock, so that its node can run and restart meanwhile.

A write or a compaction can make the files look damaged to a reader, who then reads them again.  A busy node
would outrun a slow reader every time, so that one holds the files open (``HeldFiles``).

House rule: only a directory without a running node is reported as damaged.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from trio_raft._errors import LogCorrupt, RecoveryRefused, SnapshotCorrupt, StorageError
from trio_raft._recovery.directories import is_in_use, names_in
from trio_raft._storage.files import OfflineFiles, OsFiles

T = TypeVar("T")

MAX_ATTEMPTS = 10
"""How often the directory of a running node is read."""

MAX_HELD_FILES = 100
"""The most files of each kind that are held open, the oldest first.  Some systems allow only 256 descriptors."""


class HeldFiles(OsFiles):
    """One directory with the files that it had at first.  They stay readable after its node has removed them."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._names = sorted(names_in(OsFiles(), directory))
        self._held: dict[Path, int] = {}
        for suffix in ".segment", ".snapshot":
            for path in [directory / name for name in self._names if name.endswith(suffix)][:MAX_HELD_FILES]:
                with suppress(OSError):  # The reader meets the error itself, if it needs the file.
                    self._held[path] = super().open(path, write=False)

    def list_directory(self, path: Path) -> list[str]:
        return list(self._names) if path == self._directory else super().list_directory(path)

    def open(self, path: Path, *, write: bool) -> int:
        return self._held[path] if path in self._held else super().open(path, write=write)

    def close(self, descriptor: int) -> None:
        if descriptor not in self._held.values():
            super().close(descriptor)

    def release(self) -> None:
        """Close the held files."""
        while self._held:
            super().close(self._held.popitem()[1])


def read_beside_node(files: OfflineFiles, directory: Path, read: Callable[[], T]) -> T:
    """Return what ``read`` returns, and call it again if the directory's node may have made it fail.

    Raises RecoveryRefused if every attempt fails beside a running node, and otherwise what ``read`` raises.
    """
    problem = ""
    may_have_run = True
    for _ in range(MAX_ATTEMPTS):
        try:
            return read()
        except (LogCorrupt, SnapshotCorrupt, StorageError) as error:
            is_running = is_in_use(files, directory)
            if not is_running and not may_have_run:
                raise
            may_have_run = is_running
            problem = f"{error.path}: {error.problem}"
    raise RecoveryRefused(
        f"{directory} could not be read in {MAX_ATTEMPTS} attempts, perhaps because its node keeps changing it "
        f"({problem}). Try again, or stop the node"
    )
