"""The ways in which a promise can be broken, and what must hold for each member in every condition."""

import enum
from types import SimpleNamespace

from trio_raft._rules import trust as rules
from trio_raft._rules.trust import ApplyCondition
from trio_raft._server.divergence.advice import problems_of_trust
from trio_raft._server.divergence.member_trust import MemberTrust, RefusedReplay, SavedTrust


class Broken(enum.Enum):
    # V2 and V4
    FENCED_SERVES = "a state that is outvoted, halted or refused is served"
    FENCED_LEADS = "a member that cannot serve leads for good"
    FENCED_GIVES = "a member that cannot serve gives its state"
    UNABLE_APPLIES = "a member applies entries after a halt or a refused replay"
    MAJORITY_IGNORED = "a majority decides nothing"
    FALSE_ALARM = "status reports a difference that is decided, or was never seen"
    # V5
    COPY_DECIDES = "a copy decides a known difference"
    RESTART_DECIDES = "a restart decides a known difference"
    DIFFERENCE_FORGOTTEN = "status does not report a known difference"
    STATE_LOST = "a state that may be the only right one is replaced before it is kept"
    NEEDLESS_FILE = "each snapshot leaves another kept file"
    FENCED_TIES = "a fenced member makes a tie"
    COPY_TIES = "a copy makes a tie"
    # V6
    TIED_ANSWERS = "a member answers calls, although it knows of a tie"
    FALSE_STOP = "a member answers no calls, although it knows of no tie"
    NO_SERVICE = "a member is fenced, although nothing speaks against it"
    NO_LEADER = "the cluster does not serve, although a voter with the log may"
    NO_RETURN = "a member gets no state from a leader that serves"
    NO_COMMAND = "the cluster does not serve, and the command of status does not end that"
    FALSE_STANDSTILL = "status says that no voter can lead, but one can"
    HARMFUL_STEP = "status advises to stop a member, or is wrong about going back to the earlier code"
    SEVERAL_REMEDIES = "status gives several remedies for states that differ"


class Violation(Exception):
    """Its argument is the promise, a ``Broken``."""


def require(holds, broken):
    if not holds:
        raise Violation(broken)


def require_answers(answers, *, knows_tie):
    require(answers != knows_tie, Broken.TIED_ANSWERS if answers else Broken.FALSE_STOP)


def check_member(trust, past):
    is_reported = any(each.code == "diverged" for each in problems_of("n1", trust, ApplyCondition.ABLE))
    require(is_reported or not past.knows_tie, Broken.DIFFERENCE_FORGOTTEN)
    for condition in ApplyCondition:
        may = rules.permissions(trust, condition)
        is_able = condition is ApplyCondition.ABLE
        require(is_able or not may.apply, Broken.UNABLE_APPLIES)
        # Calls wait at a waiting member, which answers none before it applies entries again.
        if past.is_outvoted or condition not in (ApplyCondition.ABLE, ApplyCondition.WAITING):
            require(not (may.serve or may.answer), Broken.FENCED_SERVES)
        else:
            require(may.serve, Broken.NO_SERVICE)
            require_answers(may.answer, knows_tie=past.knows_tie)
        if past.is_outvoted or not is_able:
            require(not may.lead, Broken.FENCED_LEADS)
            require(not may.give, Broken.FENCED_GIVES)
        else:
            # It may be the only running voter that has the log.
            require(may.lead and may.apply, Broken.NO_LEADER)
            require(may.give, Broken.NO_RETURN)
        # An outvoted member that applied nothing would have no digest for a majority to confirm.
        require(may.apply or not is_able, Broken.MAJORITY_IGNORED)
    if not past.is_outvoted:
        require_answers(started_with(SavedTrust(trust, since=1)).may.answer, knows_tie=past.knows_tie)
    require(past.knows_tie or not is_reported, Broken.FALSE_ALARM)


def started_with(saved, name="n1"):
    """The trust of a real member that starts with these notes."""
    events = SimpleNamespace(publish=lambda event: None, publish_finding=lambda event: None)
    member = MemberTrust(SimpleNamespace(node_id=name, events=events, note_trust_changed=lambda: None))
    member.begin(SavedTrust.of(saved.notes()), notes=None, hooks=None)
    return member


def problems_of(name, trust, condition):
    """What a real member reports of itself."""
    member = started_with(SavedTrust(trust, since=1), name)
    if condition is ApplyCondition.HALTED:
        member.halt(SimpleNamespace(problem="it lacks a command", remedy="Deploy that command"))
    elif condition is ApplyCondition.REFUSED:
        member.refuse(RefusedReplay("its replay differs", last=1, can_resume=True))
        member.stop_waiting()
    return tuple(problems_of_trust(name, member))
