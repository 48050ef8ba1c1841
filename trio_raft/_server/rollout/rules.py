"""This module says which start is a deploy, and who should lead.  The package's docstring has both tables.

House rule: no I/O and no clock.
"""

import enum
from collections.abc import Collection, Mapping, Set

from trio_raft._types.agreement import Deploy
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import BuildOffer, ServerId

MAX_EARLIER_BUILDS = 32
"""How many builds that were once in force the log remembers."""

IN_USE_SECONDS = 5.0
"""How long after its last call a command counts as in use."""

MAX_DEFERRAL_SECONDS = 300.0
"""The longest that a deploy waits for the callers of what it removes.  They may be on a missed member."""

FREE_HANDOVERS = 3
"""How often a member gets the leadership with one build before it has to wait for it."""

MAX_PAUSE_TIMEOUTS = 64
"""The longest pause between two handovers to one member, in election timeouts."""


class Rank(enum.IntEnum):
    """How strongly a voter's build asks for the leadership."""

    UNFIT = 0
    STAND_IN = 1
    UNEDITED = 2
    IN_FORCE = 3
    DEPLOYED = 4


def is_deploy(offer: BuildOffer, in_force: Deploy) -> bool:
    """Should this member's start bring its build into force (D1)?

    Dates come from different hosts.  So they decide only if the member started without the entry of ``in_force``.
    """
    start = offer.start
    if start is None or offer.build == in_force.build:
        return False
    if not start.replaced and offer.build in in_force.earlier:
        return False
    return start.last_index >= in_force.index or start.date > in_force.date


def ranks(
    voters: Mapping[ServerId, BuildOffer | None], in_force: Deploy, version: int, deferred: Collection[ServerId] = ()
) -> dict[ServerId, Rank]:
    """The rank of each voter that has an offer (D2).  ``version`` is that of the tables."""
    is_vacant = all(
        each is not None and each.build != in_force.build and not (each.is_unedited and each.version > version)
        for each in voters.values()
    )

    def rank(member: ServerId, offer: BuildOffer) -> Rank:
        has_tables = offer.version <= version
        is_contested = any(each is not None and _have_other_scripts(offer, each) for each in voters.values())
        if has_tables or (offer.may_add and not is_contested):
            if is_deploy(offer, in_force) and member not in deferred:
                return Rank.DEPLOYED
            if offer.build == in_force.build or is_vacant:
                return Rank.IN_FORCE
        if has_tables:
            return Rank.STAND_IN
        return Rank.UNEDITED if offer.is_unedited else Rank.UNFIT

    return {member: rank(member, offer) for member, offer in voters.items() if offer is not None}


def _have_other_scripts(one: BuildOffer, other: BuildOffer) -> bool:
    """Have both a new migration with one number, but not the same?  Running either would stop the other member."""
    ours, theirs = (dict(enumerate(each.scripts, each.version - len(each.scripts))) for each in (one, other))
    return any(theirs.get(number, script) != script for number, script in ours.items())


def only_removes(*, removed: Set[str], added: Set[str], in_use: Set[str]) -> bool:
    """Would a deploy refuse present callers, and serve no new ones?

    ``removed`` are the methods with a call that only the build in force takes, and ``added`` those with a call that
    only the deployed build takes.  A renamed parameter or field puts its method into both.
    """
    return not added and not removed.isdisjoint(in_use)


def deploy_of(offer: BuildOffer, in_force: Deploy, index: LogIndex) -> Deploy:
    """The record with which the entry at ``index`` brings the build of ``offer`` into force."""
    earlier = [each for each in (in_force.build, *in_force.earlier) if each != offer.build]
    date = offer.start.date if offer.start is not None and is_deploy(offer, in_force) else in_force.date
    return Deploy(offer.build, index, date, tuple(earlier[:MAX_EARLIER_BUILDS]))


class Handovers:
    """Spaces the handovers to a member that keeps losing the leadership, or fails to take it.  Each delays writes."""

    def __init__(self, election_timeout: float) -> None:
        self._unit = election_timeout
        self._last: dict[ServerId, tuple[str, int, float]] = {}
        """For each member: its build, the handovers to it in a row, and the time of the last."""

    def is_allowed(self, member: ServerId, build: str, now: float) -> bool:
        count, at = self._recall(member, build, now)
        pause = 0 if count < FREE_HANDOVERS else min(2 << (count - FREE_HANDOVERS), MAX_PAUSE_TIMEOUTS)
        return now >= at + pause * self._unit

    def note_begun(self, member: ServerId, build: str, now: float) -> None:
        count, _ = self._recall(member, build, now)
        self._last[member] = build, count + 1, now

    def note_failed(self, member: ServerId, build: str, now: float) -> None:
        count, _ = self._recall(member, build, now)
        self._last[member] = build, max(count, FREE_HANDOVERS), now

    def _recall(self, member: ServerId, build: str, now: float) -> tuple[int, float]:
        known, count, at = self._last.get(member, ("", 0, now))
        is_recent = known == build and now < at + 4 * MAX_PAUSE_TIMEOUTS * self._unit
        return (count, at) if is_recent else (0, now)
