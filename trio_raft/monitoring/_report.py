"""Builds the JSON body of the HTTP route ``/status``.

House rule: it shows none of the application's data.  An exception from a state machine or from SQLite may quote keys,
values or commands, so texts that may quote one are replaced.
"""

import json
import logging
from collections.abc import Iterable

import attrs

from trio_raft import ClusterStatus, events
from trio_raft._errors import one_line

MAX_TEXT_CHARS = 1000

_SEE_LOG = "; the log has the details"

_PROBLEM_TEXTS = {
    "snapshot_failed": "a snapshot failed",
    "digest_failed": "its state cannot be compared, because state_digest failed",
    "migration_failed": "a migration failed",
    "fenced": "it is fenced, and serves no calls",
    "loop_blocked": "a call blocked its event loop",
    "replication_stalled": "it answers heartbeats, but stores no new entries",
}


def report(status: ClusterStatus, commit_index: int, recent: Iterable[tuple[float, events.Event]]) -> bytes:
    fields = attrs.asdict(status)
    for problem in fields["problems"]:
        if problem["code"] in _PROBLEM_TEXTS:
            problem["text"] = _PROBLEM_TEXTS[problem["code"]] + _SEE_LOG
    shown = [
        {"age": age, "kind": type(event).__name__, "level": _level(event), "text": _text_of(event)}
        for age, event in recent
    ]
    return json.dumps({**fields, "commit_index": commit_index, "events": shown}).encode()


def _level(event: events.Event) -> str:
    return "error" if event.level >= logging.ERROR else "warning" if event.level >= logging.WARNING else "info"


def _text_of(event: events.Event) -> str:
    match event:
        case events.SnapshotFailed():
            text = _PROBLEM_TEXTS["snapshot_failed"]
        case events.DigestFailed():
            text = _PROBLEM_TEXTS["digest_failed"]
        case events.Fenced():
            text = "is fenced, and serves no calls"
        case events.LoopBlocked():
            text = f"a call blocked the event loop for {event.seconds:.3f} s"
        case events.BadInput():
            text = f"closed the connection with {event.peer}"
        case events.ReplicationRestarted():
            text = f"the task {event.task} for {event.peer} failed and was started again"
        case events.ReplicationStalled():
            text = str(attrs.evolve(event, problem=""))
        case _:
            return one_line(str(event), longest=MAX_TEXT_CHARS)
    return one_line(text, longest=MAX_TEXT_CHARS) + _SEE_LOG
