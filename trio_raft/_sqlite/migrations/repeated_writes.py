"""This module notices a ``switch_version`` that makes the same write for two versions of one switch.

Release 0.6.0 called the hook once for a whole switch, so it needed no guards (version checks).  Now it would convert
its rows twice.

The same write has the same SQL, the same parameters and the same callers.  So two guarded steps may share a statement.

House rule: a repetition may be intended, so it is only worth a warning.
"""

import inspect
import sys
import traceback
from collections import Counter
from collections.abc import Callable
from types import FrameType

from trio_raft._sqlite.connections.write_connection import MAX_STATEMENTS, WriteConnection

_OWN_FRAMES = 4
"""How many innermost stack frames are certainly trio_raft's own, up to the caller of ``end_statement``."""

Callers = tuple[str, ...]
"""The call stack of a write, as ``file:line`` for each frame outside trio_raft, the innermost first."""

Site = tuple[int, ...]
"""A key for a statement and its call stack, cheap enough to compute for each row of a backfill."""


class RepeatedWrites:
    """Compares the writes that ``switch_version`` makes for the versions of one switch, and words the warning."""

    def __init__(self, db: WriteConnection) -> None:
        self._db = db
        self._earlier: set[tuple[tuple[Callers, int], int]] = set()
        self.warning = ""

    def watch(self, version: int, call_hook: Callable[[], object]) -> None:
        """Call ``switch_version`` for ``version``, and set ``warning`` if it repeats a write of an earlier version."""
        checksums = self._checksums_of(call_hook)
        if repeated := self._earlier.intersection(checksums.items()):
            (callers, _), _ = min(repeated)
            self.warning = (
                f"switch_version repeats the write at {callers[0]} for version {version}, because it runs once for "
                f"each version. Guard each of its steps with self.state_version < N <= entry.version"
            )
        self._earlier.update(checksums.items())

    def _checksums_of(self, call_hook: Callable[[], object]) -> Counter[tuple[Callers, int]]:
        checksums = Counter[tuple[Callers, int]]()
        keys: dict[Site, tuple[Callers, int]] = {}
        outermost = inspect.currentframe()

        def note(checksum: int) -> None:
            if len(keys) < MAX_STATEMENTS:
                site = _site_of(self._db.statement, outermost)
                if (key := keys.get(site)) is None:
                    key = keys[site] = _callers(), self._db.statement
                checksums[key] += checksum

        with self._db.reporting_writes(note):
            call_hook()
        return checksums


def _site_of(statement: int, outermost: FrameType | None) -> Site:
    site = [statement]
    frame: FrameType | None = sys._getframe(_OWN_FRAMES)  # noqa: SLF001
    while frame is not None and frame is not outermost:
        site += id(frame.f_code), frame.f_lasti
        frame = frame.f_back
    return tuple(site)


def _callers() -> Callers:
    return tuple(
        f"{frame.f_code.co_filename}:{line}"
        for frame, line in traceback.walk_stack(inspect.currentframe())
        if not frame.f_globals.get("__name__", "").startswith("trio_raft.")
    )
