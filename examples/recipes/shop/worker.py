"""The module for ``trio-raft worker``.  Nothing else imports it, so no other process runs jobs."""

import atexit

import django

django.setup()

from shop import glue, jobs  # noqa: E402  # Models need the setup.

glue.running.enter_context(jobs.nightly())
atexit.register(glue.running.close)  # Lets a run finish.
