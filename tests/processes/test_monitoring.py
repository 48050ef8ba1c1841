"""``serve --http`` as a real process: with Prometheus, bad readers and wrong settings."""

import json
import re
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from importlib import resources

import httpx2
import pytest

from tests.monitoring.support import needs_prometheus
from tests.processes.programs import CLUSTER, OWN_SESSION, TIMEOUT_SECONDS, environment, start_program
from tests.support.ports import held_ports
from trio_raft import TLS, sync

pytestmark = pytest.mark.usefixtures("warm_starts")

PACKAGE = resources.files("trio_raft.monitoring")
PROGRAM = (sys.executable, "-m", "trio_raft")


@pytest.fixture
def addresses():
    with held_ports(7) as ports:
        yield [f"127.0.0.1:{port}" for port in ports]


@pytest.fixture
def start(tmp_path):
    with ExitStack() as stack:
        log = stack.enter_context((tmp_path / "log").open("ab"))

        def start(*command):
            process = subprocess.Popen(command, cwd=tmp_path, env=environment(), stderr=log, **OWN_SESSION)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


@pytest.fixture
def web():
    with httpx2.Client(trust_env=False, timeout=TIMEOUT_SECONDS) as client:
        yield client


def until(condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(httpx2.ConnectError):
            if condition():
                return
        time.sleep(0.1)
    assert condition()


def connect(address):
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
    connection.settimeout(TIMEOUT_SECONDS)
    connection.connect(("127.0.0.1", int(address.partition(":")[2])))
    return connection


def unsent_bytes(connection):
    """What the server has written to this connection, and the system still holds."""
    with open("/proc/net/tcp") as table:
        ports = [f":{each[1]:04X}" for each in (connection.getpeername(), connection.getsockname())]
        row = next(row for row in map(str.split, table) if [row[1][-5:], row[2][-5:]] == ports)
    return int(row[4].partition(":")[0], 16)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_bad_readers_delay_neither_probes_nor_the_end(start, addresses, web, tmp_path):
    server = start(*PROGRAM, "serve", "--address", addresses[0], "--http", addresses[1])
    until(lambda: web.get(f"http://{addresses[1]}/readyz").is_success)
    with ExitStack() as stack:
        idle = [stack.enter_context(connect(addresses[1])) for _ in range(100)]
        assert idle[0].recv(1) == b""
        idle[-1].sendall(b"\x16\x03\x01 no HTTP\r\n\r\n")
        assert idle[-1].recv(100).startswith(b"HTTP/1.1 400")
        idle[-2].sendall(b"GET /status HTT")
        stalled = stack.enter_context(connect(addresses[1]))
        stalled.sendall(b"GET /metrics HTTP/1.1\r\nHost: n1\r\n\r\n" * 1500)
        seen = []
        # Until the system's buffers are full, so that the server waits in a send.
        until(lambda: seen.append(unsent_bytes(stalled)) or seen[-5:] == [seen[-1] or None] * 5)
        assert web.get(f"http://{addresses[1]}/livez").text == "alive\n"
        server.send_signal(signal.SIGTERM)
        assert server.wait(TIMEOUT_SECONDS) == 0
    assert all(" INFO " in line for line in (tmp_path / "log").read_text().splitlines())


def test_one_connection_carries_requests_of_all_kinds(start, addresses, web):
    start(*PROGRAM, "serve", "--address", addresses[0], "--http", addresses[1])
    until(lambda: web.get(f"http://{addresses[1]}/readyz").is_success)
    with connect(addresses[1]) as connection:
        connection.sendall(
            b"HEAD /livez HTTP/1.1\r\nHost: n1\r\n\r\n"
            b"POST /livez HTTP/1.1\r\nHost: n1\r\nContent-Length: 4\r\n\r\nbody"
            b"GET /%6civez?a=b HTTP/1.1\r\nHost: n1\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n"
            b"GET /%ff HTTP/1.1\r\nHost: n1\r\n\r\n"
            b"GET /livez HTTP/1.0\r\n\r\n"
        )
        received = b"".join(iter(lambda: connection.recv(4096), b""))
    assert re.findall(rb"HTTP/1.1 (\d+)", received) == [b"200", b"405", b"200", b"404", b"200"]
    assert received.count(b"alive") == 2
    with connect(addresses[1]) as unfinished:
        unfinished.sendall(b"GET /status HTT")
        assert unfinished.recv(1) == b""


WITHOUT_EXTRA = "import runpy, sys; sys.modules['h11'] = None; runpy.run_module('trio_raft', None, '__main__')"


@pytest.mark.parametrize(
    ("program", "http", "words"),
    [
        (PROGRAM, "127.0.0.1:{port}", "Address already in use; choose another address"),
        (PROGRAM, "{port}", "host:port"),
        ((sys.executable, "-c", WITHOUT_EXTRA), "127.0.0.1:0", "pip install h11 prometheus-client"),
    ],
    ids=["port in use", "no host", "no extra"],
)
def test_mistake_gives_one_line_and_changes_nothing(tmp_path, addresses, program, http, words):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        variables = environment() | {"TRIO_RAFT_HTTP": http.format(port=taken.getsockname()[1])}
        command = [*program, "serve", "--address", addresses[0]]
        ended = subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )
    [line] = ended.stderr.splitlines()
    assert (ended.returncode, words in line) == (2, True), line
    assert list(tmp_path.iterdir()) == []


