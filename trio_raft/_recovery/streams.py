"""Standard input, standard output and named pipes, through which a backup travels between machines.

The standard streams are used through their descriptors.  Opening them by name fails for a socket, and after ``sudo``.

House rule: a stream is waited for as long as its other end is open, however slow that is.
"""

import os
import select
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from trio_raft._errors import ConfigurationError
from trio_raft._runtime.platform import require_posix
from trio_raft._storage.files import ExportFiles, storage_errors
from trio_raft._storage.snapshot_files import BLOCK_BYTES

_INPUT = 0
_OUTPUT = 1
_ERRORS = 2

_DESCRIPTORS = {Path("/dev/stdin"): _INPUT, Path("/dev/stdout"): _OUTPUT}

_WITHOUT_TERMINAL = "Run ssh, kubectl exec or docker exec without -t"


def is_stream(path: Path) -> bool:
    """Is ``path`` standard input, standard output or a named pipe, which can be read or written only once?"""
    try:
        return path in _DESCRIPTORS or stat.S_ISFIFO(os.stat(path).st_mode)
    except OSError:
        return False


@contextmanager
def reading(path: Path) -> Iterator[Iterator[bytes]]:
    """Open a stream, and yield its blocks, all full but the last.  Raises ConfigurationError and StorageError."""
    with _opened(path, os.O_RDONLY) as descriptor:
        if os.isatty(descriptor):
            raise ConfigurationError("", f"{path} is a terminal. Pipe a backup into the command. {_WITHOUT_TERMINAL}")
        yield _blocks(descriptor, path)


@contextmanager
def writing(path: Path) -> Iterator[int]:
    """Open a stream, and yield its descriptor for ``write_all``.  Raises ConfigurationError and StorageError."""
    with _opened(path, os.O_WRONLY) as descriptor:
        if os.isatty(descriptor):
            advice = f"Redirect it to a file or a pipe. {_WITHOUT_TERMINAL}"
            raise ConfigurationError("", f"{path} is a terminal, which would garble a backup. {advice}")
        if _gets_messages(descriptor):
            problem = f"standard error goes to {path} too, so messages would end up in the backup"
            raise ConfigurationError("", f"{problem}. Leave out 2>&1")
        yield descriptor


def write_all(descriptor: int, path: Path, blocks: Iterable[bytes | bytearray]) -> None:
    """Write ``blocks`` to a stream, and sync it if it is a file.  Raises StorageError, and what ``blocks`` raises."""
    with storage_errors(path, "writing"):
        for block in blocks:
            _write(descriptor, memoryview(block))
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            ExportFiles().sync(descriptor)


@contextmanager
def _opened(path: Path, flags: int) -> Iterator[int]:
    require_posix()
    with storage_errors(path, "opening"):
        descriptor = os.dup(_DESCRIPTORS[path]) if path in _DESCRIPTORS else os.open(path, flags)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _gets_messages(descriptor: int) -> bool:
    found = os.fstat(descriptor)
    is_device = stat.S_ISCHR(found.st_mode)  # Such as /dev/null.
    return not is_device and os.path.samestat(found, os.fstat(_ERRORS))


def _blocks(descriptor: int, path: Path) -> Iterator[bytes]:
    block = bytearray()
    with storage_errors(path, "reading"):
        while part := _read(descriptor, BLOCK_BYTES - len(block)):
            block += part
            if len(block) == BLOCK_BYTES:
                yield bytes(block)
                block.clear()
    if block:
        yield bytes(block)


def _read(descriptor: int, most: int) -> bytes:
    while True:
        try:
            return os.read(descriptor, most)
        except BlockingIOError:  # The process that has passed us the stream has made it non-blocking.
            select.select([descriptor], [], [])


def _write(descriptor: int, rest: memoryview) -> None:
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:
            select.select([], [descriptor], [])
