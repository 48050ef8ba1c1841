"""A link shortener on FastAPI, with a replicated SQLite database::

    pip install '.[demo]'
    uvicorn --app-dir examples fastapi_links:app --port 8001
    curl 127.0.0.1:8001/links --json '{"name": "raft", "url": "https://raft.github.io"}'
    curl 127.0.0.1:8001/links/raft

docs/fastapi.md explains it, and takes it from one node to three.
"""

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field, HttpUrl

import trio_raft
from links import Link, Links
from links_db import Reader, Writer, lifespan

app = FastAPI(lifespan=lifespan)


class NewLink(BaseModel):
    name: str = Field(pattern="^[a-z0-9-]{1,64}$")
    url: HttpUrl


@app.post("/links", status_code=201)
async def add(link: NewLink, db: Writer) -> dict[str, str]:
    await db.propose(Links.add(link.name, str(link.url)))
    return {"name": link.name}


@app.get("/links/{name}")
async def show(name: str, db: Reader) -> Link:
    link = await db.query(Links.find(name))
    if link is None:
        raise HTTPException(404, "there is no such link")
    return link


NOT_APPLIED = (
    trio_raft.NoLeader,
    trio_raft.NotDeployed,
    trio_raft.NotLeader,
    trio_raft.ProposalDropped,
    trio_raft.StorageFull,
    trio_raft.IncarnationRefused,
)


@app.exception_handler(trio_raft.RaftError)
async def failed(_: Request, error: trio_raft.RaftError) -> JSONResponse:
    if isinstance(error, trio_raft.MethodFailed):
        raise error  # A bug: uvicorn logs it, and answers 500.
    if isinstance(error, trio_raft.Rejected):
        return JSONResponse({"detail": str(error)}, 409)
    if isinstance(error, NOT_APPLIED):
        return JSONResponse({"detail": "nothing was changed; try again"}, 503)
    return JSONResponse({"detail": "the change may still be made"}, 504)
