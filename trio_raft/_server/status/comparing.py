"""What follows from the members' digests.

House rules: no I/O.  A missing digest is no mismatch, and only digests of one scheme are compared (V1).
"""

from collections import Counter
from collections.abc import Iterator, Mapping

from trio_raft._server.core.digests import indexes_in, report_key
from trio_raft._server.status.gathering import Answers
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import Problem, ServerId, StatusReply
from trio_raft._values.digest_parts import totals, unpacked
from trio_raft.events import KEEP_AND_REPLACE

_SPREAD = (
    "Let it lead: trio-raft transfer. Then take the others one at a time: stop it, move its data directory and its "
    "database away, keep them, and start it again with the leader's code"
)


def is_fenced(report: StatusReply) -> bool:
    return any(each.code == "fenced" for each in report.problems)


def scheme_of(digest: str) -> str:
    return digest.partition(":")[0]


def digests_at(answers: Answers, index: LogIndex) -> dict[ServerId, str]:
    """The digests that the members have for this index.  Equal states have equal ones, also with other classes."""
    key = report_key(index)
    reports = sorted(answers.reports.items())
    found = {member: digest for member, report in reports if (digest := report.digests.get(key))}
    for scheme in {*map(scheme_of, found.values())}:
        parts = {
            member: unpacked(report.digest_parts[key])
            for member, report in reports
            if key in report.digest_parts and scheme_of(found.get(member, "")) == scheme
        }
        found |= {member: f"{scheme}:{total}" for member, total in totals(parts).items()}
    return found


def differing_members(digests: Mapping[ServerId, str]) -> tuple[ServerId, ...]:
    """Those whose digest is not that of most members with their scheme."""
    votes = Counter(digests.values())
    schemes = Counter(map(scheme_of, digests.values()))
    return tuple(member for member, each in digests.items() if 2 * votes[each] <= schemes[scheme_of(each)])


def agrees_with_quorum(answers: Answers, index: LogIndex, member: ServerId, *, any_version: bool) -> bool | None:
    """Has the member the digest of a quorum of the voters?  None if no quorum has one that it can be compared with.

    ``any_version``: do the digests of different versions of the program mean the same?
    """
    digests = digests_at(answers, index)
    if member not in digests:
        return None
    code = answers.reports[member].code_key
    holders: dict[str, list[ServerId]] = {}
    for other, digest in digests.items():
        is_comparable = any_version or answers.reports[other].code_key == code
        if is_comparable and scheme_of(digest) == scheme_of(digests[member]):
            holders.setdefault(digest, []).append(other)
    return next((member in each for each in holders.values() if answers.configuration.is_quorum(each)), None)


def verdicts(
    earlier: Mapping[ServerId, tuple[int, bool]], digests: Mapping[ServerId, str], index: int
) -> dict[ServerId, tuple[int, bool]]:
    """Who has diverged after one more comparison, each with the index and whether it was a tie.

    A member that was not compared stays as it was.  So do those in a tie with one that a majority has found before.
    """
    found = dict(earlier)
    differing = differing_members(digests)
    for scheme in {*map(scheme_of, digests.values())}:
        compared = [member for member, each in digests.items() if scheme_of(each) == scheme]
        is_tie = all(member in differing for member in compared)
        is_explained = is_tie and any(member in earlier and not earlier[member][1] for member in compared)
        for member in compared if len(compared) > 1 and not is_explained else ():
            found.pop(member, None)
            if member in differing:
                found[member] = index, is_tie
    return found


def diverged(answers: Answers) -> Iterator[Problem]:
    """By the newest digest of each member that can be compared."""
    found: dict[ServerId, tuple[int, bool]] = {}
    for index in sorted({index for each in answers.reports.values() for index in indexes_in(each.digests)}):
        # While some are still being computed, a tie would blame a correct member.
        if all(each.digests.get(report_key(index)) != "" for each in answers.reports.values()):
            found = verdicts(found, digests_at(answers, index), index)
    for member, (at, is_tie) in sorted(found.items()):
        text = f"its state differs from the others' at log index {at}"
        remedy = KEEP_AND_REPLACE
        if is_tie:
            text = f"the states differ at log index {at}, and no majority says which is right"
            remedy = (
                "Delete nothing before you know which state is right. Start all members, then run trio-raft verify. "
                f"If the tie stays, run trio-raft unfence on a right member. {_SPREAD}"
            )
        report = answers.reports[member]
        if report.code_key and not report.fences_itself and not is_fenced(report):
            remedy = f"The operator has chosen this member's state. {_SPREAD}"
        yield Problem("diverged", member, text, remedy)


def what_differs(answers: Answers, member: ServerId) -> str:
    """The versions in which this member is not like all others, in words.  Empty if there are none."""
    found: list[str] = []
    for name, field in ("Python", "python_version"), ("SQLite", "sqlite_version"), ("state_version", "state_version"):
        known = {each: value for each, report in sorted(answers.reports.items()) if (value := getattr(report, field))}
        others = [f"{each} has {value}" for each, value in known.items() if value != known.get(member, value)]
        if others:
            found.append(f"it has {name} {known[member]}, but {' and '.join(others)}")
    return "; ".join(found)
