"""Calls ``expire`` in a unit test that has moved ``entry.time``, so that the next method answers as on a node."""

import traceback
from typing import Any

from trio_raft._server.machine.hooks import expire_of
from trio_raft._types.entry import LogIndex, Term
from trio_raft.abc import StateMachine

_HOOKS = ("check", "expire", "next_expiry", "status_figures", "switch_version")


def expire_if_due(machine: StateMachine[Any, Any], entry: object) -> None:
    """Call ``expire`` if it is due at the time of ``entry``, which the test has assigned, and may be a stand-in."""
    time = getattr(entry, "time", None)
    if not isinstance(time, int | float) or _is_in_hook(machine):
        return
    due = machine.next_expiry()
    if due is not None and due <= time:
        expire_of(machine)(time, LogIndex(getattr(entry, "index", 0)), Term(getattr(entry, "term", 0)))


def _is_in_hook(machine: object) -> bool:
    """Has a hook called the method?  A test may call hooks itself, and wrapping them would slow each node down."""
    hooks = (frame for frame, _ in traceback.walk_stack(None) if frame.f_code.co_name in _HOOKS)
    return any(each is machine for frame in hooks for each in frame.f_locals.values())
