"""The rule of ``/readyz``: may an orchestrator go on to the next member?"""

from trio_raft import ClusterStatus, Statistics

_DOES_NOT_COUNT = ("first_start", "joiner_waits", "quarantined", "lost_data", "disk_full", "disk_stalled", "lagging")


def readiness(status: ClusterStatus, own: Statistics) -> tuple[bool, str]:
    """Whether this member is ready, and why."""
    codes = [each.code for each in status.problems if each.member == own.node_id and each.code in _DOES_NOT_COUNT]
    if any(each.code == "no_quorum" for each in status.problems) and set(codes) <= {"first_start"}:
        return True, "it waits for other members to start"
    if codes:
        return False, codes[0]
    row = next((each for each in status.members if each.id == own.node_id), None)
    if row is None or row.membership == "joining":
        return False, "it is not a member yet"
    if own.leader is None or row.lag is None:
        return False, "it does not reach a leader"
    return True, "it has caught up"
