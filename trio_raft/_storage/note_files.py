"""The files behind ``LogStore.read_notes`` and ``write_notes``.

A file stays open once it was written.  So an append, which may be due in the middle of an entry, needs no new
descriptor.
"""

from contextlib import suppress
from pathlib import Path

from trio_raft._storage.files import Files
from trio_raft._storage.open_files import OpenFiles


class NoteFiles:
    """Only a user of ``open_files`` may call its methods, and one at a time for each path.  They raise OSError."""

    def __init__(self, files: Files, open_files: OpenFiles) -> None:
        self._files = files
        self._open_files = open_files
        self._descriptors: dict[Path, int] = {}

    def read(self, path: Path) -> bytes:
        """The whole file; nothing if it does not exist."""
        files = self._files
        if path.name not in files.list_directory(path.parent):
            return b""
        descriptor = files.open(path, write=False)
        try:
            return files.read(descriptor, size=files.size(descriptor), offset=0)
        finally:
            files.close(descriptor)

    def append(self, path: Path, data: bytes, *, sync: bool) -> None:
        """Append to an existing file."""
        files = self._files
        if path not in self._descriptors:
            self._descriptors[path] = self._open_files.add(files.open(path, write=True))
        descriptor = self._descriptors[path]
        if data:
            files.write(descriptor, data, offset=files.size(descriptor))
        if sync:
            files.sync(descriptor)

    def replace(self, path: Path, data: bytes) -> None:
        """Create or replace the file, atomically and durably."""
        files = self._files
        if path in self._descriptors:
            self._open_files.close_one(self._descriptors.pop(path))
        new = path.with_name(f"{path.name}.new")
        with suppress(FileNotFoundError):
            files.remove(new)
        descriptor = self._open_files.add(files.create(new))
        try:
            files.write(descriptor, data, offset=0)
            files.sync(descriptor)
            files.rename(new, path)
            files.sync_directory(path.parent)
        except BaseException:
            self._open_files.close_one(descriptor)
            raise
        self._descriptors[path] = descriptor
