"""Errors in Sentry.

It needs ``sentry-sdk>=3.1``.  A worker logs each failed attempt as an error, which goes to Sentry without the job's
value.  A killed process sends nothing, so a second worker reports each job of ``mail/failed`` as ``fatal``, and moves
it to ``mail/reported``.  Alert on that level.

Run it with::

    trio-raft worker errors:send --queue mail
    trio-raft worker errors:report --queue mail/failed
"""

import logging

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

from trio_raft.sync import Job, Push, connect_store

sentry_sdk.init(  # It reads SENTRY_DSN.
    integrations=[LoggingIntegration(event_level=logging.ERROR)],
    data_collection={"stack_frame_variables": False},  # They would hold the job's value.
    max_breadcrumbs=0,  # They would come from other jobs.
)
store = connect_store()


def send(job: Job[str]) -> None:
    raise ConnectionError(f"no mail server in attempt {job.attempt}")


def report(job: Job[object]) -> None:
    sentry_sdk.capture_message("a mail has failed for good", "fatal", extras={"job": job.id, "error": job.error})
    sentry_sdk.flush()  # The event is sent in the background, and a crash would lose it.
    store.commit([Push("mail/reported", job.value)], finish=job)
