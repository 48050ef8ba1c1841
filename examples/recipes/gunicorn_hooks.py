"""Threads do not survive a fork, so each of gunicorn's workers starts its own.

* ``--preload`` works too.
* Keep the job worker's ``grace`` below gunicorn's ``--graceful-timeout``.
* Under uWSGI, pass ``--lazy-apps`` if you open a mirror at import.
"""

from contextlib import ExitStack

running = ExitStack()


def post_worker_init(_worker: object) -> None:
    from flask_app import background  # Not at the top, or a reload would keep the old code.

    running.enter_context(background())


def worker_exit(_server: object, _worker: object) -> None:
    running.close()  # Lets running jobs finish.
