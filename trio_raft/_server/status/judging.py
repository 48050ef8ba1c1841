"""What follows from the members' reports: the table, the problems, and the health of the cluster.

House rule: no I/O.
"""

from collections import Counter
from collections.abc import Iterator, Mapping

import attrs

from trio_raft._entry import LogIndex
from trio_raft._messages import Problem, ServerId, StatusReply
from trio_raft._server.core.server import Server
from trio_raft._server.membership.reconfiguration import Member, members_of
from trio_raft._server.status.gathering import Answers
from trio_raft._status import ClusterStatus, MemberStatus
from trio_raft._transport.channel import ConnectionRefused
from trio_raft._transport.names import is_unknown


def judge(server: Server, answers: Answers) -> ClusterStatus:
    """The status of the cluster."""
    configuration, own = server.state.configuration, answers.reports[server.node_id]
    leader = answers.leader
    led = answers.reports[leader] if leader else None
    if leader is None and server.state.leader in answers.failures and server.election_timer.leader_is_fresh():
        # Its heartbeats arrive, although it cannot be asked.
        leader = None if answers.is_gone(server.state.leader) else server.state.leader
    patience = server.config.timeouts.heartbeat_timeout
    members = [_row(each, answers, leader, led, patience) for each in members_of(server).values()]
    working = {each.id for each in members if each.role != "unreachable"}
    working -= {member for member, report in answers.reports.items() if not report.votes}
    spare = min((len(working & {*each}) - len(each) // 2 - 1 for each in configuration.voter_sets), default=-1)
    is_available = leader is not None and (spare >= 0 or led is None)
    problems = [] if is_available else [_outage(server, own, working, has_quorum=spare >= 0)]
    problems += [problem for each in members for problem in _of_member(each, answers, led)]
    problems += [problem for _, report in sorted(answers.reports.items()) for problem in report.problems]
    problems += _of_cluster(server, answers)
    # Several members may report the same.
    distinct: dict[tuple[str, ServerId], Problem] = {}
    for each in problems:
        distinct.setdefault((each.code, each.member), each)
    found = sorted(distinct.values(), key=lambda each: not each.degrades)
    health = "unavailable" if not is_available else "degraded" if any(each.degrades for each in found) else "healthy"
    return ClusterStatus(
        server.config.cluster_id,
        server.node_id,
        health,  # type: ignore[arg-type]  # one of the three
        leader,
        max(spare, 0) if is_available else 0,
        tuple(members),
        tuple(found),
        led.commit_seconds if led else None,
        led.commits_timed if led else None,
    )


def _row(
    member: Member, answers: Answers, leader: ServerId | None, led: StatusReply | None, patience: float
) -> MemberStatus:
    report = answers.reports.get(member.id)
    age = led.contact_ages.get(member.id) if led else None
    row = MemberStatus(member.id, member.address, member.role, "unreachable", last_contact_age=age)
    if report is None:
        is_heard = age is not None and age < patience and not answers.is_gone(member.id)
        role = "leader" if member.id == leader else "unknown" if is_heard else row.role
        is_absent = isinstance(answers.failures.get(member.id), ConnectionRefused) or is_unknown(member.address)
        row = attrs.evolve(row, is_down=is_absent and role == "unreachable")
        stored = led.match_indexes.get(member.id) if led else None
        return attrs.evolve(row, role=role, lag=max(led.commit_index - stored, 0) if led and stored else None)
    return attrs.evolve(
        row,
        role=report.role,
        term=report.term,
        commit_index=report.commit_index,
        lag=max(led.commit_index - report.last_applied, 0) if led else None,
        disk_used=report.disk_used or None,
        disk_free=report.disk_free if report.disk_used else None,
        version=report.version,
        certificate_expires=report.certificate_expires or None,
    )


def _outage(server: Server, own: StatusReply, working: set[ServerId], *, has_quorum: bool) -> Problem:
    if has_quorum:
        text = f"there is no leader: {own.why_no_leader or 'the last one is gone'}"
        return Problem("no_leader", ServerId(""), text, "Wait for the election. If this lasts, check the network")
    voters = server.state.configuration.voters
    text = f"only {len(working & {*voters})} of {len(voters)} voters work, as far as {server.node_id} can see"
    remedy = "Start or repair the others. If their data is lost for ever, see trio-raft recover --help"
    return Problem("no_quorum", ServerId(""), text if voters else own.why_no_leader, remedy)


def _of_member(row: MemberStatus, answers: Answers, led: StatusReply | None) -> Iterator[Problem]:
    failure, refusal = answers.failures.get(row.id), answers.refusal_of(row.id)
    if failure is None:
        if row.lag:
            text = f"it is {row.lag} entries behind the leader"
            yield Problem(
                "lagging", row.id, text, "Wait while the number falls. If not, check its disk, CPU and network"
            )
        elif led and row.role == "candidate":
            yield Problem("cut_off", row.id, "it does not hear the leader", "Check the network between the two")
    elif refusal == "purpose":
        text = "its version of trio_raft reports no status"
        yield Problem("old_version", row.id, text, "Finish the upgrade", degrades=row.role == "unreachable")
    elif refusal in ("quarantined", "disowned"):
        yield Problem(
            "quarantined", row.id, failure.reason, "Start it with an empty data directory and the setting join"
        )
    elif row.role == "unreachable":
        yield Problem("unreachable", row.id, failure.reason, "Start it, or replace it: trio-raft member replace")
    else:
        text = f"it works, but cannot be asked from here: {failure.reason}"
        yield Problem("cut_off", row.id, text, "Check the network between the two")


def _of_cluster(server: Server, answers: Answers) -> Iterator[Problem]:
    configuration = server.state.configuration
    if configuration.is_joint or configuration.planned_voters:
        voters = ", ".join(configuration.planned_voters or configuration.voters)
        text = f"the voters are being changed to {voters}"
        yield Problem(
            "change_in_progress", ServerId(""), text, "Wait until the new ones have caught up", degrades=False
        )
    if len(versions := sorted({each.version for each in answers.reports.values()})) > 1:
        text = f"the members run the versions {', '.join(versions)}"
        yield Problem("mixed_versions", ServerId(""), text, "Finish the upgrade", degrades=False)
    indexes = sorted({int(key) for each in answers.reports.values() for key in each.digests if key.isdecimal()})
    newest: dict[ServerId, tuple[int, bool]] = {}
    for index in indexes:
        digests = digests_at(answers, LogIndex(index))
        # While some are still being computed, a tie would blame a correct member.
        if len(digests) > 1 and all(each.digests.get(str(index)) != "" for each in answers.reports.values()):
            differing = differing_members(digests)
            newest.update({member: (index, member in differing) for member in digests})
    for member, (index, differs) in sorted(newest.items()):
        if differs:
            remedy = "Correct what makes apply differ. Then start this member with an empty data directory"
            yield Problem("diverged", member, f"its state differs from the others' at log index {index}", remedy)


def digests_at(answers: Answers, index: LogIndex) -> dict[ServerId, str]:
    """The digests that the members have for this index."""
    found = {member: report.digests.get(str(index), "") for member, report in sorted(answers.reports.items())}
    return {member: digest for member, digest in found.items() if digest}


def differing_members(digests: Mapping[ServerId, str]) -> tuple[ServerId, ...]:
    """Those whose digest is not that of most members with their ``state_version``."""
    votes, versions = Counter(digests.values()), Counter(each.partition(":")[0] for each in digests.values())
    return tuple(member for member, each in digests.items() if 2 * votes[each] <= versions[each.partition(":")[0]])
