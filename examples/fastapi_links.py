"""A link shortener on FastAPI, with a replicated SQLite database::

    pip install '.[demo]'
    uvicorn --app-dir examples fastapi_links:app --port 8001 --timeout-graceful-shutdown 5
    curl 127.0.0.1:8001/links --json '{"name": "raft", "url": "https://raft.github.io", "password": "secret"}'
    curl 127.0.0.1:8001/links/raft

docs/fastapi.md explains it, and takes it from one node to three.
"""

import asyncio
import hashlib
import json
import os
from collections.abc import AsyncIterator
from typing import Annotated

from fastapi import Depends, FastAPI, Request
from fastapi.responses import StreamingResponse
from pydantic import BaseModel, Field, HttpUrl

import trio_raft
from links import Link, Links, PublicLink
from trio_raft.aio import Middleware, Node, open_node

NODE = os.environ.get("NODE", "n1")
MEMBERS = {"n1": "127.0.0.1:7101"}
CONFIG = trio_raft.Config(
    node_id=NODE,
    cluster_id="links",
    members=MEMBERS,
    data_directory=NODE,
    timeouts=trio_raft.Timeouts(outcome_timeout=10),
)

app = FastAPI()
app.add_middleware(
    Middleware,
    lambda: open_node(CONFIG, Links(f"{CONFIG.data_directory}/database.db")),
)


async def raft(request: Request) -> object:
    return request.state.raft


DB = Annotated[Node[Links], Depends(raft)]


class NewLink(BaseModel):
    name: str = Field(pattern="^[a-z0-9-]{1,64}$")
    url: HttpUrl
    password: str = Field(max_length=200)


def hashed(password: str) -> bytes:
    salt = os.urandom(16)
    return salt + hashlib.scrypt(password.encode(), salt=salt, n=2**14, r=8, p=5)


@app.post("/links", status_code=201)
async def add(new: NewLink, db: DB) -> dict[str, str]:
    password_hash = await asyncio.to_thread(hashed, new.password)
    link = Link(name=new.name, url=str(new.url), password_hash=password_hash)
    await db.propose(Links.add(link))
    return {"name": link.name}


@app.get("/links/{name}")
async def show(name: str, db: DB) -> PublicLink:
    return await db.query(Links.find(name))


@app.get("/feed")
async def feed(db: DB) -> StreamingResponse:
    async def events() -> AsyncIterator[str]:
        async with db.subscribe(Links.newest(), "links") as updates:
            async for update in updates:
                yield f"data: {json.dumps(update.value)}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")
