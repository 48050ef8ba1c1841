"""The store's logger, and the one line that both a member and a worker write."""

import logging

from trio_raft.store._format.commands_v1 import FAILED

logger = logging.getLogger("trio_raft.store")


def log_failure(job_id: str, queue: str, attempts: int, error: bytes = b"") -> None:
    """Only the worker's own process passes the error, which may quote the job's value."""
    why = f". Its last error: {error.decode(errors='replace')!r}" if error else ""
    logger.warning("job %s moves to the queue %r after attempt %d%s", job_id, queue + FAILED, attempts, why)
