"""A web service with shared flags, one periodic report and background jobs, in any number of processes.

Run it in this directory, beside ``trio-raft serve``::

    pip install fastapi uvicorn
    uvicorn fastapi_store:app --workers 3

In another terminal::

    trio-raft put --type json flags/dark true
    curl localhost:8000/flags
    curl localhost:8000/mail --json '{"to": "ada@example.com", "text": "Hello"}'

It finds the store as the shell does, for example in TRIO_RAFT_ADDRESS.

It starts even in an outage, and then answers a write with 503.  If that answer says ``unknown``, the store may have the
job, so a repeated request may queue it twice.
"""

import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from trio_raft.aio import Job, Lock, Mirror, NoLeader, OutcomeUnknown, Store, connect_store

logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(message)s")
logger = logging.getLogger(__name__)


@dataclass
class Mail:
    to: str
    text: str


async def make_report(lock: Lock) -> None:
    logger.info("made a report, with the token %s", lock.token)


async def send(job: Job[Mail]) -> None:
    """If this raises an exception, the job is tried again later."""
    logger.info("sent %r to %r", job.value.text, job.value.to)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with (
        connect_store(fail_fast=True) as store,
        store.mirror("flags/", wait="2s") as flags,
        store.singleton("report", make_report, every=os.environ.get("REPORT_EVERY", "1m")),
        store.worker("mail", send, concurrency=8),
    ):
        yield {"store": store, "flags": flags}


app = FastAPI(lifespan=lifespan)


@app.get("/flags")
async def read_flags(request: Request) -> dict[str, object]:
    """This never waits, not even in an outage."""
    flags: Mirror = request.state.flags
    return {"flags": dict(flags), "is_current": flags.is_current}


@app.post("/mail", status_code=202)
async def push_mail(mail: Mail, request: Request) -> dict[str, str]:
    store: Store = request.state.store
    return {"job": await store.push("mail", mail)}


@app.exception_handler(NoLeader)
@app.exception_handler(OutcomeUnknown)
async def unavailable(_: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"written": "no" if isinstance(error, NoLeader) else "unknown"}, status_code=503)
