"""Checks whether a membership change would leave the cluster without a quorum.

The leader has the last word (M7), but needs seconds to say no.  This check refuses at once, and names the members.

House rule: no I/O.
"""

from trio_raft._errors import MembershipRefused, RaftError
from trio_raft._types.status import ClusterStatus

NOT_WORKING = ("disk_full", "disk_stalled", "first_start", "lost_data", "quarantined", "replication_stalled")
"""The status problem codes which mean that a member answers, but does not help to commit entries."""


class NoQuorum(RaftError):
    """The cluster cannot commit anything."""


def require_quorum(status: ClusterStatus, *, leaving: str = "", coming: str = "") -> None:
    """Check that a quorum would still work after the voter ``leaving`` is removed and the voter ``coming`` is added.

    Raises NoQuorum if there is none now, or MembershipRefused if too few voters would work after the change.  A new
    voter counts as working, because it votes only when it has caught up.
    """
    for problem in status.problems:
        if problem.code == "no_quorum":
            raise NoQuorum(f"the members cannot be changed without a quorum: {problem.text}. {problem.remedy}")
    voters = {str(each.id) for each in status.members if each.membership == "voter"}
    down = {str(each.id) for each in status.members if each.role == "unreachable"}
    down |= {each.member for each in status.problems if each.code in NOT_WORKING}
    after = (voters | {coming}) - {leaving, ""}
    working = (after - down) | ({coming} - voters - {""})
    if leaving in voters and after and 2 * len(working) <= len(after):
        raise MembershipRefused(
            f"without {leaving}, only {len(working)} of {len(after)} voters would be working, which is not a quorum. "
            f"First repair, replace or remove {', '.join(sorted(after - working))}"
        )
