"""This module reads the facts that decide a repair from the members' reports.

House rule: no I/O.
"""

from collections.abc import Iterator, Mapping

import attrs

from trio_raft._rules.log import Log
from trio_raft._rules.repair import Facts
from trio_raft._rules.trust import ApplyCondition, Finding, Trust
from trio_raft._server.deploys.builds import RUN_BY_ALL, Build
from trio_raft._server.divergence.advice import has_other_effects, is_fenced, trust_of
from trio_raft._server.divergence.digests import report_key
from trio_raft._server.status.comparing import digests_at, finding_at, logs_effects, mixed_code, parts_at, scheme_of
from trio_raft._server.status.gathering import Answers
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ServerId, StatusReply


def facts_at(
    answers: Answers, index: LogIndex, orders: Mapping[ServerId, int], log: Log, *, any_version: bool
) -> dict[ServerId, Facts]:
    """The facts of each member, with its digest at ``index``.  For ``any_version``, see ``finding_at``."""
    digests = _digests_in_pairs(answers, index)
    findings = {member: finding_at(answers, index, member, any_version=any_version) for member in answers.reports}
    majority = [member for member, each in findings.items() if each is Finding.MAJORITY]
    members: dict[ServerId, Facts] = {}
    for member, report in sorted(answers.reports.items()):
        alike = [each for each in digests if digests[each] == digests.get(member)]
        has_outvoted_its_donor = member in majority and report.copied_from not in majority
        members[member] = Facts(
            digest=digests.get(member, ""),
            is_voter=answers.configuration.is_voter(member),
            leads=member == answers.leader,
            in_majority=member in majority,
            is_trusted=trust_of(report) is Trust.TRUSTED,
            is_chosen=trust_of(report) is Trust.CHOSEN,
            is_fenced=is_fenced(report),
            has_refused=report.has_refused,
            has_halted=has_other_effects(report),
            is_taking=is_taking(report),
            doubted_at=report.doubted_at,
            differed_from=min(_differences(answers, member, alike, log), default=None),
            copied_from=report.copied_from if report.taken_at <= index else "",  # Or the digest is older than the copy.
            is_copy=_is_copy(answers, report) and not has_outvoted_its_donor,
            orders=orders.get(member, 0),
            state_bytes=report.state_bytes,
            free_bytes=report.disk_free if report.disk_free >= 0 else None,
            database_free_bytes=report.database_free if report.database_free >= 0 else None,
        )
    return members


def _differences(answers: Answers, member: ServerId, alike: list[ServerId], log: Log) -> Iterator[LogIndex]:
    """The entries from which on the results of ``member`` differed from those of the leader of the time.

    Nobody has compared the results of a member that was down, so those of the members ``alike``, which have its state,
    count for it.  They do not if it was that leader itself: an edit can change results, and leave the state equal.
    """
    report = answers.reports[member]
    for other, first in (found for each in answers.reports.values() for found in each.differed.items()):
        has_led = member == answers.leader and first >= log.base_index and log.matches(first, report.term)
        if other == member or (other in alike and first > answers.reports[other].taken_at and not has_led):
            yield first


def _digests_in_pairs(answers: Answers, index: LogIndex) -> dict[ServerId, str]:
    """The digests at ``index``, with one for all members that are equal if two are compared alone.

    Among all, an attribute that one lacks and another has at its default counts as soon as a third has changed it.
    """

    def are_equal(*pair: ServerId) -> bool:
        alone = attrs.evolve(answers, reports={each: answers.reports[each] for each in pair})
        return len({*digests_at(alone, index, may_skip=False).values()}) == 1

    digests = digests_at(answers, index)
    return {member: next(digests[each] for each in digests if are_equal(each, member)) for member in digests}


def _is_copy(answers: Answers, report: StatusReply) -> bool:
    donor = ServerId(report.copied_from)
    original = answers.reports.get(donor)
    if original is None or not answers.configuration.is_voter(donor):
        return False
    return applies(original) and original.taken_at < report.taken_at


def applies(report: StatusReply) -> bool:
    return report.condition in ("", ApplyCondition.ABLE.value)


def is_taking(report: StatusReply) -> bool:
    """Does the member wait for another's state only because a repair has ordered that?"""
    return not (applies(report) or report.has_refused or has_other_effects(report))


def code_difference(answers: Answers) -> str:
    """Say how the members' code differs, as far as that bears on their states; empty if it does not."""
    reports = answers.reports.values()
    if logs_effects(answers):
        return mixed_code(answers, RUN_BY_ALL)
    if code := mixed_code(answers):
        return code
    if len({each.state_version for each in reports}) > 1:
        return "the members' state_version differs"
    # No code hash shows a new attribute or field, but a member that lacks it cannot load the others' state.
    return "the members declare different types of state" if len({each.code_key for each in reports}) > 1 else ""


def can_all_load(answers: Answers, index: int, owner: ServerId) -> bool:
    """Does each member's code have every attribute and field that was written in the state of ``owner``?"""
    scheme = scheme_of(answers.reports[owner].digests.get(report_key(LogIndex(index)), ""))
    found = parts_at(answers, LogIndex(index), scheme)
    written = {key for key, part in found.get(owner, {}).items() if not part.is_optional}
    return not code_difference(answers) or all(written <= parts.keys() for parts in found.values())


def with_other_code(answers: Answers, source: ServerId) -> list[ServerId]:
    """The members whose code differs from that of ``source``."""
    model = answers.reports[source]
    return [
        member
        for member, each in sorted(answers.reports.items())
        if (each.state_version, each.code_key) != (model.state_version, model.code_key) or _hashes_differ(model, each)
    ]


def _hashes_differ(one: StatusReply, other: StatusReply) -> bool:
    own, others = Build.in_report(one).methods, Build.in_report(other).methods
    return any(others.get(name, each) != each for name, each in own.items())
