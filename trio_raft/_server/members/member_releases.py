"""This module tracks which release each member runs, so that two releases work together in a rolling upgrade.

Each member names its release in every handshake.  For a member that is down, a server goes by what it has heard last,
also before its own restart.  A member that it has never met counts as not upgraded.

House rule: nothing enters the log that a member would read differently, or not at all.
"""

from collections.abc import Iterable

from trio_raft._server.members.member_facts import MemberFacts
from trio_raft._types.messages import ServerId
from trio_raft._types.releases import OLDEST_RELEASE, RELEASE


class MemberReleases(MemberFacts[int]):
    """Remembers the release of each other member."""

    def oldest(self, members: Iterable[ServerId]) -> int:
        """The oldest release that one of ``members`` may run; without members, this release."""
        return min((self.told.get(member, OLDEST_RELEASE) for member in members), default=RELEASE)
