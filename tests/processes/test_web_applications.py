"""docs/web-applications.md runs as printed: on Trio, as ``serve --machine`` with clients, and in gunicorn's worker."""

import json
import re
import signal
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import ModuleType

import httpx2
import pytest

import trio_raft
from tests.processes.programs import STEADY_FLAGS, TIMEOUT_SECONDS
from tests.processes.terminals import Terminals, until
from tests.support.extent import extent
from tests.support.manual import DOCS, blocks
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

PAGE = "web-applications"
TRIO, FLASK, INSIDE = "A server on Trio", "Flask with several workers", "The node inside the process"

HELD_REQUEST = """
import os, time

@app.post("/held")
def held():
    print("a request is held", flush=True)
    while os.path.exists("hold"):
        time.sleep(0.01)
    return {"id": write(Blog.add_post("held"))}
"""


class Site:
    """The files of the page, for a cluster of the first of its members."""

    def __init__(self, directory, stack, size):
        self.directory, self.ports = directory, stack.enter_context(held_ports(size))
        self.terminals = Terminals(directory, self.ports, stack, tls=False)
        for name, text in zip(("blog.py", "db.py", "app.py"), blocks(PAGE, FLASK), strict=True):
            self.save(name, text)
        self.save("blog.toml", blocks(PAGE, "Run it", "toml")[0])
        self.append("app.py", HELD_REQUEST)

    def save(self, name, text):
        for shown, port in enumerate(self.ports, start=7101):
            text = text.replace(f':{shown}"', f':{port}"')
        others = r'(, n\d = |"n\d": |, )"127.0.0.1:710\d"(,$)?'
        (self.directory / name).write_text(re.sub(others, "", text, flags=re.MULTILINE))

    def append(self, name, text):
        with (self.directory / name).open("a") as file:
            file.write(text)

    def serve(self, number=0, flags=""):
        command = blocks(PAGE, "Run it", "sh")[0].splitlines()[number]
        member = self.terminals.start(f"{command} {flags}", TRIO_RAFT_ADDRESS="")
        member.wait_for("is serving on")
        return member

    def web(self, flags, node="n1"):
        return self.terminals.start_web_server(f"gunicorn {flags} app:app", NODE=node)

    def poll(self, number=0):
        """Starts a server on Trio, on a free port.  Also returns its URL."""
        self.save("poll.py", blocks(PAGE, TRIO)[0])
        server = self.terminals.start(re.sub(r":800\d", ":0", blocks(PAGE, TRIO, "sh")[0].splitlines()[number]))
        [url] = until(lambda: re.findall(r"Running on (\S+) ", server.output))
        return server, url

    def reload_during_a_request(self, server, http, *, until_then):
        """Returns the request's response."""
        hold = self.directory / "hold"
        hold.touch()
        with ThreadPoolExecutor() as threads:
            response = threads.submit(http.post, "/held")
            try:
                server.wait_for("a request is held")
                server.process.send_signal(signal.SIGHUP)
                until_then()
            finally:
                hold.unlink()
            return response.result().json()


@pytest.fixture
def site(tmp_path, request):
    with ExitStack() as stack:
        yield Site(tmp_path, stack, getattr(request, "param", 1))


def post(http, title):
    response = http.post("/posts", data={"title": title})
    return response.status_code, response.json()


def ask(method, url):
    response = httpx2.request(method, url, timeout=TIMEOUT_SECONDS, trust_env=False)
    return response.status_code, response.json()


@pytest.mark.soak
def test_server_on_trio_keeps_its_votes_through_a_restart(site):
    server, url = site.poll()
    assert ask("POST", f"{url}/tea") == (200, 1)
    assert ask("POST", f"{url}/rum") == (409, "no such drink")
    assert server.end(signal.SIGTERM) == 0
    restarted, url = site.poll()
    assert ask("GET", url) == (200, {"tea": 1, "coffee": 0})
    assert restarted.end(signal.SIGINT) == 0
    assert "Traceback" not in server.output + restarted.output


@pytest.mark.soak
@pytest.mark.parametrize("site", [3], indirect=True)
def test_two_of_three_servers_on_trio_serve(site):
    (first, url), (second, _), (third, other) = map(site.poll, range(3))
    assert ask("POST", f"{other}/tea") == (200, 1)
    third.end(signal.SIGKILL)
    assert ask("POST", f"{url}/tea") == (200, 2)
    second.end(signal.SIGKILL)
    assert ask("POST", f"{url}/tea")[0] in (503, 504)
    assert ask("GET", url) == (503, "nothing was changed; try again")
    assert first.end(signal.SIGTERM) == 0


def test_preloaded_workers_go_through_a_reload_and_a_restart_of_the_member(site):
    """The parent has used the client before each fork.  With a shared session, posts would count as duplicates."""
    member = site.serve()
    site.append("app.py", "write(Blog.add_post('at import'))\n")
    server, http = site.web("--workers 2 --preload")
    assert post(http, "Hello") == (200, {"id": 2})
    assert post(http, "Hello") == (409, {"error": "this title is taken"})

    def new_workers_answer():
        server.wait_for("Booting worker", count=4)
        assert [post(http, number) for number in range(4)] == [(200, {"id": number}) for number in range(3, 7)]

    assert site.reload_during_a_request(server, http, until_then=new_workers_answer) == {"id": 7}
    assert member.end(signal.SIGTERM) == 0
    site.serve()
    assert http.get("/posts/7").json() == {"id": 7, "title": "held"}
    assert http.get("/posts/8").status_code == 404
    assert server.end(signal.SIGTERM) == 0
    assert "Traceback" not in server.output + member.output


