"""A small file in the data directory, in which a leader notes the command that it runs.

``_server/evaluation/suspects.py`` has its layout.  The note has to outlast only the process.

House rule: commands also run without the note, as on a full disk.  So no method here raises, and none syncs.
"""

from contextlib import suppress
from pathlib import Path

from trio_raft._storage.files import OsFiles

NAME = "running-command"


class RunningNote:
    """Reads and overwrites the beginning of the file, which stays open until ``close``.  One thread uses it."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / NAME
        self._files = OsFiles()
        self._descriptor: int | None = None

    def read(self, size: int) -> bytes | None:
        """Up to ``size`` bytes; None if the file cannot be read now."""
        try:
            descriptor = self._open()
            return self._files.read(descriptor, size=min(size, self._files.size(descriptor)), offset=0)
        except OSError:
            return None

    def write(self, data: bytes) -> None:
        with suppress(OSError):
            self._files.write(self._open(), data, offset=0)

    def close(self) -> None:
        descriptor = self._descriptor
        self._descriptor = None
        if descriptor is not None:
            with suppress(OSError):
                self._files.close(descriptor)

    def _open(self) -> int:
        if self._descriptor is None:
            try:
                self._descriptor = self._files.open(self._path, write=True)
            except FileNotFoundError:
                self._descriptor = self._files.create(self._path)
        return self._descriptor
