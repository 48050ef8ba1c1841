"""Describes a message that no subscriber can get: the command, the line that has published it, and the remedy.

House rule: a text has none of the program's keys and values, because it goes into the log.
"""

import inspect
import os
import traceback
from itertools import islice
from typing import Any

from trio_raft._calls.published import MessageCodec
from trio_raft._classes.declaration import Declaration
from trio_raft._values.classes import type_of
from trio_raft.abc import Committed

SEARCHED_LEVELS = 10
SEARCHED_ITEMS = 1000
"""The most items of each list, tuple or dict in a message that are searched for the value that cannot be encoded.

The search delays the command that published the message.
"""

_GAP = "Its subscribers get the state again"


def origin(declaration: Declaration, entry: Committed[Any]) -> str:
    """The start of a log message, naming the class, method and line that published.  Call this inside ``publish``."""
    method = "expire or switch_version" if entry.command is None else f"the command {type(entry.command).__name__}"
    places = (
        f"{frame.f_code.co_qualname} ({os.path.basename(frame.f_code.co_filename)}:{line})"
        for frame, line in traceback.walk_stack(inspect.currentframe())
        if not str(frame.f_globals.get("__name__")).startswith("trio_raft._")
    )
    return f"{declaration.name} has published in {method}, at {next(places, 'an unknown line')},"


def wrong_topic(problem: str, topic: object) -> str:
    remedy = "Use a prefix and a short key" if isinstance(topic, str) else "Convert it with str()"
    return f"on a wrong topic: {problem}. No subscriber gets that message. {remedy}"


def too_long(longest: int, message: object) -> str:
    return f"{_named(message)} that has over {longest} bytes. {_GAP}. Publish a key, and let them query the rest"


def misfit(declaration: Declaration, message: object) -> str:
    if declaration.declares_message_type:
        return (
            f"{_named(message)} that does not fit its message_type. {_GAP}. Correct the message or the message_type; "
            f"check_machine names the wrong field"
        )
    part = _wrong_part(declaration.message_codec, message)
    problem = "cannot" if part is message else f"has a value of type {type(part).__name__}, which cannot"
    return (
        f"{_named(message)} that {problem} be encoded. {_GAP}. Convert the value to a str, a number of up to 64 "
        f"bits, a list or a dict, or declare the class's message_type"
    )


def _named(message: object) -> str:
    return f"a message of type {type(message).__name__}"


def _wrong_part(codec: MessageCodec, value: Any, level: int = 0) -> object:
    """The innermost value that cannot be encoded."""
    kind = type_of(value)
    if kind in (list, tuple, dict) and level < SEARCHED_LEVELS:
        for part in islice(value.values() if kind is dict else value, SEARCHED_ITEMS):
            try:
                codec.encode(part)
            except TypeError:
                return _wrong_part(codec, part, level + 1)
    return value
