"""``aio.Middleware``, under a small ASGI server.  tests/processes/test_fastapi_page.py has uvicorn."""

import asyncio
import json
import sqlite3
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import attrs
import pytest
from fastapi import FastAPI, Request
from fastapi.testclient import TestClient

import trio_raft
from tests.aio.support import config_of, on_asyncio
from tests.support.ports import held_ports
from trio_raft import aio, sync
from trio_raft._errors import request_writes
from trio_raft.aio import Middleware

SECRET = "/var/lib/secret at 10.1.2.3:7101"


class Missing(trio_raft.Rejected):
    http_status = 404


class Notes(trio_raft.ReplicatedSQLite):
    migrations = ["create table notes (text text, number integer)"]

    @trio_raft.command
    def add(self, text: str = "", number: int = 0) -> None:
        self.db.execute("insert into notes (text, number) values (?, ?)", (text, number))

    @trio_raft.query
    def count(self, text: str = "", number: int = 0) -> int:
        return self.db.execute("select count(*) from notes where text = ? and number = ?", (text, number)).fetchone()[0]

    @trio_raft.command
    def hook(self, payload: dict[str, Any]) -> None:
        pass

    @trio_raft.command
    def fail(self, how: str) -> None:
        raise {"missing": Missing("no such note"), "taken": trio_raft.Rejected("taken"), "bug": OverflowError()}[how]


class Fragile(trio_raft.Replicated):
    @trio_raft.command
    def stop(self) -> None:
        raise MemoryError


@attrs.define
class Server:
    app: object
    inbox: asyncio.Queue = attrs.Factory(asyncio.Queue)
    outbox: asyncio.Queue = attrs.Factory(asyncio.Queue)
    state: dict = attrs.Factory(dict)
    lifespan: asyncio.Task = None

    async def start(self):
        scope = {"type": "lifespan", "state": self.state}
        self.lifespan = asyncio.create_task(self.app(scope, self.inbox.get, self.outbox.put))
        return await self.tell("lifespan.startup")

    async def tell(self, kind):
        self.inbox.put_nowait({"type": kind})
        return await self.outbox.get()

    async def messages(self, path="/", sent=None, **scope):
        sent = [] if sent is None else sent
        usual = {"type": "http", "method": "GET", "path": path, "headers": [], "query_string": b""}

        async def send(message):
            sent.append(message)

        await self.app(usual | {"state": dict(self.state)} | scope, asyncio.Queue().get, send)
        return sent

    async def get(self, path="/", **scope):
        start, body = await self.messages(path, **scope)
        return start["status"], json.loads(body["body"])["detail"] if body.get("body") else None

    async def run(self, route):
        """The response to a request whose route is ``await route(raft)``."""
        return await self.get(route=route)


async def bare(scope, receive, send):
    """An application without a lifespan.  The scope names the route."""
    if scope["type"] == "lifespan":
        raise ValueError("only HTTP")
    if "route" in scope:
        await scope["route"](scope["state"]["raft"])
    await send({"type": "http.response.start", "status": scope.get("status", 200 if "route" in scope else 404)})
    await send({"type": "http.response.body"})


@asynccontextmanager
async def serving(app):
    server = Server(app)
    assert await server.start() == {"type": "lifespan.startup.complete"}
    try:
        yield server
    finally:
        assert await server.tell("lifespan.shutdown") == {"type": "lifespan.shutdown.complete"}
        await server.lifespan


def raising(error):
    async def route(_):
        raise error

    return route


def outage():
    return trio_raft.NoLeader(1, SECRET)


@pytest.fixture
def config(tmp_path):
    with held_ports() as [port]:
        yield config_of(tmp_path, port)


@pytest.fixture
def node(config):
    return lambda: aio.open_node(config, Notes(config.data_directory / "notes.db"))


@pytest.fixture
def client(config):
    return lambda: aio.open_client(config.members, "aio", Notes)


# ---------------------------------------------------------------------------------------------------- errors


