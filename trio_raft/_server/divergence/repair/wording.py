"""This module tells the operator why a repair takes no step, and the facts by which to choose a state.

House rules: no I/O.  No message names a command whose refusal it can foresee.  The safer state comes first.
"""

from collections.abc import Iterator

from trio_raft._rules.repair import (
    Facts,
    Refusal,
    Situation,
    Step,
    bytes_needed,
    choices,
    next_step,
    outvoted_leader,
    recommended,
    soundest,
)
from trio_raft._server.divergence.advice import MANUAL_WAY, REJECT_EFFECTS, SAME_SQL
from trio_raft._server.divergence.repair.facts import can_all_load, code_difference, with_other_code
from trio_raft._server.status.gathering import Answers
from trio_raft._types.figure import size_text
from trio_raft._types.messages import ServerId

NOT_DETERMINISTIC = (
    "a class's command or a database's SQL function is probably not deterministic, or uses a value or library that "
    "differs between the members. Their logs, or trio_raft.testing.check_machine, may name it"
)
_NO_EVIDENCE = (
    "A repair cannot tell which is right. If a class's command reads a clock or a random value, any state will do. "
    "Otherwise keep one that is undamaged, and has run the right code (docs/runbook.md, 'Look at a member's state')"
)
_LACK_WRITES = (
    "{halted} cannot repeat a leader's SQL, and so cannot have the writes since. If that leader's rows were damaged, "
    "a repair spreads the damage. Each member first saves its state, so afterwards copy any lost rows from there "
    "(docs/runbook.md, 'Look at a member's state')"
)
_AFTER_RESTART = "with the accept_code that its start may ask for, and repair again"

_WITHOUT_CHOICE = {
    Refusal.INCOMPARABLE: (
        "the states cannot be compared, because the members' code differs. Finish the deploy, and try again"
    ),
    Refusal.CANNOT_REPLACE: f"a repair needs guards_state, snapshots and a log store with write_notes, so {MANUAL_WAY}",
    Refusal.ALL_REFUSED: (
        "every member has refused its replay. Go back to the earlier code on all of them, and run status"
    ),
    Refusal.ALL_HALTED: (
        f"no voter can apply the log. Restart each with {SAME_SQL}. Only if no member can ever apply the entry that "
        f"status names, {REJECT_EFFECTS}"
    ),
    Refusal.HALTS_AGAIN: (
        "{member} has taken the right state, but a leader's SQL goes otherwise on it again. Restart it with "
        f"{SAME_SQL}. If a member stays fenced, repair again"
    ),
    Refusal.DIFFERS_IN_PAUSE: (
        "the states differ again even in a pause. Give all members the same code, and repair again"
    ),
}


def refusal_text(now: Situation, step: Step, answers: Answers, likely_cause: str = "") -> str:
    """Say why ``step`` is refused, and what to do.  Any facts come first, each in a line of its own.

    ``likely_cause`` is the clause by which ``status`` explains a tie (``MemberTrust.likely_cause``).
    """
    member = step.member
    match step.refusal:
        case Refusal() if step.refusal in _WITHOUT_CHOICE:
            return _WITHOUT_CHOICE[step.refusal].format(member=member)
        case Refusal.TIE if halted := [name for name, each in now.members.items() if each.has_halted]:
            text = _LACK_WRITES.format(halted=", ".join(halted))
        case Refusal.TIE:
            text = f"the states differ, and no majority shares one{likely_cause}"
        case Refusal.CONTESTED if member and now.members[member].is_chosen:
            text = f"{_majority(now)} share a state, but that of {member} was chosen earlier"
            return "\n".join([*_choice_lines(now, answers), f"{text}. {_either_state(now, member, answers)}"])
        case Refusal.CONTESTED:
            text = f"{_majority(now)} share a state, but clients were told the results of {member} while it led"
        case Refusal.CANNOT_KEEP if member:
            text = f"{member} cannot be kept, because {why_not_kept(now.members[member])}"
        case Refusal.OVERRULES if step.source:
            text = f"{_majority(now)} are a majority with another state than {step.source}"
            return f"{text}. {_either_state(now, step.source, answers)}"
        case Refusal.NO_ROOM if member:
            needed = size_text(bytes_needed(now, step, member))
            return (
                f"{member} needs about {needed} of free disk space for copies of the state. Free that, and repair again"
            )
        case _:
            return _of_pause(now, step, answers)
    return "\n".join([*_choice_lines(now, answers), f"{text}. {_how_to_choose(now, answers)}"])


def why_not_kept(member: Facts) -> str:
    """Why the member's state cannot stay; empty if it can."""
    if member.has_refused:
        return "it refused its replay"
    if member.has_halted:
        return "it has halted, and lacks the later writes"
    if member.is_taking:
        return "an earlier repair is replacing its state"
    if member.is_copy:
        return f"an earlier repair has given it the state of {member.copied_from}"
    return "" if member.is_voter else "it is no voter"


