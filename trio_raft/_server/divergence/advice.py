"""This module words the remedies that ``status`` gives for states in doubt.

A member knows only its own state.  But whether a repair can run, and what must come before it, depends on the others.
So the remedy is made from the reports of all members.

House rules: no I/O.  All problems about states that differ get the same remedy, so that none contradicts another.  No
step may cost the cluster its quorum.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

import attrs

from trio_raft._errors import NEXT_STEP
from trio_raft._rules.trust import ApplyCondition, Trust, permissions
from trio_raft._server.divergence.member_trust import MemberTrust, trust_named
from trio_raft._types.configuration import Configuration
from trio_raft._types.messages import Problem, ServerId, StatusReply

END_PAUSE = (
    "Once the pause or repair has succeeded, restart every member with the same, correct code. Then repeat "
    "trio-raft resume until it succeeds (docs/runbook.md, 'Paused writes')"
)
_SAME_CODE = "Then restart all members with the same code"
MANUAL_WAY = "follow docs/runbook.md, 'The manual way'"
_ASK_AGAIN = "run trio-raft status again in a few seconds"
_GO_BACK = "stop the writers, and then go back to the earlier code, Python and libraries on every member"
_REFUSED_REPLAY = "docs/runbook.md, 'A refused replay'"
SAME_SQL = "the leader's version of SQLite, SQL functions and collations"
REJECT_EFFECTS = (
    "give up the writes from there on: stop all members, and run trio-raft reject on each but the entry's leader. Then "
    "start them, and run trio-raft status"
)

_OF_DEPLOY = ("mixed_code", "version_held_back", "paused")
"""The problems whose usual remedy is to finish a deploy, which must wait while states differ."""


def is_fenced(report: StatusReply) -> bool:
    return any(each.code == "fenced" for each in report.problems)


def has_other_effects(report: StatusReply) -> bool:
    """Has the member halted because the effects of an entry go otherwise than on its leader?"""
    return report.condition == ApplyCondition.DIFFERS.value


def trust_of(report: StatusReply) -> Trust:
    return trust_named(report.trust)


def tie_of(member: ServerId, index: int) -> Problem:
    text = f"the states differ at log index {index}, and no majority says which is right"
    return Problem("diverged", member, text, NEXT_STEP)


def problems_of_trust(member: ServerId, trust: MemberTrust) -> Iterator[Problem]:
    """The status problems that a member reports if its own state is in doubt.

    A tie between differing states remains a problem even after the digests that showed it are gone.
    """
    if not trust.may.serve:
        fence = trust.fence()
        yield Problem("fenced", member, f"it is fenced, and serves no calls: {fence.reason}", fence.remedy)
    tie = tie_of(member, trust.since)
    if trust.value is Trust.COPY:
        text = f"it has taken the leader's state at log index {trust.since} during a tie, so it counts for neither side"
    elif trust.value is Trust.DISPUTED:
        text = tie.text
    elif trust.is_tied:
        text = "no majority shares a state"
    else:
        return
    yield attrs.evolve(tie, text=f"it answers no calls: {text}{trust.likely_cause}" if trust.is_tied else text)


@attrs.frozen
class Advisor:
    """Derives advice from all members' status reports, so that the operator never stops one that the quorum needs."""

    _reports: Mapping[ServerId, StatusReply]
    _configuration: Configuration
    _working: Collection[ServerId]
    """The members that run, and can vote and store entries."""
    _is_paused: bool = False

    @property
    def _voters(self) -> list[ServerId]:
        """The voters that are running, and can vote and store entries."""
        return sorted(each for each in self._working if self._configuration.is_voter(each))

    @property
    def _fenced(self) -> dict[ServerId, StatusReply]:
        reports = self._reports
        return {each: reports[each] for each in self._voters if each in reports and is_fenced(reports[each])}

    @property
    def _halted(self) -> list[ServerId]:
        return sorted(name for name, each in self._reports.items() if each.condition == ApplyCondition.HALTED.value)

    @property
    def _differing(self) -> list[ServerId]:
        return sorted(name for name, each in self._reports.items() if has_other_effects(each))

    @property
    def _outvoted_stores(self) -> list[ServerId]:
        """The fenced members of a plain store.  Only they report a trust, but no condition, which is a guard's."""
        reports = self._reports
        return sorted(name for name, each in reports.items() if trust_of(each) is Trust.WRONG and not each.condition)

    @property
    def _has_store(self) -> bool:
        """Does the cluster have the store?  Then it cannot pause its writes, because the store's leases would end."""
        return any(each.store_format for each in self._reports.values())

    @property
    def _have_all_halted(self) -> bool:
        """Have all members stopped applying at the same entry?  One that is silent or ahead may have applied it."""
        entries = {self._reports[each].last_applied for each in self._halted}
        return set(self._halted) >= set(self._configuration.members) and len(entries) == 1

    def possible_leaders(self) -> list[ServerId]:
        """The working voters that may serve, and can get all entries."""
        return [each for each in self._voters if each not in self._fenced and self._is_within_reach(each)]

    def _is_within_reach(self, member: ServerId) -> bool:
        """Can ``member`` get all the log entries that it lacks?

        A fenced member with the longest log wins each election.  It can send its entries, but no snapshot.
        """
        report = self._reports.get(member)
        others = [self._reports[each] for each in self._voters if each in self._reports and each not in self._fenced]
        longest = max([*others, *self._fenced.values()], key=lambda each: each.commit_index, default=None)
        return report is None or longest is None or not is_fenced(longest) or report.commit_index >= longest.log_base

    @property
    def _is_at_standstill(self) -> bool:
        """Is a quorum running, although none of its members can lead and serve?"""
        return bool(self._fenced) and not self.possible_leaders() and self._configuration.is_quorum(self._voters)

    @property
    def _last_resort(self) -> ServerId | None:
        """The member whose ``unfence`` would end a standstill; None if there is no standstill, or no such member."""
        fenced = self._fenced if self._is_at_standstill else {}
        halted = {*self._halted, *self._differing}
        willing = [each for each in fenced if each not in halted and not fenced[each].has_refused_edit]
        able = filter(self._is_within_reach, willing)
        return min(able, key=lambda each: not permissions(trust_of(fenced[each])).serve, default=None)

    def standstill(self) -> Problem | None:
        """The problem to report if a quorum is running, but none of its members can lead and serve; otherwise None."""
        if not self._is_at_standstill:
            return None
        text = f"no voter can lead: {', '.join(self._fenced)} may not serve, and no other one has the log"
        reachable = [*filter(self._is_within_reach, self._fenced)]
        if set(reachable) - set(self._halted):
            return Problem("no_leader", ServerId(""), text, self._for_difference())
        return Problem("no_leader", ServerId(""), text, f"See the problem of {reachable[0]}, and follow its remedy")

    def completed(self, problems: Sequence[Problem]) -> list[Problem]:
        """Return ``problems`` with the remedies that depend on the other members."""
        is_in_doubt = any(map(self._is_difference, problems))
        return [attrs.evolve(each, remedy=self._remedy(each, is_in_doubt=is_in_doubt)) for each in problems]

    def _is_difference(self, problem: Problem) -> bool:
        """Does ``problem`` say that states differ, or may?"""
        if problem.code == "fenced":
            return problem.member not in self._halted
        return problem.code in ("diverged", "outcomes_differ") and problem.degrades

    def _remedy(self, problem: Problem, *, is_in_doubt: bool) -> str:
        if self._is_difference(problem) or (is_in_doubt and problem.code in _OF_DEPLOY):
            return self._for_difference()
        if problem.code == "fenced":
            return self._for_halted(problem)
        if problem.code in ("mixed_code", "version_held_back") and self._halted:
            return "Stop the deploy, and first follow the remedy for the fenced member"
        if problem.code == "mixed_code" and self._is_paused:
            return "Give all members the same code before you run trio-raft resume"
        return END_PAUSE if problem.code == "paused" else problem.remedy

    def _for_difference(self) -> str:
        reports = self._reports
        voters = self._configuration.voters
        refusals = [reports[each].has_refused for each in voters if each in reports]
        next_step = _ASK_AGAIN if any(refusals) and all(map(self._may_refuse, voters)) else self._repair()
        if refusals.count(True) == len(voters):
            steps = [f"Every member has refused its replay, so {_GO_BACK}"]
            steps.append(f"If they refuse that code too, see {_REFUSED_REPLAY}")
        elif self._halted:
            steps = [f"Stop any deploy, and first follow the remedy for {self._halted[0]}, which has halted"]
        elif self._differing:
            steps = self._for_other_effects(next_step)
        elif silent := sorted(set(self._configuration.members) - set(reports)):
            steps = [f"Stop any deploy, and delete nothing. First bring back {', '.join(silent)} with unchanged code"]
            steps.append(f"Then {next_step}")
            if refusals and all(refusals):
                steps.append(f"If {' and '.join(silent)} cannot return, {_GO_BACK} ({_REFUSED_REPLAY})")
            elif any(each.is_tied for each in reports.values()):
                steps.append(f"Only if {silent[0]} cannot return, first run trio-raft member remove {silent[0]}")
        elif self._outvoted_stores:
            steps = [next_step[0].upper() + next_step[1:]]
        else:
            steps = [f"Stop any deploy, delete nothing, and {next_step}"]
            if self._is_paused:
                steps.append(f"{_SAME_CODE}, and run trio-raft resume")
        if member := self._last_resort:
            steps.append(f"Only if that does not help, run this on {member}: trio-raft unfence")
        return ". ".join(steps)

    def _for_other_effects(self, repair: str) -> list[str]:
        """The steps for members that have halted at a leader's SQL.  Only the others have the writes since."""
        reports = self._reports
        silent = ", ".join(sorted(set(self._configuration.members) - set(reports)))
        running = [reports[each] for each in self._voters if each in reports]
        has_no_state = all(has_other_effects(each) or each.has_refused for each in running)
        steps = ["Stop any deploy, and delete nothing"]
        if silent:
            steps.append(f"First bring back {silent} with unchanged code and files")
        steps.append(f"Check that {', '.join(self._differing)} can use {SAME_SQL}")
        steps.append("If not, correct that, and restart one member at a time")
        if silent or not has_no_state:
            steps.append(f"If a member stays fenced, {repair}")
        if has_no_state:
            steps.append(f"Only if no member can ever apply that entry, {REJECT_EFFECTS}")
        return steps

    def _may_refuse(self, voter: ServerId) -> bool:
        """Has ``voter`` refused its replay, or may it still?  Once all voters have, no repair can run.

        A member refuses calls of earlier code when it gets them, and the next leader may be one that has refused them.
        """
        report = self._reports.get(voter)
        return report is None or report.has_refused or (voter in self.possible_leaders() and report.role != "leader")

    def _repair(self) -> str:
        """The step that makes the states equal."""
        reports = self._reports
        if self._outvoted_stores:
            return self._restart(self._outvoted_stores[0])
        if not all(each.can_be_replaced for each in reports.values()):
            return MANUAL_WAY
        chosen = [member for member, each in reports.items() if trust_of(each) is Trust.CHOSEN and not is_fenced(each)]
        command = f"trio-raft repair --keep {chosen[0]}" if len(chosen) == 1 else "trio-raft repair"
        has_begun = len(chosen) == 1 and any(each.copied_from == chosen[0] for each in reports.values())
        if has_begun and not self._has_store:  # If that repair has stopped to ask for --yes, it would ask again.
            command += f" --yes, which gives all members the state of {chosen[0]}, and may pause the writes"
        if any(each.condition == ApplyCondition.REFUSED.value and not each.has_refused for each in reports.values()):
            return f"wait for the repair. If it was interrupted, run {command}"
        return f"run {command}"

    def _restart(self, member: ServerId) -> str:
        """The step for a plain store.  It runs no code of the program, so probably only its memory is damaged."""
        step = f"restart {member}, so that it rebuilds its state from its disk"
        if not self._configuration.is_quorum([each for each in self._voters if each != member]):
            step = f"wait until the other voters are a quorum without {member}, and only then {step}"
        return f"{step}. Then run trio-raft verify on another member. Only if {member} is still fenced, {MANUAL_WAY}"

    def _for_halted(self, problem: Problem) -> str:
        """The member's own remedy, which leads with the guard.  It offers a rejection only if all have halted."""
        remedy = problem.remedy
        if self._have_all_halted:
            entry = self._reports[problem.member].last_applied + 1
            return f"{remedy}. No member has applied the entry. To reject it, restart all with accept_replay={entry}"
        can_spare = self._configuration.is_quorum([each for each in self._voters if each != problem.member])
        if can_spare or not self.possible_leaders():
            return remedy
        missing = sorted(set(self._configuration.voters) - set(self._voters))
        step = f"bring back {', '.join(missing)}" if missing else "add a voter: trio-raft member add"
        return f"{remedy}. The quorum needs {problem.member}, so keep it running with its data, and first {step}"
