"""A Flask application with shared flags and background jobs.  gunicorn_hooks.py starts them in each worker.

It starts even in an outage, and then answers a write with 503.  If that answer says ``unknown``, the store may have the
job, so a repeated request may queue it twice.

Run it with::

    pip install flask gunicorn
    gunicorn --config gunicorn_hooks.py --workers 3 flask_app:app
"""

from collections.abc import Iterator
from contextlib import contextmanager

from flask import Flask, request

from trio_raft.sync import Job, NoLeader, OutcomeUnknown, connect_store

app = Flask(__name__)
store = connect_store(fail_fast=True)  # Each process connects at its first call.


def send(job: Job[str]) -> None:
    print(f"sent a mail to {job.value!r}", flush=True)


@contextmanager
def background() -> Iterator[None]:
    with store.mirror("flags/", wait="2s") as flags, store.worker("mail", send, concurrency=4):
        app.extensions["flags"] = flags
        yield


@app.get("/flags")
def read_flags() -> dict[str, object]:
    return dict(app.extensions["flags"])


@app.post("/mail")
def push_mail() -> tuple[dict[str, str], int]:
    return {"job": store.push("mail", request.form["to"])}, 202


@app.errorhandler(NoLeader)
@app.errorhandler(OutcomeUnknown)
def unavailable(error: Exception) -> tuple[dict[str, str], int]:
    return {"written": "no" if isinstance(error, NoLeader) else "unknown"}, 503
