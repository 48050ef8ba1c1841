"""The files behind ``LogStore.read_notes`` and ``write_notes``.  The caller keeps the directory locked."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from trio_raft._storage.files import Files


def read_file(files: Files, path: Path) -> bytes:
    """The whole file; nothing if it does not exist."""
    if path.name not in files.list_directory(path.parent):
        return b""
    with _closing(files, files.open(path, write=False)) as descriptor:
        return files.read(descriptor, size=files.size(descriptor), offset=0)


def append_to_file(files: Files, path: Path, data: bytes, *, sync: bool) -> None:
    """Append to an existing file."""
    with _closing(files, files.open(path, write=True)) as descriptor:
        if data:
            files.write(descriptor, data, offset=files.size(descriptor))
        if sync:
            files.sync(descriptor)


def replace_file(files: Files, path: Path, data: bytes) -> None:
    """Create or replace the file, atomically and durably."""
    new = path.with_name(f"{path.name}.new")
    with suppress(FileNotFoundError):
        files.remove(new)
    with _closing(files, files.create(new)) as descriptor:
        files.write(descriptor, data, offset=0)
        files.sync(descriptor)
    files.rename(new, path)
    files.sync_directory(path.parent)


@contextmanager
def _closing(files: Files, descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        files.close(descriptor)
