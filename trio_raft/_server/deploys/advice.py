"""This module words the refusals of a build.

House rule: a text says what has happened, and then the one most likely step, in at most 60 words.  That step is safe
even if the operator takes it on every member.  The manual has the rarer cures.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from trio_raft._errors import ConfigurationError
from trio_raft._server.deploys.builds import Build, CodeConflict
from trio_raft._types.messages import ServerId, StatusReply

MAX_NAMES_SHOWN = 3

_SAME_CODE = "Restart all members with the same code"


class Program(NamedTuple):
    """What the advice on an edit depends on."""

    can_pause: bool
    """A class beside the store cannot."""
    is_database: bool

    @property
    def first_step(self) -> str:
        return "first run trio-raft pause" if self.can_pause else "use an `if` on self.entry.version"

    @property
    def manual(self) -> str:
        page = "deploying-a-database" if self.is_database else "deploying-versions"
        return f"See docs/{page}.md, 'If a node refuses an edit'"


def other_build(edit: CodeConflict, others: str, program: Program, *, why_waits: str = "") -> ConfigurationError:
    """The error of a member whose build conflicts with that of ``others``.  ``why_waits``: see ``Tables``."""
    cause = why_waits and f", and {why_waits}"
    return ConfigurationError(
        "",
        f"the code of {listed(edit.names)} differs from that on {others}{cause}. Restart no other member. Start this "
        f"member with the code that runs there. To deploy an edit, {program.first_step}. {_accept([edit])}. "
        f"{program.manual}",
    )


def lacks_conversion(edit: CodeConflict, leader: str) -> ConfigurationError:
    """The error of a database's member that has the earlier code, although the later one leads already."""
    return ConfigurationError(
        "",
        f"the code of {listed(edit.names)} differs from that on {leader}, whose migration waits for this member. "
        f"Restart no other member. Start this member with the code that runs there",
    )


def outside_a_pause(edit: CodeConflict, program: Program) -> ConfigurationError:
    """The error of ``require_pause``."""
    return ConfigurationError(
        "require_pause",
        f"the code of {listed(edit.names)} has changed outside a pause. Restart no other member. Start the code that "
        f"ran here last. To deploy an edit, {program.first_step}. {_accept([edit])}. {program.manual}",
    )


def builds_differ(conflicts: Sequence[CodeConflict], program: Program) -> str:
    """Why a handshake fails, or a leader keeps a pause."""
    return f"the code of {_names(conflicts)} differs. {_SAME_CODE}. {_accept(conflicts)}. {program.manual}"


def unfinished_deploy(conflicts: Sequence[CodeConflict], where: str, *, also_accept: Iterable[str]) -> str:
    """Why ``resume`` refuses.  The manual's steps for a refused edit would undo this deploy, so it names others."""
    accept = _accept(conflicts, also_accept)
    return f"the code of {_names(conflicts)} {where}. {_SAME_CODE}. {accept}. See docs/runbook.md, 'Paused writes'"


class WayOut(NamedTuple):
    """What a node that is alone can do about its old calls."""

    logged_by: str
    step: str
    step_after_recovery: str
    """For old calls that a recovery has copied.  If they span a deploy, a later backup leaves out the earlier ones."""
    section: str = "A refused replay"


EARLIER_BUILD = WayOut(
    "the earlier code",
    "Start the earlier code once, and stop it gracefully. Then start the new code",
    "Start the earlier code once. If that is refused too, recover again, with --backup from after the deploy",
)


def no_single_build(deployed_after: int) -> WayOut:
    """For a class, which has to replay all its calls at once."""
    fact = f"The replay spans a deploy, after entry {deployed_after}"
    return WayOut("later code", f"{fact}, so no build can run it all", f"{fact}, so recover again, with --backup")


def later_build(applied: int) -> WayOut:
    """For a database that has run its own calls."""
    step = (
        f"Keep the database (now at entry {applied}), and try each later build of your program in turn, even after a "
        f"refusal"
    )
    return WayOut("later code", step, step, "A refused rebuild")


def old_call_alone(conflicts: Sequence[CodeConflict], way_out: WayOut, *, is_recovered: bool) -> ConfigurationError:
    """The error of a node that no other can give a state."""
    step = way_out.step_after_recovery if is_recovered else way_out.step
    manual = f"See docs/runbook.md, '{way_out.section}'"
    return ConfigurationError("", f"{_old_call(conflicts, way_out)}. {step}. {_accept(conflicts)}. {manual}")


def old_call_of_member(conflicts: Sequence[CodeConflict], way_out: WayOut, index: int) -> str:
    """Why a member refuses its replay.  The step depends on the other members, so ``status`` adds it."""
    return f"{_old_call(conflicts, way_out)}, in entry {index}. {_accept(conflicts)}"


def _old_call(conflicts: Sequence[CodeConflict], way_out: WayOut) -> str:
    return f"the code of {_names(conflicts)} has changed, and would run a call that {way_out.logged_by} has logged"


def finish_deploy(reports: Mapping[ServerId, StatusReply]) -> str:
    """The remedy for ``mixed_code`` outside a pause."""
    builds = {member: Build.in_report(each) for member, each in sorted(reports.items()) if each.code_hashes_2}
    step = "restart each member that lacks the new code, one at a time"
    for model, new in builds.items():
        behind = [member for member, each in builds.items() if not each.has_hashes_of(new)]
        if behind and all(new.supersedes(builds[member]) for member in behind):
            step = f"restart {' and '.join(behind)}, one at a time, with the code and any accept_code of {model}"
            break
    is_database = any(each.build for each in reports.values())
    page = "runbook.md, 'A state in doubt'" if is_database else "deploying-versions.md, 'Accepting an edit'"
    return (
        f"Finish the deploy: {step}. But if an accepted edit changes a state or result, stop the deploy (docs/{page})"
    )


def _accept(conflicts: Sequence[CodeConflict], others: Iterable[str] = ()) -> str:
    value = ",".join(sorted({*others, *(each.token for each in conflicts)}))
    return f'Only if no state or result changes, set accept_code={value} (in a program: Config(accept_code="{value}"))'


def _names(conflicts: Sequence[CodeConflict]) -> str:
    return listed(sorted({name for each in conflicts for name in each.names}))


def listed(names: Sequence[str]) -> str:
    """The names of commands, hooks or modules, for a message."""
    hidden = len(names) - MAX_NAMES_SHOWN
    return ", ".join(names[:MAX_NAMES_SHOWN]) + (f" and {hidden} more" if hidden > 0 else "")
