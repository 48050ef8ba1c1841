"""Calls ``expire`` in a unit test that has moved ``entry.time``, so that the next method answers as on a node."""

import traceback
from typing import Any

from trio_raft._classes.publishing import Recorder
from trio_raft._server.machine.hooks import expire_of
from trio_raft._types.entry import LogIndex, Term
from trio_raft.abc import Committed

MAX_EXPIRIES = 1000
"""The most calls of ``expire`` for one move of the time.  The last one skips the rest, as after an outage."""

_HOOKS = ("check", "expire", "next_expiry", "status_figures", "switch_version")


def pass_time(machine: Any, recorder: Recorder) -> None:
    """Call ``expire`` at each time of ``next_expiry`` up to that of the assigned entry, which may be a stand-in."""
    entry = recorder.assigned_entry
    end = getattr(entry, "time", None)
    if not isinstance(end, int | float) or _is_in_hook(machine):
        return
    index = LogIndex(getattr(entry, "index", 0))
    term = Term(getattr(entry, "term", 0))
    for calls_left in reversed(range(MAX_EXPIRIES)):
        due = machine.next_expiry()
        if due is None or due > end:
            break
        recorder.time = due if calls_left and due > recorder.time else end
        machine.entry = Committed(index, term, None, recorder.time, machine.state_version)
        try:
            expire_of(machine)(recorder.time, index, term)
        finally:
            machine.entry = entry
        if recorder.time == end:
            break
    recorder.time = end


def _is_in_hook(machine: object) -> bool:
    """Has a hook called the method?  A test may call hooks itself, and wrapping them would slow each node down."""
    hooks = (frame for frame, _ in traceback.walk_stack(None) if frame.f_code.co_name in _HOOKS)
    return any(each is machine for frame in hooks for each in frame.f_locals.values())
