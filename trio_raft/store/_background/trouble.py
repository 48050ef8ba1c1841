"""The log of a block's trouble with the store: one line when it begins, and one when it ends."""

import math
import textwrap

import trio

from trio_raft import NoLeader, OutcomeUnknown, RaftError
from trio_raft.store._client.calls import Calls
from trio_raft.store._log import logger

REASON_CHARACTERS = 500
"""Enough for the first cause, even behind a long host name.  The whole reason may name every member."""


class TroubleLog:
    """``name`` begins each line."""

    def __init__(self, calls: Calls, name: str) -> None:
        self.name = name
        self._calls = calls
        self._trouble_began: float | None = None
        """None while there is no trouble."""
        self.trouble_ended = -math.inf
        """When the last trouble did."""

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
        """Before a call has failed."""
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
    """Without the advice for a caller: there is none."""
    if isinstance(error, NoLeader):
        text = error.why
    elif isinstance(error, OutcomeUnknown):
        text = error.reason
    else:
        text = str(error)
    return textwrap.shorten(text, REASON_CHARACTERS, placeholder=" ...")
