"""A lock service: a complete web application on three nodes.

Install it with ``pip install '.[demo]'``, and run it in three terminals::

    python examples/lock_service.py n1
    python examples/lock_service.py n2
    python examples/lock_service.py n3

Send each request to any node::

    curl localhost:8001/acquire -d '{"name": "printer", "owner": "alice", "seconds": 60}'
    curl localhost:8002/acquire -d '{"name": "printer", "owner": "bob", "seconds": 60}'
    curl localhost:8003/locks
    curl localhost:8003/release -d '{"name": "printer", "token": [1, 3]}'

Alice gets the lock and its token, and Bob is told who has it. A lock ends when it is released with its token, or after
its seconds, unless its owner acquires it again. Stop any node: the other two continue.

The token protects what the lock is for. A client may be paused and still believe that it has the lock. So it sends the
token with each request to the printer, and the printer refuses a token that is lower than one it has seen.

This example shows how to write a replicated class. For locks in a Python program, ``trio_raft.store`` is ready-made.
"""

import argparse
import math
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

try:
    import attrs
    import hypercorn
    import hypercorn.trio
    import trio
    from starlette.applications import Starlette
    from starlette.requests import Request
    from starlette.responses import JSONResponse, PlainTextResponse, Response
    from starlette.routing import Route

    import trio_raft
except (ImportError, AttributeError) as error:  # missing, or too old
    print(f"{sys.argv[0]}: {error}; run `make demo` once, then .venv/bin/python {sys.argv[0]} …", file=sys.stderr)
    sys.exit(2)

NODES = ("n1", "n2", "n3")


# ---------------------------------------------------------------------------------------- the replicated state


@attrs.frozen
class Lock:
    owner: str
    token: list[int]
    """A pair of numbers, of which the first counts more. Each new lock has a higher one than all before."""
    ends: float
    """In seconds since 1970."""


class Locks(trio_raft.Replicated):
    """The locks by name."""

    locks: dict[str, Lock] = {}

    @trio_raft.command
    def acquire(self, name: str, owner: str, seconds: float) -> Lock:
        """Take a lock, or keep it for longer. A client that got no answer may repeat this at another node."""
        self.refuse_if_taken(name, owner)  # Again, because commands may have changed the state since ``check``.
        ends = self.entry.time + seconds
        lock = self.locks.get(name, Lock(owner, list(self.entry.token), ends))
        self.locks[name] = attrs.evolve(lock, ends=max(lock.ends, ends))
        return self.locks[name]

    @trio_raft.command
    def release(self, name: str, token: list[int]) -> Lock:
        """Give a lock back. The token says which time: a late copy of this request must not end a later lock."""
        lock = self.locks.get(name)
        if lock is None or lock.token != token:
            raise trio_raft.Rejected(f"no lock on {name} has the token {token}")
        return self.locks.pop(name)

    @trio_raft.query
    def held(self) -> dict[str, Lock]:
        return self.locks

    def check(self, command: Any) -> None:
        """Refuse a command before it is in the log. So clients that ask again and again cost no disk writes."""
        if isinstance(command, Locks.acquire):
            if not 0 < command.seconds <= 3600:
                raise ValueError("seconds must be above 0, and at most 3600")
            self.refuse_if_taken(command.name, command.owner)

    def refuse_if_taken(self, name: str, owner: str) -> None:
        lock = self.locks.get(name)
        if lock is not None and lock.owner != owner:
            raise trio_raft.Rejected(f"{lock.owner} has the lock on {name}")

    def next_expiry(self) -> float:
        return min((lock.ends for lock in self.locks.values()), default=math.inf)

    def expire(self, time: float) -> None:
        self.locks = {name: lock for name, lock in self.locks.items() if lock.ends > time}


# ---------------------------------------------------------------------------------------- the web application


def web_application(node: trio_raft.Node[Locks]) -> Starlette:
    """The same on every node. A follower forwards to the leader what only the leader can do."""

    async def acquire(request: Request) -> Response:
        return JSONResponse(attrs.asdict(await node.propose(Locks.acquire(**await request.json()))))

    async def release(request: Request) -> Response:
        return JSONResponse(attrs.asdict(await node.propose(Locks.release(**await request.json()))))

    async def locks(_request: Request) -> Response:
        held = await node.query(Locks.held())
        return JSONResponse({name: attrs.asdict(lock) for name, lock in held.items()})

    async def report(leadership: trio_raft.LeadershipScope) -> None:
        """A job that only the leader does: write into the common log which locks there are.

        A leader that was paused may write a line too late. Whoever reads the log ignores a line if its token is lower
        than one before.
        """
        while True:
            names = sorted(await node.query(Locks.held()))
            leadership.check()
            print(f"{node.node_id} leads with token {leadership.token}; locks: {', '.join(names)}", flush=True)
            await trio.sleep(1)

    @asynccontextmanager
    async def run_job(_application: Starlette) -> AsyncIterator[None]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.run_while_leading, report)
            yield
            nursery.cancel_scope.cancel()

    return Starlette(
        routes=[
            Route("/acquire", acquire, methods=["POST"]),
            Route("/release", release, methods=["POST"]),
            Route("/locks", locks),
        ],
        exception_handlers={
            trio_raft.Rejected: answer_with(409),
            trio_raft.RaftError: answer_with(503),
            TypeError: answer_with(400),
            ValueError: answer_with(400),
        },
        lifespan=run_job,
    )


def answer_with(status: int) -> Callable[[Request, Exception], Awaitable[Response]]:
    """Answers with the text of an error."""

    async def answer(_request: Request, error: Exception) -> Response:
        return PlainTextResponse(f"{error}\n", status)

    return answer


# ---------------------------------------------------------------------------------------- the program


async def serve(config: trio_raft.Config, web: hypercorn.Config) -> None:
    """Run the node and the web application until Ctrl-C or SIGTERM."""
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:

        async def wait_for_signal() -> None:
            await anext(signals)

        async with trio_raft.open_node(config, Locks()) as node:
            # Starlette and Hypercorn declare different types for ASGI.
            application: Any = web_application(node)
            await hypercorn.trio.serve(application, web, shutdown_trigger=wait_for_signal)


def main() -> None:
    """Read the arguments and run one node."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("node_id", metavar="NODE", choices=NODES, help=f"one of {', '.join(NODES)}")
    parser.add_argument(
        "--port", type=int, default=8001, help="HTTP port of n1 (default: 8001); the next five are used, too"
    )
    parser.add_argument(
        "--directory",
        type=Path,
        default=Path(tempfile.gettempdir()) / "trio_raft-locks",
        help="the data of all nodes (default: %(default)s)",
    )
    arguments = parser.parse_args()
    arguments.directory.mkdir(parents=True, exist_ok=True)
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id="locks",
        members={node: f"127.0.0.1:{arguments.port + 3 + place}" for place, node in enumerate(NODES)},
        data_directory=arguments.directory / arguments.node_id,
    )
    web = hypercorn.Config()
    web.bind = [f"127.0.0.1:{arguments.port + NODES.index(arguments.node_id)}"]
    try:
        trio.run(serve, config, web)
    except trio_raft.RaftError as error:
        sys.exit(f"{arguments.node_id}: {error}")


if __name__ == "__main__":
    main()
