"""A Django project with flags, background jobs and a nightly job.

For your own project, copy ``glue.py`` and ``worker.py``, add ``"shop.glue.Unavailable"`` to ``MIDDLEWARE``, and follow
these rules:

* Call ``flags()`` only in requests and jobs, after the fork.  If its first call comes during an outage, the process
  shows your defaults, so choose safe ones.
* Decorate every job with ``@LikeARequest()``, or its thread keeps a broken database connection.
* A job sees only committed rows, so in a transaction, push it from ``transaction.on_commit``.  A 503 can leave a row
  without its job, so make the request safe to repeat.
* On SIGTERM, a nightly run gets at most 5 s beyond ``--grace``, and is not repeated.  So let it push jobs for long
  work (docs/schedules.md).

Run the example in the directory above this one::

    pip install django gunicorn cronsim tzdata
    export DJANGO_SETTINGS_MODULE=shop.settings
    python -m django migrate
    gunicorn --workers 3 'django.core.wsgi:get_wsgi_application()'

Start workers on any number of hosts, with the same ``DJANGO_SETTINGS_MODULE``::

    trio-raft worker shop.worker:jobs.send --queue mail --concurrency 4

The tests need no node::

    pip install pytest
    python -m pytest shop/tests.py
"""
