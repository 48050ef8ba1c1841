"""The store's logger, and how the exception of a user's function becomes text."""

import logging
import traceback

import trio

from trio_raft._errors import leaves
from trio_raft.store._format.commands_v1 import FAILED

logger = logging.getLogger("trio_raft.store")


def log_failure(job_id: str, queue: str, attempts: int, error: bytes = b"") -> None:
    """A member writes this too, but without the error, which may quote the job's value."""
    why = f". Its last error: {error.decode(errors='replace')!r}" if error else ""
    logger.warning("job %s moves to the queue %r after attempt %d%s", job_id, queue + FAILED, attempts, why)


def log_error(error: BaseException, text: str, *arguments: object) -> None:
    """Log a line with the traceback of a user's exception.  Raises nothing, whatever its class does."""
    try:
        # Logging would hide its own failure to format the traceback, and the line with it.
        traceback.format_exception(error, limit=0)
        # A tuple, because an exception may be false.
        logger.error(text, *arguments, exc_info=(type(error), error, error.__traceback__), stacklevel=2)
    except Exception:
        logger.error("%s: %r, whose traceback cannot be shown", text % arguments, error_text(error), stacklevel=2)


def error_text(error: BaseException) -> str:
    """The class and message of a user's exception, or of the first failure in a group.  Likewise raises nothing."""
    causes = leaves(error)
    cause = next((each for each in causes if not isinstance(each, trio.Cancelled)), causes[0])
    try:
        return "".join(traceback.format_exception_only(cause)).strip()
    except Exception:
        return type(cause).__name__