@on_asyncio
async def test_each_kind_of_error_gets_its_status_and_only_own_rejections_show_their_text(node):
    async with serving(Middleware(bare, node)) as web:
        assert await web.run(lambda raft: raft.propose(Notes.add())) == (200, None)
        assert await web.run(lambda raft: raft.propose(Notes.fail("missing"))) == (404, "no such note")
        assert await web.run(lambda raft: raft.propose(Notes.fail("taken"))) == (409, "taken")
        for error, status in [
            (outage(), 503),
            (trio_raft.OutcomeUnknown(SECRET), 504),
            (trio_raft.PermissionDenied(SECRET), 403),
            (aio.Conflict(SECRET), 409),
            (ExceptionGroup("", [outage(), trio_raft.OutcomeUnknown(SECRET), Missing("no")]), 504),
            (ExceptionGroup("", [outage(), ExceptionGroup("", [Missing("no")])]), 404),
        ]:
            start, body = await web.messages(route=raising(error))
            assert start["status"] == status
            assert ((b"retry-after", b"1") in start["headers"]) == (status == 503)
            assert b"secret" not in body["body"]


@on_asyncio
async def test_a_bug_reaches_the_server(node):
    class ForeignError(ValueError):
        http_status = 402

    async with serving(Middleware(bare, node)) as web:
        for route, kind in [
            (lambda raft: raft.propose(Notes.fail("bug")), trio_raft.MethodFailed),
            (lambda raft: raft.propose(Notes.add(7)), TypeError),
            (raising(ValueError()), ValueError),
            (raising(ForeignError()), ForeignError),
            (raising(ExceptionGroup("", [outage(), KeyError()])), ExceptionGroup),
        ]:
            with pytest.raises(kind):
                await web.run(route)


@on_asyncio
async def test_an_argument_that_cannot_be_stored_is_the_callers_error(node, client):
    async with serving(Middleware(bare, node)) as member, serving(Middleware(bare, client)) as worker:
        for web in (member, worker):
            for arguments in ({"text": "\ud800"}, {"number": 1 << 63}, {"number": 1 << 64}):
                write, read = Notes.add(**arguments), Notes.count(**arguments)
                assert (await web.run(lambda raft, write=write: raft.propose(write)))[0] == 422, arguments
                assert (await web.run(lambda raft, read=read: raft.query(read)))[0] == 422, arguments
            for text in ('{"a": ["\\ud800"]}', '{"\\ud800": 1}', '{"a":' * 300 + "1" + "}" * 300):
                hook = Notes.hook(json.loads(text))
                assert (await web.run(lambda raft, hook=hook: raft.propose(hook)))[0] == 422, text
            assert (await web.run(lambda raft: raft.propose(Notes.add("x" * (64 << 20)))))[0] == 422
            with pytest.raises(ValueError, match="surrogate") as caught:
                await web.state["raft"].propose(Notes.add("\ud800"))
            assert type(caught.value) is ValueError


@on_asyncio
async def test_a_request_that_has_written_is_not_told_to_try_again(node, client, config, tmp_path):
    async def nowait(raft):
        raft.submit_nowait(Notes.add())

    async def in_session(raft):
        async with raft.session() as session:
            await session.propose(Notes.add())

    tasks = []

    async def in_task(raft):
        tasks.append(asyncio.create_task(raft.propose(Notes.add())))

    async def holding_lock(_):
        async with store.lock("lock"):
            pass

    async with AsyncExitStack() as stack:
        web = await stack.enter_async_context(serving(Middleware(bare, node)))
        other = await stack.enter_async_context(client())
        store = await stack.enter_async_context(aio.open_store(tmp_path / "store"))
        blocking = stack.enter_context(trio_raft.SyncClient(config.members, "aio", Notes))
        blocking_store = stack.enter_context(sync.open_store(tmp_path / "blocking"))

        async def status_after(call):
            seen = []

            async def route(raft):
                await call(raft)
                seen.append(outage().http_status)  # What an error handler of the application gets.
                raise outage()

            status, _ = await web.run(route)
            assert seen == [status] or call is in_task
            return status

        writes = [
            lambda raft: raft.propose(Notes.add()),
            lambda raft: raft.submit(Notes.add()),
            *(nowait, in_session, in_task, holding_lock),
            lambda _: other.propose(Notes.add()),
            lambda _: store.put("key", 1),
            lambda _: store.push("queue", 1),
            lambda _: asyncio.to_thread(blocking.propose, Notes.add()),
            lambda _: asyncio.to_thread(blocking_store.put, "key", 1),
        ]
        reads = [
            lambda raft: raft.query(Notes.count()),
            lambda _: store.get("key"),
            lambda _: asyncio.to_thread(blocking_store.get, "key"),
        ]
        assert [await status_after(write) for write in writes] == [504] * len(writes)
        assert [await status_after(read) for read in reads] == [503] * len(reads)
        await asyncio.gather(*tasks)


