"""This module tracks which release each member runs, so that two releases work together in a rolling upgrade.

Each member names its release in every handshake.  For a member that is down, a server goes by what it has heard last,
also before its own restart.  A member that it has never met counts as not upgraded.

House rule: nothing enters the log that a member would read differently, or not at all.
"""

from collections.abc import Iterable

from trio_raft._server.members.member_facts import MemberFacts
from trio_raft._types.messages import ServerId
from trio_raft._types.releases import UNNAMED_RELEASE


class MemberReleases(MemberFacts[int]):
    """Remembers the release of each other member."""

    def older_than(self, release: int, members: Iterable[ServerId]) -> list[ServerId]:
        """Those of ``members`` that are not known to run ``release`` or a later one."""
        return [member for member in members if self.told.get(member, UNNAMED_RELEASE) < release]
