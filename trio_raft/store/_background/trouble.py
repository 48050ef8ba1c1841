"""Logs *trouble*, a time in which a background task cannot use the store: one line at its start, one at its end."""

import math
import textwrap

import trio

from trio_raft import NoLeader, OutcomeUnknown, RaftError
from trio_raft.store._client.calls import Calls
from trio_raft.store._log import logger

REASON_CHARACTERS = 500
"""The most characters of an error's reason that are logged.  The whole reason may name every member.

This is enough for the first cause, even behind a long host name.
"""


class TroubleLog:
    """Logs once when the background task ``name`` is interrupted by errors, and once when it resumes."""

    def __init__(self, calls: Calls, name: str) -> None:
        self.name = name
        self._calls = calls
        self._trouble_began: float | None = None
        """When errors began to interrupt the task, on Trio's clock; None while it works."""
        self.trouble_ended = -math.inf
        """When the task last resumed after errors, on Trio's clock."""

    @property
    def has_trouble(self) -> bool:
        return self._trouble_began is not None

    def begin_trouble(self, error: Exception, why: str = "") -> None:
        if self.has_trouble:
            return
        self._trouble_began = trio.current_time()
        is_bug = not isinstance(error, RaftError)
        text = "%s is interrupted, and keeps trying. %s: %s"
        logger.warning(text, self.name, type(error).__name__, why or _reason(error), exc_info=is_bug)

    def begin_outage(self, consequence: str) -> None:
        """Log that the store is unreachable, and with what ``consequence``, although no call has failed yet."""
        error = NoLeader(0, self._calls.why_not_connected() or "the store has not answered yet")
        self.begin_trouble(error, f"{consequence}: {_reason(error)}")

    def end_trouble(self) -> None:
        if self._trouble_began is None:
            return
        self.trouble_ended = trio.current_time()
        seconds = self.trouble_ended - self._trouble_began
        self._trouble_began = None
        logger.warning("%s has resumed, %.1f s after it was interrupted", self.name, seconds)


def _reason(error: Exception) -> str:
    """Return an error's cause, shortened, and without its advice for callers: a background task has no caller."""
    if isinstance(error, NoLeader):
        text = error.why
    elif isinstance(error, OutcomeUnknown):
        text = error.reason
    else:
        text = str(error)
    return textwrap.shorten(text, REASON_CHARACTERS, placeholder=" ...")
