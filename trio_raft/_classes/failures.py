"""What becomes of an exception that a replicated method raises.

    the exception                        a command's caller gets        the node
    ``Rejected``                         it                             goes on
    one of ``HOST_ERRORS``               StateMachineError              stops
    any other                            ``MethodFailed``               goes on, and logs the place once

Any other is taken to be the same on every replica, because a command may depend only on the state and its entry.
"""

import logging

from trio_raft._calls.arguments import copy_of
from trio_raft._classes.methods import Method
from trio_raft._errors import MethodFailed, Rejected, fields_of, leaves, made_from, text_of
from trio_raft._log_text import foreign_log_text

HOST_ERRORS = (MemoryError, OSError, ImportError, RecursionError, SystemError, Warning)
"""Another replica may not have them.  The room on the stack differs, too, and so do the filters of warnings."""

MOST_LOGGED = 100
"""Different failures of one class."""


def is_of_this_host(error: Exception) -> bool:
    return any(isinstance(each, HOST_ERRORS) and not _is_refusal(each) for each in leaves(error))


def _is_refusal(error: BaseException) -> bool:
    """As in ``raise PermissionError("not the owner")``.  The system's own always has a number."""
    return isinstance(error, PermissionError) and error.errno is None


def rejection_for(error: Exception, method: Method, logged: set[str]) -> Rejected:
    """What the caller gets.  Like a result, it has no part of the live state."""
    if isinstance(error, Rejected):
        rejection = made_from(type(error), copy_of(error.args), copy_of(fields_of(error)))
        rejection.__cause__ = error.__cause__
        return rejection.with_traceback(error.__traceback__)
    place = foreign_log_text(error)
    if place not in logged and len(logged) < MOST_LOGGED:
        logged.add(place)
        logging.getLogger("trio_raft").warning("%s has raised %s. Its caller gets MethodFailed", method.title, place)
    # Without the class's name: the text must be the same on all replicas, also in an upgrade.
    rejection = MethodFailed(method.name, type(error).__name__, text_of(error))
    rejection.__cause__ = error
    return rejection
