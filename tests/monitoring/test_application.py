"""The ASGI application: mounting, what it shows, and what its readers cost."""

import contextlib
import functools
import json
import subprocess
import sys

import fastapi
import pytest
import quart
import trio
from hypercorn.middleware import DispatcherMiddleware
from starlette.applications import Starlette
from starlette.routing import Mount

import trio_raft
from tests.aio import support as with_asyncio
from tests.monitoring.support import Notes, client_of, web_of
from tests.replicated.doubts import lead
from tests.support.manual import blocks
from tests.sync.support import plain_node
from trio_raft import monitoring

LIVE_ROUTES = ("status", "metrics", "livez", "readyz", "health")


def in_starlette(application, prefix):
    return Starlette(routes=[Mount(prefix, application)])


def in_fastapi(application, prefix):
    app = fastapi.FastAPI()
    app.mount(prefix, application)
    return app


def in_quart(application, prefix):
    app = quart.Quart(__name__)
    app.add_url_rule("/own", "own", view_func=lambda: "of Quart")
    return DispatcherMiddleware({prefix: application, "": app})


def in_hypercorn_0_17(application, prefix):
    """Its dispatcher removes the prefix from the path, and tells nobody."""

    async def dispatch(scope, receive, send):
        await application(scope | {"path": scope["path"].removeprefix(prefix) or "/"}, receive, send)

    return dispatch


async def check_routes(web, base):
    page = await web.get(f"{base}/")
    assert page.headers["content-type"].startswith("text/html")
    assert page.headers["content-security-policy"] == "default-src 'self'"
    assert (await web.get(f"{base}/page.js")).headers["content-type"].startswith("text/javascript")
    assert (await web.get(base, headers={"accept": "text/html"}, follow_redirects=True)).url == page.url
    for route in LIVE_ROUTES:
        assert (await web.get(f"{base}/{route}")).status_code == 200
    assert (await web.get(f"{base}/status")).json()["health"] == "healthy"
    assert (await web.get(f"{base}/other")).status_code == 404


@pytest.mark.parametrize(
    ("mount", "root_path"),
    [(in_starlette, ""), (in_starlette, "/api"), (in_fastapi, "/api"), (in_quart, ""), (in_hypercorn_0_17, "")],
)
async def test_mounted_on_trio(raft_cluster, mount, root_path):
    async with raft_cluster(Notes, size=1) as cluster:
        node = await cluster.wait_leader()
        await trio.sleep(1)
        for prefix in ("/raft", "/a/b", "/status", "/räft"):
            web = client_of(mount(monitoring.application(node), prefix), root_path=root_path)
            await check_routes(web, root_path + prefix)


@pytest.mark.parametrize("start", ["", "/raft"])
async def test_root_path_that_ends_in_a_route(raft_cluster, start):
    """Hypercorn gets the path without the root path from the proxy; uvicorn puts the root path in front again."""
    async with raft_cluster(Notes, size=1) as cluster:
        application = monitoring.application(await cluster.wait_leader())
        await trio.sleep(1)
        for route in (*LIVE_ROUTES, "page.js"):
            web = client_of(application, root_path=f"{start}/{route}")
            wanted = (await client_of(application).get(route)).headers["content-type"]
            for path in (f"/{route}", f"{start}/{route}/{route}"):
                response = await web.get(path)
                assert (response.status_code, response.headers["content-type"]) == (200, wanted)


@pytest.mark.real_clock
@with_asyncio.on_asyncio
async def test_mounted_on_asyncio(tmp_path):
    async with with_asyncio.cluster(tmp_path) as (node,):
        application = monitoring.application(node)
        for mount in (in_starlette, in_fastapi, in_quart):
            await check_routes(client_of(mount(application, "/raft")), "/raft")
        assert (await client_of(in_quart(application, "/raft")).get("/own")).text == "of Quart"
        # Hypercorn passes the path on as the proxy has sent it, without the root path.
        await check_routes(client_of(in_quart(application, "/raft"), root_path="/api"), "/raft")
        await check_routes(client_of(application, root_path="/api"), "/api")
        assert (await client_of(application, root_path="/api").get("/livez")).status_code == 200
        unused = monitoring.application(node)
    for route in LIVE_ROUTES:
        assert (await client_of(unused).get(route)).status_code == 503


