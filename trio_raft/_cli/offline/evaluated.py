"""Formats an entry with the effects of a database's method, such as ``add(...): insert into t values (?) -- ('tea')``.

It shows the call if the log has its arguments, and else the method's name.  Each statement is followed by its rows of
parameters.

House rule: as in ``calls.py``, any bytes give printable text, and a text that is cut is never built whole.
"""

import sys
from collections.abc import Iterator
from contextlib import suppress

from trio_raft._calls.outcome_codec import is_rejection
from trio_raft._cli.offline.calls import MALFORMED, MAX_ARGUMENT_CHARS, MAX_CALL_CHARS, call_text, cut, value_text
from trio_raft._errors import one_line
from trio_raft._recovery.log import OpenLog
from trio_raft._sqlite.effects import Effects
from trio_raft._types.entry import Entry, Recorded, has_command, is_evaluated, is_part, recorded_in


def whole_in(log: OpenLog, entry: Entry) -> Recorded | None:
    """What an entry holds together with its parts; None if the leader has not evaluated it, or if it is a part."""
    if not is_evaluated(entry.record) or is_part(entry.record):
        return None
    recorded = recorded_in(entry.record)
    if recorded.parts and entry.index - recorded.parts > log.base.index:
        parts = log.entries(entry.index - recorded.parts, entry.index - 1)
        return recorded_in(entry.record, [each.record for each in parts])
    return recorded


def evaluated_text(entry: Entry, recorded: Recorded, *, is_whole: bool = False) -> str:
    """Format the method and the SQL of an evaluated entry, cut unless ``is_whole``."""
    room = sys.maxsize if is_whole else MAX_CALL_CHARS
    texts = [call_text(entry, is_whole=is_whole) or _method_text(entry, recorded)]
    if not recorded.has_run:
        return f"{texts[0]} (skipped)"
    with suppress(*MALFORMED, StopIteration):
        for text in _effects_texts(Effects.decode(recorded.effects), is_whole=is_whole):
            texts.append(cut(text, room))
            room -= len(text)
            if room < 0:
                break
    return "".join(texts)


def _method_text(entry: Entry, recorded: Recorded) -> str:
    """Name the method of an entry without a call.  Dots stand for the arguments, which the log does not have."""
    if not recorded.name:
        return "a command"
    return f"{one_line(recorded.name)}(...)" if has_command(entry.record) else one_line(recorded.name)


def _effects_texts(effects: Effects, *, is_whole: bool) -> Iterator[str]:
    sql_room, value_room = (sys.maxsize, sys.maxsize) if is_whole else (MAX_CALL_CHARS, MAX_ARGUMENT_CHARS)
    if is_rejection(effects.outcome):
        yield " (rejected)"
    sql = None
    for step in effects.steps():
        separator = ", "
        if step.sql != sql:
            yield f"{':' if sql is None else ';'} {one_line(' '.join(step.sql.split()), longest=sql_room)}"
            separator = " -- "
        sql = step.sql
        for row in filter(None, step.rows):
            pairs = [(f"{one_line(name)}=", each) for name, each in row.items()] if isinstance(row, dict) else None
            values = pairs or [("", each) for each in row]
            yield f"{separator}({', '.join(label + value_text(each, value_room) for label, each in values)})"
            separator = ", "
