"""Errors as a log, an event or a status may show them: without the program's keys and values.

The text of an exception may quote anything: ``KeyError('session/4711')``.  So the caller gets the exception itself, and
the log gets its class and where it was raised.  An error of ours that quotes the user's data carries a second text
without it.
"""

import os
import traceback
from typing import TypeVar

ErrorT = TypeVar("ErrorT", bound=BaseException)


def with_log_text(error: ErrorT, text: str | None = None) -> ErrorT:
    """Attach to ``error`` a text without user data, for logs.  None means that its own message is safe to log."""
    vars(error)["_log_text"] = str(error) if text is None else text
    return error


def log_text(error: BaseException) -> str:
    """Return the text to log for a trio_raft error: the one that ``with_log_text`` attached, or else its message."""
    return str(vars(error).get("_log_text", error))


def foreign_log_text(error: BaseException) -> str:
    """Describe an error from user code by its class and location, without its message, which may quote user data.

    If ``with_log_text`` has attached a safe text, that replaces the location.
    """
    name = type(error).__name__
    if "_log_text" in vars(error):
        return f"{name}: {log_text(error)}"
    if isinstance(error, OSError) and type(error.errno) is int and 0 < error.errno < 1 << 16:
        name = f"{name} ({os.strerror(error.errno)})"
    places = [
        f"{frame.f_code.co_qualname} ({os.path.basename(frame.f_code.co_filename)}:{line})"
        for frame, line in traceback.walk_tb(error.__traceback__)
        if not frame.f_globals.get("__name__", "").startswith(("trio_raft._", "trio_raft.testing."))
    ]
    # Name the outermost frame too, because the innermost may be deep inside a library.
    return f"{name} in {', called by '.join(dict.fromkeys([places[-1], places[0]]))}" if places else name