@pytest.mark.real_clock
@with_asyncio.on_asyncio
async def test_node_of_plain_python(tmp_path):
    with plain_node(tmp_path) as node:
        await check_routes(client_of(in_starlette(monitoring.application(node), "/raft")), "/raft")
        collector, unused = monitoring.Collector(node), monitoring.application(node)
        assert any(metric.samples for metric in collector.collect())
    assert not any(metric.samples for metric in collector.collect())
    for route in LIVE_ROUTES:
        assert (await client_of(unused).get(route)).status_code == 503


@pytest.mark.real_clock
@with_asyncio.on_asyncio
@pytest.mark.parametrize("framework", [Starlette, fastapi.FastAPI])
async def test_the_guides_lifespan_runs_again_even_after_a_failure(tmp_path, framework):
    config = trio_raft.Config(
        node_id="n1", cluster_id="notes", members={"n1": "127.0.0.1:1"}, listen="127.0.0.1:0", data_directory=tmp_path
    )
    names = {"contextlib": contextlib, "config": config, "Counter": Notes}
    exec(blocks("monitoring", "In your own program")[0], names)
    app = framework()
    for _ in range(2):
        with contextlib.suppress(ZeroDivisionError):
            async with names["lifespan"](app):
                assert (await client_of(app).get("/raft/livez")).status_code == 200
                raise ZeroDivisionError


async def test_read_only(raft_cluster):
    async with raft_cluster(Notes, size=1) as cluster:
        web = await web_of(cluster)
        for method in ("POST", "PUT", "DELETE"):
            refused = await web.request(method, "/status")
            assert (refused.status_code, refused.headers["allow"]) == (405, "GET, HEAD, OPTIONS")
        assert (await web.head("/livez")).headers["content-length"] == str(len((await web.get("/livez")).content))
        for path in ("/%2e%2e/__init__.py", "/page/index.html", "/alerts.yml", "/%00"):
            assert (await web.get(path)).status_code == 404