@on_asyncio
async def test_a_write_that_was_never_sent_may_be_repeated(config):
    timeouts = trio_raft.Timeouts(outcome_timeout=0.05)
    async with serving(
        Middleware(bare, lambda: aio.open_client(config.members, "aio", Notes, timeouts=timeouts))
    ) as web:
        assert await web.run(lambda raft: raft.propose(Notes.add())) == (503, "nothing was changed; try again")
        assert await web.get("/health") == (503, "not serving: it reaches no member that serves")


@on_asyncio
async def test_a_write_that_lacks_its_migration_may_be_repeated(node, config):
    class Titled(Notes):
        migrations = [*Notes.migrations, "create unique index once on notes (text); alter table notes add title"]

        @trio_raft.command
        def entitle(self) -> None:
            self.db.execute("update notes set title = text")

    async with node() as raft:
        for _ in range(2):  # So the migration fails.
            await raft.propose(Notes.add())
    titled = Titled(config.data_directory / "notes.db")
    async with serving(Middleware(bare, lambda: aio.open_node(config, titled))) as web:
        assert await web.run(lambda raft: raft.propose(Titled.entitle())) == (503, "nothing was changed; try again")


@on_asyncio
async def test_a_long_request_keeps_nothing_for_each_write(node):
    async def route(raft):
        for _ in range(3):
            await raft.propose(Notes.add())
        assert len(request_writes.get()) == 1

    async with serving(Middleware(bare, node)) as web:
        assert await web.run(route) == (200, None)


@on_asyncio
async def test_a_write_in_a_pause_is_refused_at_once(node):
    async with serving(Middleware(bare, node)) as web:
        raft = web.state["raft"]
        await raft.propose(Notes.add())
        await raft.pause_writes()
        assert (await web.run(lambda raft: raft.propose(Notes.add())))[0] == 503
        assert await web.get("/health") == (200, "serving: the writes are paused")
        outside_request = asyncio.create_task(raft.propose(Notes.add()))
        await raft.resume_writes()
        await outside_request
        assert await raft.query(Notes.count()) == 2


@on_asyncio
async def test_a_store_refuses_a_bad_value_but_a_wrong_value_type_is_a_bug(tmp_path):
    async with serving(Middleware(bare, lambda: aio.open_store(tmp_path))) as web:
        assert (await web.run(lambda store: store.put("key", "\ud800")))[0] == 422
        assert (await web.run(lambda store: store.put("key", "text")))[0] == 200
        assert (await web.get("/health"))[0] == 200
        with pytest.raises(aio.InvalidArgument):
            await web.run(lambda store: store.get("key", value_type=int))


# ---------------------------------------------------------------------------------------------------- responses


@on_asyncio
async def test_a_response_that_has_begun_is_not_replaced(client):
    async def app(scope, receive, send):
        assert scope["type"] != "lifespan"
        await send(scope["first"])
        raise outage()

    async with serving(Middleware(app, client)) as web:
        for kind, first in ("http", {"type": "http.response.start", "status": 200}), ("websocket", {"type": "accept"}):
            sent = []
            with pytest.raises(trio_raft.NoLeader):
                await web.messages(sent=sent, type=kind, first=first, extensions={"websocket.http.response": {}})
            assert sent == [first]


@on_asyncio
async def test_a_websockets_handshake_gets_the_status_if_the_server_can_send_one(client):
    async with serving(Middleware(bare, client)) as web:
        scope = {"type": "websocket", "method": None, "route": raising(Missing("no"))}
        start, _ = await web.messages(extensions={"websocket.http.response": {}}, **scope)
        assert (start["type"], start["status"]) == ("websocket.http.response.start", 404)
        with pytest.raises(Missing):
            await web.messages(**scope)


@on_asyncio
async def test_the_500_of_a_mounted_application_is_replaced_unless_it_has_a_bug(client):
    app, mounted = FastAPI(), FastAPI()
    app.mount("/v1", mounted)

    @mounted.get("/{how}")
    async def fail(how: str):
        raise Missing("no") if how == "missing" else KeyError

    async with serving(Middleware(app, client)) as web:
        assert await web.get("/v1/missing") == (404, "no")
        sent = []
        with pytest.raises(KeyError):
            await web.messages("/v1/bug", sent)
        assert [message.get("status") for message in sent] == [500, None]


