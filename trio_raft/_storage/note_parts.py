"""A notes file that is too large to be held in memory is read and written in parts.

The parts go into a *draft*, a temporary file that replaces the notes file once it is whole.  So the file is what one
call of ``LogStore.write_notes`` would have made, and a crash leaves the old notes or the new ones.

House rule: a write that fails gives its space back.  The next start removes a draft that is left.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from trio_raft._storage.files import Files, removed_after_failure, start_errors, storage_errors
from trio_raft._storage.note_files import NoteFiles, draft_path
from trio_raft._storage.open_files import OpenFiles
from trio_raft._storage.snapshot_files import sync_data_directory


class FileParts:
    """Reads one notes file in parts, or replaces it once.  Implements ``NoteParts`` of ``_server/notes.py``."""

    def __init__(self, files: Files, open_files: OpenFiles, notes: NoteFiles, path: Path) -> None:
        self._files = files
        self._open_files = open_files
        self._notes = notes
        self._path = path
        self._draft = draft_path(path)
        self._descriptor: int | None = None
        """The draft's descriptor, from the first write until the draft has replaced the file or has failed."""
        self._size = 0

    def read(self, *, offset: int, size: int) -> bytes:
        with self._open_files, start_errors(), storage_errors(self._path, "reading"):
            return self._notes.read_part(self._path, offset=offset, size=size)

    def write(self, data: bytes, *, sync: bool) -> None:
        with self._using_draft(needed=len(data)) as descriptor:
            if data:
                self._files.write(descriptor, data, offset=self._size)
                self._size += len(data)
            if sync:
                self._files.sync(descriptor)

    def commit(self) -> None:
        with self._using_draft(needed=0) as descriptor:
            self._files.rename(self._draft, self._path)
            self._descriptor = None
            self._notes.adopt(self._path, descriptor)
            sync_data_directory(self._files, self._path.parent)

    def discard(self) -> None:
        # A write may still be using the descriptor, so the store closes it.
        with self._open_files, suppress(OSError):
            self._open_files.check_directory()
            self._files.remove(self._draft)

    @contextmanager
    def _using_draft(self, *, needed: int) -> Iterator[int]:
        """Yield the draft's descriptor, creating the draft if necessary.  If the block fails, remove the draft."""
        with self._open_files, storage_errors(self._path, "writing", needed=needed):
            self._open_files.check_directory()
            if self._descriptor is None:
                self._descriptor = self._notes.create_draft(self._path)
            try:
                with removed_after_failure(self._files, self._draft):
                    yield self._descriptor
            except BaseException:
                self._close()
                raise

    def _close(self) -> None:
        if self._descriptor is not None:
            self._open_files.close_one(self._descriptor)
            self._descriptor = None
