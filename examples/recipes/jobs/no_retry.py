"""Failing without a retry.

The failed job has a new id and no ``error``, so the log must say why.  ``Store.requeue_job`` sends it back to ``mail``.

Run it with::

    trio-raft worker no_retry:send --queue mail
"""

import logging

from trio_raft.sync import Job, Push, connect_store

logger = logging.getLogger(__name__)
store = connect_store()


class BadAddressError(Exception):
    """Another attempt would not help."""


def deliver(address: str) -> None:
    if "@" not in address:
        raise BadAddressError(address)


def send(job: Job[str]) -> None:
    try:
        deliver(job.value)
    except BadAddressError:
        logger.exception("the job %s is not tried again", job.id)
        store.commit([Push("mail/failed", job.value)], finish=job)