@on_asyncio
async def test_health_respects_root_paths_and_the_applications_own_route(node):
    async with serving(Middleware(bare, node)) as web:
        await web.state["raft"].propose(Notes.add())
        serves = (200, "serving: it has caught up")
        assert await web.get("/health", status=200) == (200, None)
        assert await web.get("/health", status=500) == (500, None)
        assert await web.get("/health", status=401) == serves
        assert await web.get("/api/health", root_path="/api") == serves
        assert await web.get("/health", root_path="/api") == serves
        assert await web.get("/health", method="HEAD") == (200, None)
        assert await web.get("/health", method="POST") == (404, None)
        assert await web.get("/other/health") == (404, None)
    async with serving(Middleware(bare, node, health=None)) as web:
        assert await web.get("/health") == (404, None)


@on_asyncio
async def test_a_node_without_a_majority_starts_and_fails_the_applications_own_health(tmp_path):
    with held_ports(2) as ports:
        config = config_of(tmp_path, None, members={f"n{n}": f"127.0.0.1:{port}" for n, port in enumerate(ports, 1)})
        async with serving(Middleware(bare, lambda: aio.open_node(config, Fragile()))) as web:
            assert await web.get("/health", status=200) == (503, "not serving: it knows no leader")


# ---------------------------------------------------------------------------------------------------- the lifespan


@on_asyncio
async def test_the_node_is_open_around_the_applications_lifespan(node):
    steps = []

    @asynccontextmanager
    async def opener():
        assert (await server.get())[0] == 503, "a request during a slow start"
        async with node() as opened:
            yield opened
        steps.append("closed")

    async def app(scope, receive, send):
        for phase in ("startup", "shutdown"):
            assert await receive() == {"type": f"lifespan.{phase}"}
            steps.append(await scope["state"]["raft"].query(Notes.count()))
            await send({"type": f"lifespan.{phase}.complete"})

    server = Server(Middleware(app, opener))
    assert await server.start() == {"type": "lifespan.startup.complete"}
    assert await server.tell("lifespan.shutdown") == {"type": "lifespan.shutdown.complete"}
    assert steps == [0, 0, "closed"]
    assert (await server.get())[0] == 503


@on_asyncio
async def test_a_failed_start_tells_the_server_why(node, client):
    @asynccontextmanager
    async def failing(_):
        raise sqlite3.DataError("no seed data")
        yield

    async def failure_of(app, kind):
        server = Server(app)
        message = await server.start()
        assert message["type"] == "lifespan.startup.failed"
        with pytest.raises(kind):
            await server.lifespan
        return message["message"]

    assert "no seed data" in await failure_of(Middleware(FastAPI(lifespan=failing), node), sqlite3.DataError)
    assert "lambda" in await failure_of(Middleware(bare, client()), TypeError)
    assert "slash" in await failure_of(Middleware(bare, client, health="health"), ValueError)
    async with node():
        assert "several workers" in await failure_of(Middleware(bare, node), trio_raft.DirectoryInUse)


def test_a_failed_node_ends_the_process(config):
    async def main():
        web = Server(Middleware(bare, lambda: aio.open_node(config, Fragile())))
        await web.start()
        web.lifespan.add_done_callback(asyncio.Task.exception)
        await asyncio.gather(web.state["raft"].propose(Fragile.stop()), return_exceptions=True)
        async with asyncio.timeout(30):
            await asyncio.Event().wait()

    with pytest.raises(SystemExit) as caught:
        asyncio.run(main())
    assert caught.value.code == 1


def test_a_test_client_needs_the_lifespan_and_gets_the_error_of_a_failed_node(config):
    app = FastAPI()
    app.add_middleware(Middleware, lambda: aio.open_node(config, Fragile()))

    @app.post("/")
    async def stop(request: Request):
        await request.state.raft.propose(Fragile.stop())

    with pytest.raises(RuntimeError, match="with TestClient"):
        TestClient(app).post("/")
    with pytest.raises(trio_raft.StateMachineError), TestClient(app, raise_server_exceptions=False) as web:
        assert web.post("/").status_code in (500, 504)
