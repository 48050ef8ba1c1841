"""The files of a state machine with its own storage: where they are, and what a crash leaves of them.

A killed process leaves its files as the operating system has them.  So a copy of the directory, an *image*, stands for
``kill -9`` at that moment, and the machine can go on.  It does not stand for a power failure.

House rule: only directories that were made here are written or removed.
"""

import io
import os
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import cast

Image = Mapping[Path, bytes | None]
"""A copy of a directory: the content of each file by its relative path, with None for a subdirectory."""

MAX_IMAGES = 16
"""The most crash states of a directory that are collected in one call of the state machine.  Each costs a restart."""

_SQLITE_HEADER = b"SQLite format 3\0"

_IN_MEMORY = (str, bytes, list, dict, set)
"""The types whose methods are skipped when watching for writes: they are called often, and change no file."""


class Directory:
    """A temporary directory for the files of one state machine."""

    def __init__(self, image: Image) -> None:
        self.path = Path(tempfile.mkdtemp(prefix="trio_raft-machine-"))
        self._fill(image)

    def go_back(self, image: Image) -> None:
        """Replace all files by those in ``image``, an earlier copy of the directory."""
        self.remove()
        self.path.mkdir(mode=0o700)
        self._fill(image)

    def _fill(self, image: Image) -> None:
        for name, content in sorted(image.items()):
            if content is None:
                (self.path / name).mkdir()
            else:
                (self.path / name).write_bytes(content)

    def image(self) -> Image:
        """Copy the directory's files into memory, as a crash of the process would leave them now."""
        found: dict[Path, bytes | None] = {}
        for path in self.path.rglob("*"):
            with suppress(FileNotFoundError):  # A database may have a thread that removes files.
                found[path.relative_to(self.path)] = None if path.is_dir() else path.read_bytes()
        return found

    @contextmanager
    def watched(self) -> Iterator[list[Image]]:
        """Collect the different states in which a crash during the block could leave the directory.

        Only C functions write, so the directory is copied before each call of one.
        """
        images, profiler = [self.image()], sys.getprofile()

        def look(_frame: FrameType, event: str, function: object) -> None:
            may_write = event == "c_call" and not isinstance(getattr(function, "__self__", None), _IN_MEMORY)
            if may_write and len(images) < MAX_IMAGES and (image := self.image()) != images[-1]:
                images.append(image)

        sys.setprofile(look)
        try:
            yield images
        finally:
            # The profiler of cProfile is not callable, and cannot be set again.
            sys.setprofile(profiler if callable(profiler) else None)

    def remove(self) -> None:
        """Remove the directory with all its files."""
        shutil.rmtree(self.path, ignore_errors=True)


def path_in(value: object, *, is_storage: bool = False) -> Path | None:
    """The file or directory that ``value`` names, if any.  A string must look like a path, unless ``is_storage``."""
    if isinstance(value, io.IOBase | tempfile.TemporaryDirectory):
        return path_in(getattr(cast("object", value), "name", None))
    if isinstance(value, os.PathLike):
        return Path(os.fsdecode(cast("os.PathLike[str]", value)))
    if isinstance(value, str) and (is_storage or _can_be_file(value)):
        return Path(value)
    return None


def _can_be_file(text: str) -> bool:
    return os.path.isdir(os.path.dirname(text)) if os.sep in text else "." in text and os.path.exists(text)


def sqlite_files(paths: Iterable[Path]) -> Iterator[Path]:
    """The SQLite databases among these files, and in these directories."""
    for path in dict.fromkeys(paths):
        files = sorted(path.rglob("*")) if os.path.isdir(path) else [path]
        yield from filter(_is_database, files)


def _is_database(path: Path) -> bool:
    with suppress(OSError):
        if os.path.isfile(path):
            with path.open("rb") as file:
                return file.read(len(_SQLITE_HEADER)) == _SQLITE_HEADER
    return False