@pytest.mark.soak
@pytest.mark.parametrize("site", [3], indirect=True)
def test_workers_go_on_without_each_member(site):
    members = [site.serve(number) for number in range(3)]
    _, http = site.web("--workers 4")
    assert post(http, "first") == (200, {"id": 1})
    for number, member in enumerate(members):
        member.end(signal.SIGKILL)
        assert post(http, number) == (200, {"id": number + 2})
        site.serve(number)


@pytest.mark.soak
def test_member_has_tls_and_monitoring_and_answers_sql(site, monkeypatch):
    address = f"127.0.0.1:{site.ports[0]}"
    assert site.terminals.start(f"trio-raft certificates tls n1={address} client").end() == 0
    member = site.serve(flags=f"--tls tls/n1 --http 127.0.0.1:0 --database own.db {' '.join(STEADY_FLAGS)}")
    blog = ModuleType("blog")
    monkeypatch.setitem(sys.modules, "blog", blog)
    exec(blocks(PAGE, FLASK)[0], vars(blog))
    tls = trio_raft.TLS.from_directory(site.directory / "tls/client")
    with trio_raft.SyncClient(address, "blog", blog.Blog, tls=tls) as client:

        def select(sql, *values):
            return client.query(blog.Blog.select(sql, list(values)), timeout=TIMEOUT_SECONDS)

        values = ("é", 2**62, 0.5, b"\0", None)
        [row] = select("select ? as text, ?, ?, ?, ?", *values)
        assert (type(row), row["text"], tuple(row)) == (sqlite3.Row, "é", values)
        for wrong, text in [("insert into posts (title) values (1)", "quer"), ("select * from pots", "no such table")]:
            with pytest.raises(trio_raft.MethodFailed, match=text):
                select(wrong)
        assert select("select * from posts where ?", False) == []
        endless = "with recursive numbers(n) as (select 1 union all select n from numbers) select {} from numbers"
        for column in ("n", "zeroblob(1000000)"):
            with pytest.raises(trio_raft.MethodFailed, match="add a limit"):
                select(endless.format(column))
    shell = site.terminals.start("trio-raft get a --cluster-id blog --tls tls/client --timeout 60")
    assert (shell.end(), "needs a store" in shell.output) == (2, True)
    [url] = until(lambda: re.findall(r"the status page is at (\S+)", member.output))
    with httpx2.Client(base_url=url, timeout=TIMEOUT_SECONDS, trust_env=False) as http:
        assert [http.get(path).status_code for path in ("", "livez", "status", "metrics")] == [200] * 4
        until(lambda: http.get("readyz").status_code == 200)
        until(lambda: http.get("health").status_code == 200)
    assert [path.name for path in site.directory.rglob("*.db")] == ["own.db"]


@pytest.mark.soak
@pytest.mark.parametrize("flags", extent(["--threads 4"], ["--threads 4", "--workers 1"]))
def test_node_in_the_worker_survives_a_reload_during_a_request(site, flags):
    site.save("db.py", blocks(PAGE, INSIDE)[0])
    server, http = site.web(flags)
    assert post(http, "Hello") == (200, {"id": 1})
    waits = "the node starts when gunicorn's old worker"
    assert site.reload_during_a_request(server, http, until_then=lambda: server.wait_for(waits)) == {"id": 2}
    assert http.get("/posts/2").json() == {"id": 2, "title": "held"}
    assert server.end(signal.SIGTERM) == 0
    assert "Traceback" not in server.output


@pytest.mark.soak
@pytest.mark.parametrize("site", [3], indirect=True)
def test_two_of_three_nodes_in_workers_serve(site):
    site.save("db.py", blocks(PAGE, INSIDE)[0])
    (_, http), (second, _), (third, other) = (site.web("--threads 16", node) for node in ("n1", "n2", "n3"))
    until(lambda: other.get("/posts/1").status_code == 404)
    assert post(other, "first") == (200, {"id": 1})
    assert third.end(signal.SIGTERM) == 0
    until(lambda: http.get("/posts/1").status_code == 200)
    assert post(http, "second") == (200, {"id": 2})
    assert second.end(signal.SIGTERM) == 0
    assert post(http, "third")[0] in (503, 504)


@pytest.mark.soak
def test_second_worker_with_a_node_fails_at_once(site):
    site.save("db.py", blocks(PAGE, INSIDE)[0])
    server, _ = site.web("--workers 2")
    assert server.end() == 3
    assert re.search("DirectoryInUse.*serve --machine", server.output, flags=re.DOTALL)
    assert "old worker" not in server.output


@pytest.mark.soak
def test_worker_does_not_wait_for_another_program(site):
    site.serve()
    site.save("db.py", blocks(PAGE, INSIDE)[0])
    server, _ = site.web("--threads 4")
    assert (server.end(), "DirectoryInUse" in server.output) == (3, True)


@pytest.mark.soak
def test_benchmark_gives_its_rates(site):
    script = DOCS.parent / "benchmarks" / "web_application.py"
    benchmark = site.terminals.start(f"python {script} --seconds 0.2 --rounds 1 --json", TRIO_RAFT_ADDRESS="")
    assert benchmark.end() == 0
    rows = json.loads(benchmark.output.splitlines()[-1])
    assert [row["load"] for row in rows if row["per_second"] > 0] == ["reads", "reads", "writes", "writes"]
