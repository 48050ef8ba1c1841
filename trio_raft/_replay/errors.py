"""Prepare errors for the caller of a replay.  Their texts are written for the operator of a node that has stopped."""

import re
from bdb import BdbQuit
from types import TracebackType

from trio_raft._calls.command_codec import names_in
from trio_raft._calls.session_table import take_sessions
from trio_raft._errors import (
    CannotApply,
    ConfigurationError,
    IncompatibleVersion,
    MethodFailed,
    RaftError,
    ReplayDiffers,
    StateMachineError,
    StorageError,
    linked_errors,
)
from trio_raft._log_text import with_log_text
from trio_raft._replay.history_copy import HistoryCopy
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.machine.lifetime import problem_of
from trio_raft._values.plain import NotInUnion
from trio_raft.store import StoreMachine
from trio_raft.store._machine.state import unpacked

_STORE_COMMAND = re.compile(r"OwnMachineCommand|Store\w+V\d+")


def reword(error: Exception) -> None:
    """Make the text of an error that would stop a node speak of the replay.  Its class and its fields stay."""
    match error:
        case ReplayDiffers():
            text = f"{error.finding}. Replay with the code that ran these entries, or with a later snapshot as backup"
        case CannotApply():
            text = f"the replay has ended, and a member would halt: {error.problem}"
        case StateMachineError(__cause__=Exception() as cause):
            place = f"{error._doing} {error.index}"  # noqa: SLF001
            text = f"the replay has ended, because the state machine failed on {place}: {problem_of(cause)}"
        case StorageError():
            text = f"the replay has ended, because {error.operation} of {error.path} failed: {error.problem}"
        case IncompatibleVersion():
            text = f"{error.what} has version {error.found}, but the replay's code knows only {error.supported}"
            text += ". Replay with later code"
        case ConfigurationError():
            text = str(error)
        case _:
            return
    text = text.replace("upgrade this node", "replay with that code")
    text = text.replace(", and move this member's database away", "")
    error.args = (text,)
    with_log_text(error)


def suggest_store(error: Exception, host: MachineHost, copy: HistoryCopy, *, is_at_start: bool) -> None:
    """Extend an error about a store's data, which a class cannot read alone, nor a store without its class."""
    if len(host.machines) > 1 or host.storage is not None:  # A database cannot run beside a store.
        return
    is_misfit = is_at_start or any(isinstance(each, NotInUnion) for each in linked_errors(error))
    if is_misfit and _is_of_store(copy):
        name = "YourClass" if isinstance(host.machine, StoreMachine) else type(host.machine).__name__
        advice = f"If the node ran a class beside a store, replay trio_raft.store.StoreMachine({name}())"
        error.args = (f"{str(error).removesuffix('.')}. {advice}",)
        if isinstance(error, ConfigurationError):
            error.problem += f". {advice}"


def _is_of_store(copy: HistoryCopy) -> bool:
    if copy.start is None:
        return any(map(_STORE_COMMAND.fullmatch, names_in(copy.first_command)[:1]))
    pieces = copy.snapshots.read(copy.start).state()
    try:
        unpacked(take_sessions(pieces)[1] if copy.start.meta.has_sessions else pieces)
    except (ValueError, RaftError):
        return False
    return True


def with_own_frames(error: Exception) -> Exception:
    """Leave only the program's frames in the traceback, so that a debugger stops there.  A wrapper gets its cause's."""
    origin = (error.__cause__ or error) if isinstance(error, MethodFailed | StateMachineError) else error
    places: list[TracebackType] = []
    place = origin.__traceback__
    while place is not None:
        if not place.tb_frame.f_globals.get("__name__", "").startswith("trio_raft."):
            places.append(place)
        place = place.tb_next
    own = None
    for each in reversed(places):
        own = TracebackType(own, each.tb_frame, each.tb_lasti, each.tb_lineno)
    return error.with_traceback(own or origin.__traceback__)


def raise_if_debugger_quit(error: Exception) -> None:
    """Raise the exception by which a debugger has quit in a method, which a node takes for the method's failure."""
    for each in linked_errors(error):
        if isinstance(each, BdbQuit):
            raise each