def _how_to_choose(now: Situation, answers: Answers) -> str:
    best = soundest(now)
    if best and (rival := outvoted_leader(now)):
        return (
            f"A repair cannot tell whether the state of {rival} is damaged, or comes from other code. "
            f"If no deploy has caused this, {_to_keep(now, best, answers)}. "
            f"If you have deployed an edit without a pause, {_to_keep(now, rival, answers)}"
        )
    if best := recommended(now):
        return f"To keep the recommended state, {_to_keep(now, best, answers)}"
    if options := [f"To keep that of {each}, {_to_keep(now, each, answers)}" for each in choices(now)]:
        return ". ".join([_NO_EVIDENCE, *options])
    taking = next(member for member, each in now.members.items() if each.is_voter and each.is_taking)
    return f"To stop the earlier repair, and keep the state of {taking}, run trio-raft repair --keep {taking} --yes"


def _either_state(now: Situation, outvoted: ServerId, answers: Answers) -> str:
    theirs = _to_keep(now, soundest(now) or outvoted, answers)
    return f"To keep their state, {theirs}. To keep that of {outvoted}, {_to_keep(now, outvoted, answers)}"


def _to_keep(now: Situation, member: ServerId, answers: Answers) -> str:
    """The next step towards the state of ``member``: a command with all its flags, or what must precede it."""
    if not can_all_load(answers, now.compared_at, member):
        return f"first restart {_with_code_of(now, member, answers)}"
    unordered = {name: each._replace(orders=0) for name, each in now.members.items()}
    then = now._replace(members=unordered, keep=member, is_confirmed=False)
    step = next_step(then)
    if step.refusal is None:
        return f"run trio-raft repair --keep {member}"
    if step.refusal in (Refusal.OVERRULES, Refusal.NEEDS_PAUSE):
        return f"run trio-raft repair --keep {member} --yes, which would {_effect(now, step)}"
    return f"another step must come first: {refusal_text(then, step, answers)}"


def _of_pause(now: Situation, step: Step, answers: Answers) -> str:
    consent = f"--yes, which would {_effect(now, step)}"
    if now.code_differs and step.source:
        text = f"the states would differ again, because {code_difference(answers)}"
        text += f". Restart {_with_code_of(now, step.source, answers)}"
        if now.can_pause and can_all_load(answers, now.compared_at, step.source):
            return f"{text}. Or add {consent}"
    else:
        text = f"the states differ again, although the members seem to run the same code. So {NOT_DETERMINISTIC}"
        if now.can_pause:  # A rolling restart under writes would contradict more results.
            return f"{text}. Add {consent}"
        text += f". Restart all members with the same, correct code, {_AFTER_RESTART}"
    return text if now.can_pause else f"{text}. A cluster with the store cannot pause its writes"


def _with_code_of(now: Situation, member: ServerId, answers: Answers) -> str:
    others = ", ".join(with_other_code(answers, member)) or "the others"
    text = f"{others} with the code of {member}, {_AFTER_RESTART}"
    if all(can_all_load(answers, now.compared_at, each) for each in with_other_code(answers, member)):
        return text
    return f"{text}. If that code refuses a member's snapshot, put the member's own code back, and {MANUAL_WAY}"


def _effect(now: Situation, step: Step) -> str:
    effect = f"give {', '.join(sorted(step.wrong))} the state of {step.source}"
    if step.pauses and not now.is_paused:
        effect += ", and pause all writes until all members run the same, correct code"
    return effect


def _majority(now: Situation) -> str:
    return ", ".join(member for member, each in now.members.items() if each.in_majority and each.is_voter)


def _choice_lines(now: Situation, answers: Answers) -> Iterator[str]:
    for member, each in now.members.items():
        yield f"{member}: {'; '.join(_facts_of(each))}."
    if difference := code_difference(answers):
        yield f"Also, {difference}."
    if best := recommended(now):
        yield f"Recommended: {best}, because {_evidence_for(now.members[best])}."


def _evidence_for(member: Facts) -> str:
    if member.in_majority:
        return "a majority shares its state"
    return "its state was chosen earlier" if member.is_chosen else "no other state can be kept"


def _facts_of(member: Facts) -> Iterator[str]:
    if not member.can_be_kept:
        yield f"cannot be kept, because {why_not_kept(member)}"
    if member.digest:
        yield f"digest {member.digest.partition(':')[2][:8]}"
    if member.leads:
        yield "leads"
    if member.is_fenced and member.digest:
        yield f"fenced since entry {member.doubted_at}"
    if member.differed_from is not None:
        yield f"from entry {member.differed_from} on, its results differed from those of the member that led then"
