"""A cluster is a tuple of members.  This module says what can happen to it next, and checks each such step."""

from itertools import combinations
from typing import NamedTuple

from tests.search.trust.properties import Broken, require, require_answers, started_with
from trio_raft._rules import trust as rules
from trio_raft._rules.trust import ApplyCondition, Finding, Opinion, Trust
from trio_raft._server.divergence.member_trust import SavedTrust


class Past(NamedTuple):
    """What has happened to a member, whatever its trust says."""

    knows_difference: bool = False
    is_copy: bool = False
    is_outvoted: bool = False
    is_chosen: bool = False

    @property
    def knows_tie(self):
        return (self.knows_difference or self.is_copy) and not self.is_outvoted


CLEAN = Past()


class Member(NamedTuple):
    state: str = "A"
    trust: Trust = Trust.TRUSTED
    past: Past = CLEAN


def name(place):
    return f"n{place + 1}"


def steps(cluster, states):
    """Each step changes one member.  Yields its place, what happens, and a call that returns it afterwards."""
    for place, member in enumerate(cluster):
        others = [each for each in range(len(cluster)) if each != place]
        for state in states.replace(member.state, ""):
            yield place, f"computes state {state}", (_computes, member, state)
        yield place, "restarts", (_restarts, member)
        yield place, "loses its disk, and replays the log", (Member, member.state)
        yield place, "is unfenced", (_is_unfenced, member, ApplyCondition.ABLE)
        yield place, "refuses its replay, and is unfenced", (_is_unfenced, member, ApplyCondition.REFUSED)
        yield place, "is kept by a repair that fails, and restarts", (_is_kept, member)
        for count in range(len(cluster)):
            for reached in combinations(others, count):
                seen = (member, *(cluster[each] for each in reached))
                what = f"compares with {', '.join(map(name, reached)) or 'nobody'}"
                yield place, what, (_compares, seen, len(cluster))
        for leader in others:
            giver = cluster[leader]
            yield place, f"hears a heartbeat of {name(leader)}", (_hears, member, giver)
            if rules.permissions(giver.trust).give:
                source = f"while {name(leader)} leads"
                yield place, f"loses its disk {source}", (_takes, Member(), giver)
                yield place, f"falls behind the log {source}", (_falls_behind, member, giver)
                yield place, f"refuses its replay {source}", (_refuses_replay, member, giver)


def _computes(member, state):
    """By wrong code, by chance, or by a replay whose difference its record does not show."""
    return member._replace(state=state)


def _restarts(member):
    return member._replace(trust=SavedTrust.of(SavedTrust(member.trust, since=1).notes()).value)


def _is_unfenced(member, condition):
    is_in_doubt = member.past != CLEAN or condition is ApplyCondition.REFUSED
    return Member(member.state, rules.after_unfence(member.trust, condition), Past(is_chosen=is_in_doubt))


def _is_kept(member):
    """As after ``unfence``, but a tie is not over before a majority has that state."""
    kept = _is_unfenced(member, ApplyCondition.ABLE)
    restarted = started_with(SavedTrust(kept.trust, since=1, tied_at=5 if member.past.knows_tie else 0))
    if kept.past.is_chosen and rules.permissions(kept.trust).answer:  # ``check_member`` judges the table.
        require_answers(restarted.may.answer, knows_tie=member.past.knows_tie)
    return kept


def _hears(member, leader):
    """A member in no doubt has missed the comparison by which its leader knows of a tie."""
    is_held_back = rules.is_held_back(member.trust, leader.trust, awaits_majority=False)
    if rules.permissions(member.trust).answer:
        require_answers(not is_held_back, knows_tie=member.past == CLEAN and leader.past.knows_tie)
    return member


# ------------------------------------------------------------------------------------------ comparisons


def _compares(seen, voters):
    """``seen``: the member, and those that answer.  The others are down, cut off, halted, or refuse their replay."""
    member = seen[0]
    opinions = {place: Opinion(each.trust, each.state) for place, each in enumerate(seen)}
    found = rules.finding(0, opinions, lambda holders: 2 * len(holders) > voters)
    originals = [each.state for each in seen if not each.past.is_copy]
    majority = next((state for state in originals if 2 * originals.count(state) > voters), None)
    if majority is not None:
        require(found in (Finding.MAJORITY, Finding.MINORITY), Broken.MAJORITY_IGNORED)
        past = _confirmed(member.past) if majority == member.state else _outvoted(member.past)
    else:
        require(found not in (Finding.MAJORITY, Finding.MINORITY), Broken.COPY_DECIDES)
        past = _without_majority(seen, found)
    return Member(member.state, rules.after_comparison(member.trust, found), past)


def _confirmed(past):
    """An outvoted member proves nothing about its code with a state that it was given."""
    return past if past.is_outvoted and past.is_copy else CLEAN


def _outvoted(past):
    return past if past.is_chosen else Past(is_copy=past.is_copy, is_outvoted=True)


def _without_majority(seen, found):
    state, _, past = seen[0]
    differing = [each.past for each in seen if each.state != state]
    has_rival = any(not each.is_copy and not each.is_outvoted for each in differing)
    if found is Finding.TIE and not has_rival:
        require(not all(each.is_outvoted for each in differing), Broken.FENCED_TIES)
        require(all(each.is_outvoted for each in differing), Broken.COPY_TIES)
    if past.is_chosen or past.is_outvoted:
        return past
    if any(each.past.is_chosen and each.state == state for each in seen):
        return CLEAN
    return Past(knows_difference=True) if has_rival and not past.is_copy else past


# ------------------------------------------------------------------------------------------ the leader's state


def _falls_behind(member, giver):
    """It takes the snapshot in any condition."""
    is_kept = rules.must_keep(member.trust, giver.trust)
    if _may_be_only_right_one(member, giver):
        require(is_kept or member.state == giver.state, Broken.STATE_LOST)
    else:
        require(not is_kept, Broken.NEEDLESS_FILE)
    return _takes(member, giver)


def _refuses_replay(member, giver):
    """Its state is no longer in memory, so it cannot be kept.  The earlier code could compute it from the log."""
    has_verdict = member.past.is_outvoted or member.past.is_chosen
    is_dispensable = not _may_be_only_right_one(member, giver) or (giver.past.is_chosen and not has_verdict)
    if not rules.may_ask(member.trust, giver.trust):
        require(not is_dispensable, Broken.NO_RETURN)
        return member
    require(is_dispensable or member.state == giver.state, Broken.RESTART_DECIDES)
    return _falls_behind(member, giver)


def _may_be_only_right_one(member, giver):
    return not member.past.is_copy and (member.past, giver.past) != (CLEAN, CLEAN)


def _takes(member, giver):
    if member.past.is_outvoted:
        past = Past(is_copy=True, is_outvoted=True)
    elif giver.past.is_chosen or member.past == giver.past == CLEAN:
        past = CLEAN
    else:
        past = Past(is_copy=True)
    return Member(giver.state, rules.after_taking(member.trust, giver.trust), past)
