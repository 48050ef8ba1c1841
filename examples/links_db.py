"""Runs a node of links.py inside the process of fastapi_links.py."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Depends, FastAPI, HTTPException, Request
from starlette.routing import Route

import trio_raft.monitoring
from links import Links
from trio_raft.aio import Node, Session, open_node

NODE = os.environ.get("NODE", "n1")
MEMBERS = {"n1": "127.0.0.1:7101"}
CONFIG = trio_raft.Config(
    node_id=NODE,
    cluster_id="links",
    members=MEMBERS,
    data_directory=NODE,
    timeouts=trio_raft.Timeouts(outcome_timeout=10),
)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, object]]:
    links = Links(f"{CONFIG.data_directory}/database.db")
    health = None
    try:
        async with open_node(CONFIG, links) as node, node.session() as session:
            health = Route("/health", trio_raft.monitoring.application(node))
            app.routes.insert(0, health)
            yield {"node": node, "session": session}
    except Exception:
        if health is not None:  # The node has failed after its start: end the process.
            asyncio.get_running_loop().call_soon(sys.exit, 1)
        raise
    finally:
        if health is not None:
            app.routes.remove(health)  # Each test runs the lifespan again.


async def reader(request: Request) -> object:
    return request.state.node


async def writer(request: Request) -> object:
    if request.state.node.writes_paused:
        raise HTTPException(503, "a deploy is under way", {"Retry-After": "5"})
    return request.state.session


Reader = Annotated[Node[Links], Depends(reader)]
Writer = Annotated[Session[trio_raft.Command[Any], object], Depends(writer)]