@pytest.mark.soak
@needs_prometheus
def test_prometheus_answers_the_dashboard(start, addresses, web, tmp_path):
    members, targets, prometheus = addresses[:3], addresses[3:6], addresses[6]
    named = [f"n{number}={address}" for number, address in enumerate(members)]
    assert start(*PROGRAM, "certificates", "tls", *named, "client").wait(TIMEOUT_SECONDS) == 0
    for number, target in enumerate(targets):
        own = (f"--node-id=n{number}", f"--data-directory=n{number}", f"--tls=tls/n{number}", f"--http={target}")
        start(*PROGRAM, "serve", "--members", ",".join(named), *own)
    settings = {
        "global": {"scrape_interval": "500ms", "evaluation_interval": "500ms"},
        "rule_files": [str(PACKAGE / "alerts.yml")],
        "scrape_configs": [{"job_name": "store", "static_configs": [{"targets": targets}]}],
    }
    (tmp_path / "prometheus.yml").write_text(json.dumps(settings))
    start("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=db", f"--web.listen-address={prometheus}")
    until(lambda: web.get(f"http://{prometheus}/-/ready").is_success)
    for target in targets:
        until(lambda: web.get(f"http://{target}/readyz").text == "ready: it has caught up\n")  # noqa: B023
        subprocess.run(["promtool", "check", "metrics"], input=web.get(f"http://{target}/metrics").content, check=True)

    def api(path, **parameters):
        return web.get(f"http://{prometheus}/api/v1/{path}", params=parameters).raise_for_status().json()["data"]

    def has_data(query):
        query = query.replace("$cluster", "store").replace("$__rate_interval", "1m")
        values = [each["value"][1] for each in api("query", query=query)["result"]]
        return any(value != "NaN" for value in values)

    dashboard = json.loads((PACKAGE / "dashboard.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    assert len(queries) > 20
    tls = TLS.from_directory(tmp_path / "tls" / "client")
    with sync.connect_store(members, tls=tls, namespace="shop") as shop:
        shop.put("key", 1)
    with sync.connect_store(members, tls=tls) as store:
        with store.singleton("daily", lambda _: None, every="1d"):
            until(lambda: store.get("trio_raft/started/daily"))
        for query in queries:
            until(lambda: store.put("key", 1) and has_data(query))  # noqa: B023
    assert dashboard["templating"]["list"][1]["query"] == "label_values(trio_raft_term, cluster_id)"
    assert api("label/cluster_id/values", **{"match[]": "trio_raft_term"}) == ["store"]
    until(lambda: {rule["health"] for group in api("rules")["groups"] for rule in group["rules"]} == {"ok"})


@pytest.mark.soak
async def test_demo_prints_its_page(tmp_path):
    async with start_program(CLUSTER, "--seconds=600", "--rate=10", directory=tmp_path) as demo:
        await demo.wait_until(lambda output: bool(re.search(r"status page of n3: \S+\n", output)))
        async with httpx2.AsyncClient(trust_env=False, timeout=TIMEOUT_SECONDS) as web:
            for name, url in re.findall(r"status page of (\w+): (\S+)", demo.output):
                assert "<title>" in (await web.get(url)).text
                assert (await web.get(f"{url}status")).json()["node_id"] == name
        assert await demo.end_with(signal.SIGINT) == 130
