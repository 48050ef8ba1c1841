"""Tracks the exceptions of a class's ``next_expiry``, ``expire`` and ``switch_version``, which a node survives (X4).

    an exception in       means                                        and is a problem until
    ``next_expiry``       that nothing is due                          it answers again
    ``expire``            the same as a return: it may still be due    a call succeeds, or a command removes what is due
    ``switch_version``    the same as a return: the version is new     the next switch or start

House rule: nothing here decides where a hook is called.  That follows from the log and the state alone, so a member
that has restarted agrees with the others.  This only tells the operator, and paces the entries of an idle leader.
"""

import logging
import math
from collections.abc import Iterator

from trio_raft._classes.failures import MAX_LOGGED_EXCEPTIONS
from trio_raft._log_text import foreign_log_text
from trio_raft._types.messages import Problem, ServerId

MIN_BACKOFF_SECONDS = 1.0
MAX_BACKOFF_SECONDS = 10.0
"""The most seconds between the entries that an idle leader appends to retry a failed ``expire``."""

_EXPIRY_REMEDY = (
    "Correct the data by a command, or deploy a corrected hook. Commands go on meanwhile, but may find what should "
    "have expired"
)
_BLOCKED_REMEDY = f"{_EXPIRY_REMEDY}. In a deploy, go on to the next member although others still report this"
_SWITCH_REMEDY = "Finish the migration by a command, or in the switch_version of a further version"


class HookFailures:
    """Remembers which hooks of one machine have failed, to report them and to pace the retries of an expiry.

    Only the thread that calls the machine changes it, but any thread may read it.
    """

    def __init__(self) -> None:
        self.of_next_expiry = ""
        self.of_expire = ""
        self.of_switch = ""
        """What ``switch_version`` raised, without the program's data, or empty.  Likewise for the other two hooks."""
        self.last_error: Exception | None = None
        self._stuck_at: float | None = None
        """What ``next_expiry`` returned after the last failed ``expire``, if something was still due; else None."""
        self._stuck_since = 0.0
        """The log time of the first failed ``expire`` after which ``next_expiry`` returned ``_stuck_at``."""
        self._failed_at = 0.0
        """The log time of the last failed call of ``expire``."""
        self._logged: set[str] = set()

    def note_next_expiry(self, error: Exception) -> None:
        self.of_next_expiry = self._report("next_expiry", error, "Nothing expires until it answers")

    def note_switch(self, error: Exception, version: int) -> None:
        self.of_switch = self._report("switch_version", error, f"Version {version} is in force, but partly migrated")

    def note_expire(self, error: Exception, *, time: float, due: float) -> None:
        """Record that ``expire`` raised at log time ``time``.  ``due`` is what ``next_expiry`` returned afterwards."""
        self.of_expire = self._report("expire", error, "It is called again while something is due")
        self._failed_at = time
        if due != self._stuck_at:
            self._stuck_since = time
        self._stuck_at = due if due <= time else None

    def note_expired(self) -> None:
        self.of_expire = ""
        self._stuck_at = None

    def note_due(self, due: float) -> None:
        """Record that ``next_expiry`` returned ``due``, and clear the failures that this shows to be over."""
        self.of_next_expiry = ""
        if self._stuck_at is not None and due > self._failed_at:
            self.note_expired()

    @property
    def holds_up_expiry(self) -> bool:
        """Is a failing expiry hook possibly keeping items in the state that should have expired?"""
        return bool(self.of_next_expiry) or self._stuck_at is not None

    def next_attempt(self, time: float) -> float:
        """Return the log time at which to call ``expire`` again, if something is still due at ``time``.

        That is at once, unless ``expire`` has failed.  Then the backoff doubles while nothing changes.
        """
        if not self.of_expire:
            return -math.inf
        return time + min(max(time - self._stuck_since, MIN_BACKOFF_SECONDS), MAX_BACKOFF_SECONDS)

    def problems(self, member: ServerId, *, awaits_switch: bool) -> Iterator[Problem]:
        """Yield the failures of hooks as problems for the member's status.  Blocked expiry degrades the cluster.

        If the member ``awaits_switch`` to its code's version, its hooks may fail only because the state is still old.
        The rest of the deploy ends that, and must not wait for it.
        """
        text = self.of_next_expiry or self.of_expire
        if text and self.holds_up_expiry and not awaits_switch:
            yield Problem("expiry_failed", member, text, _BLOCKED_REMEDY)
        elif text:
            yield Problem("expiry_failed", member, text, _EXPIRY_REMEDY, degrades=False)
        if self.of_switch:
            yield Problem("migration_failed", member, self.of_switch, _SWITCH_REMEDY, degrades=False)

    def _report(self, hook: str, error: Exception, effect: str) -> str:
        self.last_error = error
        text = f"{hook} has raised {foreign_log_text(error)}. {effect}"
        if text not in self._logged and len(self._logged) < MAX_LOGGED_EXCEPTIONS:
            self._logged.add(text)
            logging.getLogger("trio_raft").error("%s", text)
        return text
