"""Why no member serves a client, in words.

House rule: the cause comes before the names of members, and the most telling cause first.  So a reader who sees only
the beginning, as in a line of the log, still learns what to do.
"""

import logging
import math
import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from trio_raft._errors import ProtocolError, RefusedByPeer
from trio_raft._transport.channel import ChannelBroken, cause_of
from trio_raft._transport.reasons import Cause

NAMES_CHARACTERS = 80
"""The most characters for listing the members that share one problem.  Further members are only counted."""

CAUSES_CHARACTERS = 1000
"""The length of an error text from which further causes are only counted, not described."""

_REFUSED = "the members of the cluster %r do not serve this client: %.500s. The client keeps trying"

logger = logging.getLogger("trio_raft")


class WhyNot(NamedTuple):
    """Why one member does not serve."""

    cause: Cause
    text: str


def problem_of(error: ChannelBroken | ProtocolError, address: str) -> WhyNot:
    """Describe a failed connection without its address, so that members with the same problem can be grouped."""
    text = error.reason.replace(f"connecting to {address} failed: ", "connecting failed: ")
    if not isinstance(error, RefusedByPeer) or error.code == "certificate":
        text = re.sub(r"\bthis node\b", "this client", text)
    return WhyNot(cause_of(error), text)


def in_words(problems: Mapping[str, WhyNot]) -> str:
    """Summarise each member's problem in one text, grouping members with the same problem."""
    members: dict[WhyNot, list[str]] = {}
    for member, problem in sorted(problems.items(), key=lambda each: (each[1].cause, each[0])):
        members.setdefault(problem, []).append(member)
    parts = [f"{problem.text} (at {_listed(names)})" for problem, names in members.items()]
    shown = 1
    while shown < len(parts) and len("; ".join(parts[:shown])) < CAUSES_CHARACTERS:
        shown += 1
    rest = [f"and {len(parts) - shown} more"] if shown < len(parts) else []
    return "; ".join([*parts[:shown], *rest]) or "no member answers"


def _listed(names: list[str]) -> str:
    shown = len(names)
    while shown > 1 and len(", ".join(names[:shown])) > NAMES_CHARACTERS:
        shown -= 1
    return ", ".join(names[:shown]) + (f" and {len(names) - shown} more" if shown < len(names) else "")


class EarlyWarning:
    """Warns once per outage if most members keep refusing the client.

    Until the client is first served, hang-ups and unknown names count too.  With default settings, a program might not
    notice.
    """

    def __init__(self, cluster_id: str, seconds: float) -> None:
        self._cluster_id, self._seconds = cluster_id, seconds
        self._due_at, self._is_logged, self._was_served = math.inf, False, False

    def note_served(self) -> None:
        self._due_at, self._is_logged, self._was_served = math.inf, False, True

    def note_failures(self, problems: Mapping[str, WhyNot], now: float) -> None:
        """Record a failed pass over all members, and log the warning if lasting problems have gone on long enough."""
        if not self._is_lasting(problems.values()):
            self._due_at = math.inf
            return
        self._due_at = min(self._due_at, now + self._seconds)
        if now >= self._due_at and not self._is_logged:
            self._is_logged = True
            logger.warning(_REFUSED, self._cluster_id, in_words(problems))

    def _is_lasting(self, problems: Collection[WhyNot]) -> bool:
        # Once the settings have worked, a hang-up (behind a proxy) or an unknown name (of a pod) suggests a restart.
        lasting = {Cause.REFUSED} if self._was_served else {Cause.REFUSED, Cause.HUNG_UP, Cause.UNKNOWN_NAME}
        return 2 * sum(problem.cause in lasting for problem in problems) > len(problems)


def is_no_early_warning(record: logging.LogRecord) -> bool:
    """A logging filter that drops the warning about a refused client, for programs that report the cause themselves."""
    return record.msg is not _REFUSED
