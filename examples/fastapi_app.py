"""A web application on asyncio, as a client of the counter of counter.py.

Start the three nodes first, as counter.py says. Then::

    pip install '.[demo]'
    uvicorn --app-dir examples fastapi_app:app
    curl -X POST localhost:8000/add/5
    curl localhost:8000/value?at_least=100    # waits until the counter has come so far

COUNTER_MEMBERS may hold other addresses of the nodes, with commas between them.

In an outage, every request still gets an answer. After 503 nothing was added; after 504 the amount may be added, once.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, cast

from fastapi import Depends, FastAPI, HTTPException, Query, Request
from fastapi.responses import JSONResponse

import trio_raft.aio
from counter import Counter

MEMBERS = os.environ.get("COUNTER_MEMBERS", "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103").split(",")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    """One client serves all requests of this process."""
    # By default, a write that was sent waits up to an hour for its outcome. No caller of a web server waits that long.
    timeouts = trio_raft.Timeouts(outcome_timeout=15)
    async with trio_raft.aio.open_client(MEMBERS, "counter", Counter, timeouts=timeouts) as client:
        yield {"client": client}


async def client_of(request: Request) -> trio_raft.aio.Client[Counter]:
    return cast("trio_raft.aio.Client[Counter]", request.state.client)


Client = Annotated[trio_raft.aio.Client[Counter], Depends(client_of)]
app = FastAPI(lifespan=lifespan)


@app.post("/add/{amount}")
async def add(amount: int, client: Client) -> int:
    """Add exactly once, also if a node fails meanwhile."""
    return await client.propose(Counter.add(amount))


@app.get("/value")
async def value(
    client: Client, at_least: int | None = None, seconds: Annotated[float, Query(gt=0, le=300)] = 30
) -> int:
    """The value, as soon as it is high enough. The cluster wakes the query; nothing polls."""
    try:
        async with asyncio.timeout(seconds):
            return await client.query(Counter.get(at_least))
    except TimeoutError:
        raise HTTPException(504, client.why_not_connected or "the counter is still lower") from None


@app.exception_handler(trio_raft.NoLeader)
@app.exception_handler(trio_raft.NotDeployed)
async def unavailable(_: Request, error: trio_raft.RaftError) -> JSONResponse:
    """The request may be repeated."""
    return JSONResponse({"detail": str(error)}, status_code=503)


@app.exception_handler(trio_raft.RaftError)
async def in_doubt(_: Request, error: trio_raft.RaftError) -> JSONResponse:
    """Such as OutcomeUnknown. A request that is repeated may add twice."""
    return JSONResponse({"detail": str(error)}, status_code=504)
