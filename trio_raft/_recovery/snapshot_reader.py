"""The tools read a snapshot once, from beginning to end, so that it may come from a pipe.

House rule: a block is checked before it is yielded, and a pass ends without an error only if the snapshot is whole.
"""

import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import chain
from pathlib import Path

from trio_raft._errors import ConfigurationError, RecoveryRefused, StorageError
from trio_raft._recovery import streams
from trio_raft._recovery.guarded import is_fenced, read_notes
from trio_raft._server.notes import closing_parts
from trio_raft._storage.files import Files, ReportProgress
from trio_raft._storage.packed_files import NotASnapshot, packing_of
from trio_raft._storage.snapshot_files import SnapshotFile, is_gone, snapshot_errors, stored_snapshot
from trio_raft._storage.snapshot_format import HEADER, HEADER_MAGIC, BadSnapshot, SnapshotEncoder, SnapshotParser
from trio_raft.abc import SnapshotMeta, StoredSnapshot


class CheckingReader:
    """Reads and checks a snapshot in one pass: the header at once, the rest by ``blocks``, ``state`` or ``verify``.

    Make only one such call.  The constructor and the methods raise SnapshotCorrupt, IncompatibleVersion and
    StorageError.
    """

    def __init__(self, path: Path, blocks: Iterator[bytes], *, size: int | None, hashed: bool = True) -> None:
        """Parse the snapshot's header, which must lie in the first of ``blocks``.

        ``size`` is None for a stream.  Without ``hashed``, only checksums are checked, and ``whole`` may not be called.
        """
        self.path = path
        self.size = size
        self._parser = SnapshotParser(keep_state=True, hashed=hashed)
        first = next(blocks, b"")
        self._refuse_other_file(first)
        self.meta = self._parse_header(first)
        self.is_erased = self._parser.is_erased
        self._blocks = chain([first], blocks)

    def blocks(self, what: str, progress: ReportProgress) -> Iterator[bytes]:
        """Yield all bytes of the snapshot file, in checked blocks."""
        return (block for block, _ in self._parse(what, progress))

    def state(self, what: str, progress: ReportProgress) -> Iterator[bytes]:
        """Yield the state that the snapshot holds, in checked chunks."""
        return (piece for _, pieces in self._parse(what, progress) for piece in pieces)

    def verify(self, progress: ReportProgress) -> StoredSnapshot:
        """Read the snapshot to its end only to check it, and return its description."""
        for _ in self._parse("reading the snapshot", progress):
            pass
        return self.whole()

    def whole(self) -> StoredSnapshot:
        """Describe the snapshot, with its size and digest.  Call this after it has been read to its end."""
        with snapshot_errors(self.path):
            return stored_snapshot(self._parser, self.path)

    def _parse(self, what: str, progress: ReportProgress) -> Iterator[tuple[bytes, list[bytes]]]:
        parsed = self._parser.size  # The header is parsed already.
        for block in self._blocks:
            with self._explaining(block):
                pieces = self._parser.feed(memoryview(block)[parsed:])
            parsed = 0
            yield block, pieces
            if self.size is not None:
                progress(what, self._parser.size, self.size)
        with snapshot_errors(self.path):
            self._parser.check_end()

    def _parse_header(self, first: bytes) -> SnapshotMeta:
        with self._explaining(first):
            self._parser.feed(first[: HEADER.size])
            if len(first) >= HEADER.size:
                _, _, length, _ = HEADER.unpack_from(first)
                self._parser.feed(first[HEADER.size : HEADER.size + length])
            if self._parser.meta is None:
                self._parser.check_end()
                raise AssertionError(f"{self.path} ends without a header")
        return self._parser.meta

    def _refuse_other_file(self, first: bytes) -> None:
        if first.startswith(HEADER_MAGIC):
            return
        if packing := packing_of(first):
            file = "FILE" if self.size is None else shlex.quote(str(self.path))
            pipe = f"{packing.unpack} {file} | trio-raft snapshot restore - ..."
            advice = f"Unpack it first, or pipe it into snapshot restore, snapshot verify or export: {pipe}"
            raise NotASnapshot(self.path, problem=f"is {packing.description}. {advice}")
        if first.startswith(b"SQLite format 3\0"):
            advice = "To make a cluster from it, use trio-raft import"
            raise NotASnapshot(self.path, problem=f"is an SQLite database, and no backup. {advice}")
        if not first and self.size is None:
            advice = "See whether the command that writes to it has failed. kubectl exec and docker exec need -i"
            raise NotASnapshot(self.path, problem=f"is empty. {advice}")

    @contextmanager
    def _explaining(self, block: bytes) -> Iterator[None]:
        """Add the likely cause to a parse error, if the bytes of ``block`` show how they were garbled in transit."""
        with snapshot_errors(self.path):
            try:
                yield
            except BadSnapshot as error:
                raise BadSnapshot(error.problem + _cause_in(block, error), offset=error.offset) from error


@contextmanager
def read_snapshot(files: Files, path: Path) -> Iterator[CheckingReader]:
    """Open a snapshot in a regular file.  It stays readable if a node removes it.  Raises as ``CheckingReader``.

    The file may also be the notes of a node's close.  Damage to those raises LogCorrupt, and a fence RecoveryRefused.
    """
    with SnapshotFile(files, path) as file:
        if path.match("closing-?.notes") and (notes := read_notes(files, path.parent, path.stem, None)):
            if is_fenced(files, path.parent):
                raise RecoveryRefused(
                    f"the member in {path.parent} is fenced, because its state differs. Use another member. If no "
                    f"other has the data, copy {path.name} out of that directory, and use the copy"
                )
            _, meta, pieces = closing_parts(notes)
            yield CheckingReader(path, map(bytes, SnapshotEncoder(meta).encode(pieces)), size=None)
        else:
            yield CheckingReader(path, file.blocks(), size=file.size())


@contextmanager
def read_backup(files: Files, path: Path, *, may_be_stream: bool = True) -> Iterator[CheckingReader]:
    """Open a backup in a file or a stream.  Also raises ConfigurationError, if it does not exist or is a terminal."""
    with ExitStack() as stack:
        try:
            if may_be_stream and streams.is_stream(path):
                reader = CheckingReader(path, stack.enter_context(streams.reading(path)), size=None)
            else:
                reader = stack.enter_context(read_snapshot(files, path))
        except StorageError as error:
            if is_gone(error):
                raise ConfigurationError("", f"{path} does not exist") from error
            raise
        yield reader


def _cause_in(block: bytes, error: BadSnapshot) -> str:
    if block.count(b"\n") == block.count(b"\r\n") > 0:
        return ". All its line ends are CRLF, so it may have passed through a terminal, as with ssh -t or exec -t"
    if error.offset == 0 and (start := block.find(HEADER_MAGIC)) > 0:
        return f". Other output seems to come first, such as that of a login script; try tail -c +{start + 1}"
    return ""
