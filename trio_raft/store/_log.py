"""The store's logger, and how the exception of a user's function becomes text."""

import logging
import traceback

import trio

from trio_raft._errors import leaves
from trio_raft.store._format.commands_v1 import FAILED

logger = logging.getLogger("trio_raft.store")


def log_failure(job_id: str, queue: str, attempts: int, error: bytes = b"") -> None:
    """Log that a job moves to its failed queue.  Members pass no ``error``, which may quote the job's value."""
    why = f". Its last error: {error.decode(errors='replace')!r}" if error else ""
    logger.warning("job %s moves to the queue %r after attempt %d%s", job_id, queue + FAILED, attempts, why)


def log_error(error: BaseException, text: str, *arguments: object) -> None:
    """Log a line with the traceback of a user's exception.  Never raises, even if the exception's methods do."""
    try:
        # Try the formatting first: if it failed inside logging, the failure would be hidden and the line lost.
        traceback.format_exception(error, limit=0)
        # Pass a tuple, because logging ignores an exception whose truth value is false.
        logger.error(text, *arguments, exc_info=(type(error), error, error.__traceback__), stacklevel=2)
    except Exception:
        logger.error("%s: %r, whose traceback cannot be shown", text % arguments, error_text(error), stacklevel=2)


def error_text(error: BaseException) -> str:
    """The class and message of a user's exception, or of the first failure in a group.  Never raises."""
    causes = leaves(error)
    cause = next((each for each in causes if not isinstance(each, trio.Cancelled)), causes[0])
    try:
        return "".join(traceback.format_exception_only(cause)).strip()
    except Exception:
        return type(cause).__name__