@pytest.mark.soak
async def test_status_without_a_quorum_and_after_the_end(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        node = await cluster.wait_leader()
        web = client_of(monitoring.application(node))
        await node.propose("a")
        status = (await web.get("/status")).json()
        assert (status["leader"], status["commit_index"]) == (node.node_id, node.commit_index)
        assert {"kind": "LeaderChanged", "level": "info"}.items() <= next(
            each for each in status["events"] if each["text"].endswith(f"is {node.node_id}")
        ).items()
        await cluster.kill(*(each for each in cluster.nodes if each != node.node_id))
        await trio.sleep(5)
        # Browsers refuse NaN and Infinity.
        assert json.loads((await web.get("/status")).text, parse_constant=pytest.fail)["health"] == "unavailable"
        await cluster.kill(node.node_id)
        await trio.sleep(0.2)
        for route in LIVE_ROUTES:
            response = await web.get(route)
            text = "not serving: it knows no leader\n" if route == "health" else "the node is closed\n"
            assert (response.status_code, response.text) == (503, text)


class Indiscreet(Notes):
    """Its errors quote the state."""

    def snapshot(self):
        raise KeyError(self.notes)

    def state_digest(self):
        raise KeyError(self.notes)


@pytest.mark.real_clock
async def test_shows_nothing_of_the_state(tmp_path):
    def slow_read(key, machine):
        sum(range(1_000_000))

    config = trio_raft.Config(
        node_id="n1",
        cluster_id="c",
        members={"n1": "127.0.0.1:1"},
        listen="127.0.0.1:0",
        data_directory=tmp_path,
        timeouts=trio_raft.Timeouts(loop_blocked_threshold=0.001),
    )
    async with trio_raft.open_node(config, Indiscreet()) as node:
        await node.wait_leader()
        await node.propose("hunter2")
        with pytest.raises(trio_raft.SnapshotUnavailable):
            await node.snapshot()
        await node.verify()
        await node.read(functools.partial(slow_read, "hunter2"))
        assert "hunter2" not in str(node.recent_events())
        web = client_of(monitoring.application(node))
        for route in LIVE_ROUTES:
            assert "hunter2" not in (await web.get(route)).text
        status = (await web.get("/status")).json()
        assert {"SnapshotFailed", "DigestFailed", "LoopBlocked"} <= {each["kind"] for each in status["events"]}
        assert {"snapshot_failed", "digest_failed", "loop_blocked"} <= {each["code"] for each in status["problems"]}


async def test_shows_no_value_that_a_failed_migration_quotes(raft_cluster):
    class Keys(trio_raft.ReplicatedSQLite):
        migrations = ["create table keys (key)"]

        @trio_raft.command
        def put(self, key: str) -> None:
            self.db.execute("insert into keys values (?)", (key,))

    class Later(Keys):
        migrations = [*Keys.migrations, "update keys set key = json_extract('{}', key)"]

    async with raft_cluster(Keys, size=1) as cluster:
        await (await cluster.wait_leader()).propose(Keys.put("hunter2"))
        await cluster.deploy(Later, "n1", orderly=True)
        node = await cluster.wait_leader()
        await trio.sleep(2)
        assert "hunter2" in str((await node.status()).problems)
        answer = await client_of(monitoring.application(node)).get("/status")
        assert "migration_failed" in answer.text
        assert "hunter2" not in answer.text


@pytest.mark.slow
async def test_shows_no_value_that_the_error_of_a_fenced_follower_quotes(raft_cluster):
    def keys(path_of):
        class Keys(trio_raft.ReplicatedSQLite):
            migrations = ["create table keys (key)"]

            def connection_opened(self, db):
                db.create_function("path_of", 1, path_of, deterministic=True)

            @trio_raft.command
            def put(self, key: str) -> None:
                self.db.execute("insert into keys values (json_extract('{}', path_of(?)))", (key,))

        return Keys

    right, wrong = keys("$.{}".format), keys(str)
    async with raft_cluster(right) as cluster:
        cluster.expect_divergence()
        await cluster.wait_leader()
        await cluster.deploy(wrong, "n2", orderly=True)
        leader = await lead(cluster, "n1")
        await leader.propose(right.put("hunter2"))
        await trio.sleep(1)
        assert "hunter2" in str((await leader.status()).problems)
        for node in (leader, cluster.nodes["n2"]):
            web = client_of(monitoring.application(node))
            assert "it is fenced" in (await web.get("/status")).text
            for route in LIVE_ROUTES:
                assert "hunter2" not in (await web.get(route)).text
        await cluster.deploy(right, "n2", orderly=True)


@pytest.mark.soak
async def test_readers_share_rounds_and_bodies(raft_cluster, monkeypatch):
    rounds, bodies, status = [], [], trio_raft.Node.status

    async def counted(node):
        rounds.append(node)
        return await status(node)

    async def stall(message):
        if message["type"] == "http.response.body":
            bodies.append(message["body"])
            await trio.sleep_forever()

    monkeypatch.setattr(trio_raft.Node, "status", counted)
    async with raft_cluster(Notes) as cluster, trio.open_nursery() as readers:
        application = monitoring.application(await cluster.wait_leader())
        await client_of(application).get("/metrics")
        assert rounds == []
        for _ in range(200):
            for route in LIVE_ROUTES:
                readers.start_soon(application, {"type": "http", "method": "GET", "path": f"/{route}"}, None, stall)
            await trio.sleep(0.005)
        await trio.sleep(2)
        assert len(bodies) == 200 * len(LIVE_ROUTES)
        assert len(rounds) <= 3
        assert len(set(map(id, bodies))) <= len(LIVE_ROUTES) * 11
        assert (await client_of(application).get("/status")).status_code == 200
        readers.cancel_scope.cancel()


def test_wrong_argument():
    with pytest.raises(TypeError, match=r"not str; pass store\.node"):
        monitoring.application("n1")


@pytest.mark.real_clock
@pytest.mark.soak
def test_import_without_the_extra():
    program = "import sys; sys.modules['prometheus_client'] = None; import trio_raft.monitoring"
    errors = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False).stderr
    assert errors.count("Traceback") == 1
    assert errors.endswith("needs the extra 'monitoring', or just: pip install prometheus-client\n")
