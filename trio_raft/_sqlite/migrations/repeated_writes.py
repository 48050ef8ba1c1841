"""This module notices a ``switch_version`` that makes the same write for two versions of one switch.

Release 0.6.0 called the hook once for a whole switch, so it needed no guards.  Now it would convert its rows twice.

The same write has the same SQL, the same parameters and the same callers.  So two guarded steps may share a statement.

House rule: a repetition may be meant, so it is only worth a warning.
"""

import inspect
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from trio_raft._sqlite.connections.write_connection import MOST_STATEMENTS, WriteConnection

Callers = tuple[str, ...]
"""The files and lines outside this package, the innermost first."""


class RepeatedWrites:
    """Compares the writes that ``switch_version`` makes for the versions of one switch, and words the warning."""

    def __init__(self, db: WriteConnection) -> None:
        self._db = db
        self._earlier: set[tuple[tuple[Callers, int], int]] = set()
        self.warning = ""

    @contextmanager
    def watching(self, version: int) -> Iterator[None]:
        """The block calls the hook for this version."""
        checksums = Counter[tuple[Callers, int]]()

        def note(checksum: int) -> None:
            if len(checksums) < MOST_STATEMENTS:
                checksums[_callers(), self._db.statement] += checksum

        with self._db.reporting_writes(note):
            yield
        if repeated := self._earlier.intersection(checksums.items()):
            (callers, _), _ = min(repeated)
            self.warning = (
                f"switch_version repeats the write at {callers[0]} for version {version}, because it runs once for "
                f"each version. Guard each of its steps with self.state_version < N <= entry.version"
            )
        self._earlier.update(checksums.items())


def _callers() -> Callers:
    return tuple(
        f"{frame.f_code.co_filename}:{line}"
        for frame, line in traceback.walk_stack(inspect.currentframe())
        if not frame.f_globals.get("__name__", "").startswith("trio_raft.")
    )
