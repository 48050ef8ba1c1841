"""A Django project with flags, background jobs and a nightly job.  docs/recipes.md shows how to run it.

* Call ``flags()`` only in requests and jobs, after the fork.  If its first call comes during an outage, the process
  shows your defaults, so choose safe ones.
* Decorate every job with ``@LikeARequest()``, or its thread keeps a broken database connection.
* A job sees only committed rows, so in a transaction, push it from ``transaction.on_commit``.  A 503 can leave a row
  without its job, so make the request safe to repeat.
* On SIGTERM, a nightly run gets at most 5 s beyond ``--grace``, and is not repeated.  So let it push jobs for long
  work (docs/schedules.md).
"""
