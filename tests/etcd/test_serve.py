"""``trio-raft serve --etcd`` as a process: its settings, its TLS, and real clients."""

import http.client
import http.server
import json
import resource
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
from contextlib import ExitStack, closing

import pytest

from tests.etcd.servers import TOOL, Server, client_context, our_cluster, run_tool, running, wait_for
from tests.processes.programs import TIMEOUT_SECONDS, environment
from tests.support.disk import SMALL_LOG
from tests.support.manual import blocks
from tests.support.ports import held_ports
from tests.support.tls import Authority
from tests.support.warm_starts import warmly

pytestmark = [pytest.mark.xdist_group("etcd_serve"), pytest.mark.usefixtures("warm_starts"), pytest.mark.real_clock]

PUT, KEY = {"key": "YQ==", "value": "Yg=="}, {"key": "YQ=="}
WITHOUT_EXTRA = "import runpy, sys; sys.modules['httptools'] = None; runpy.run_module('trio_raft', None, '__main__')"


def run(program, *arguments, **options):
    if shutil.which(program) is None:
        pytest.skip(f"needs {program}")
    command = [program, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False, **options)


def urls_at(member):
    return {each["name"]: each.get("clientURLs") for each in member.post("/v3/cluster/member/list")[1]["members"]}


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with ExitStack() as stack:
        with warmly():
            cluster = stack.enter_context(our_cluster(tmp_path_factory.mktemp("plain"), 1))
        yield cluster.members[0]


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    with ExitStack() as stack:
        with warmly():
            cluster = stack.enter_context(our_cluster(tmp_path_factory.mktemp("secure"), 1, tls=True))
        yield cluster.members[0]


@pytest.fixture
def lone(tmp_path):
    """Starts one member with these flags.  ``{port}`` stands for that of the gateway."""
    with held_ports(2) as (own, port), ExitStack() as stack:

        def start(*flags, before=(), context=None):
            command = [*before, *TOOL, "serve", f"--address=127.0.0.1:{own}", f"--data-directory={tmp_path / 'n1'}"]
            command += [each.format(port=port) for each in flags]
            server = Server("n1", command, port, tmp_path, context=context, variables=SMALL_LOG)
            stack.enter_context(running(server))
            server.wait_until_ready()
            return server

        yield start


# ---------------------------------------------------------------------------------------------- settings


@pytest.mark.gate_cases(3)
@pytest.mark.parametrize(
    ("program", "variables", "words"),
    [
        (TOOL, {"ETCD": "0.0.0.0:0"}, "other hosts can reach 0.0.0.0:0, but tls is missing"),
        (TOOL, {"ETCD": "127.0.0.1:{taken}"}, "Address already in use; choose another address"),
        (TOOL, {"ETCD": "http://127.0.0.1:0"}, "host:port"),
        (TOOL, {"ETCD_URL": "http://store.test:1"}, "is set without etcd"),
        (TOOL, {"ETCD": "127.0.0.1:0", "ETCD_URL": "http://store.test:1/v3"}, "http://HOST:PORT"),
        (TOOL, {"ETCD": "127.0.0.1:0", "ETCD_URL": "http://0.0.0.0:1"}, "wildcard"),
        (TOOL, {"ETCD": "127.0.0.1:0", "ETCD_URL": "http://store.test:1", "TLS": "tls"}, "https://HOST:PORT"),
        (TOOL, {"ETCD": "127.0.0.1:0", "ETCD_HOSTS": "a.test,b.test:1"}, "without a scheme, a port or a wildcard"),
        ((sys.executable, "-c", WITHOUT_EXTRA), {"ETCD": "127.0.0.1:0"}, "pip install httptools"),
    ],
    ids=["beyond loopback", "in use", "no address", "only a URL", "path", "wildcard", "scheme", "host", "no extra"],
)
def test_mistake_gives_one_line_and_changes_nothing(tmp_path, held_address, program, variables, words):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        given = {f"TRIO_RAFT_{name}": text.format(taken=taken.getsockname()[1]) for name, text in variables.items()}
        ended = run(*program, "serve", "--address", held_address, cwd=tmp_path, env=environment() | given)
    [line] = ended.stderr.splitlines()
    assert (ended.returncode, words in line, list(tmp_path.iterdir())) == (2, True, []), line


def test_advertised_url_is_listed_and_its_host_accepted(lone):
    member = lone("--etcd=127.0.0.1:{port}", "--etcd-url=https://store.test/", "--etcd-hosts=Pool,lb.test.")
    assert urls_at(member) == {"n1": ["https://store.test:443"]}
    hosts = {"store.test": 200, "pool": 200, "LB.test:80": 200, "n2:1": 403, "a.lb.test": 403}
    assert {each: member.post("/v3/kv/range", KEY, {"Host": each})[0] for each in hosts} == hosts


@pytest.mark.soak
def test_leader_hands_over_despite_a_watch_and_withdraws_its_url_without_the_flag(tmp_path):
    with our_cluster(tmp_path) as cluster:
        leader, other = cluster.leader(), cluster.follower()
        with closing(leader.connect()) as watch:
            watch.request("POST", "/v3/watch", json.dumps({"create_request": KEY}))
            with watch.getresponse() as response:
                assert b"created" in response.read1()
                assert leader.kill(signal.SIGTERM) == 0
                assert json.loads(response.read())["error"]["message"] == "etcdserver: server stopped"
        assert "ERROR" not in leader.log
        leader.command = [each for each in leader.command if not each.startswith("--etcd")]
        leader.start()
        expected = {each.name: None if each is leader else [each.url] for each in cluster.members}
        wait_for(lambda: urls_at(other) == expected)


@pytest.mark.soak
def test_connections_leave_the_node_its_descriptors(lone):
    member = lone("--etcd=127.0.0.1:{port}", before=("sh", "-c", 'ulimit -n 128 && exec "$@"', "sh"))
    with ExitStack() as stack:
        for _ in range(300):
            stack.enter_context(socket.create_connection(("127.0.0.1", member.port)))
        assert member.post("/v3/kv/put", PUT)[0] == 200
        assert run_tool("status", "-d", member.data_directory, "--timeout=60").returncode == 0
    assert ("all 32 connections" in member.log, "Too many" in member.log) == (True, False)
    assert "get only 32 connections, and 24 watches" in member.log


@pytest.mark.soak
def test_the_warning_of_few_descriptors_promises_no_more_watches_than_their_limit(lone):
    if 0 <= resource.getrlimit(resource.RLIMIT_NOFILE)[1] < 6000:
        pytest.skip("needs a hard limit of 6,000 open files")
    member = lone("--etcd=127.0.0.1:{port}", before=("sh", "-c", 'ulimit -n 6000 && exec "$@"', "sh"))
    assert member.post("/v3/kv/put", PUT)[0] == 200
    assert "get only 1500 connections, and 1000 watches" in member.log


@pytest.mark.soak
def test_a_low_soft_limit_of_descriptors_is_raised(lone):
    member = lone("--etcd=127.0.0.1:{port}", before=("sh", "-c", 'ulimit -Sn 128 && exec "$@"', "sh"))
    with ExitStack() as stack:
        for _ in range(150):
            watch = stack.enter_context(closing(member.connect()))
            watch.request("POST", "/v3/watch", json.dumps({"create_request": KEY}))
            assert stack.enter_context(watch.getresponse()).status == 200


# ---------------------------------------------------------------------------------------------- TLS


def test_only_a_client_certificate_of_the_cluster_is_accepted(secure, tmp_path):
    tls = secure.log_file.parent / "tls"
    status, answer = secure.with_context(client_context(tls / "n1")).post("/v3/kv/range", KEY)
    assert (status, "trio-raft certificates DIR client" in answer["message"]) == (403, True)
    without, foreign = (ssl.create_default_context(cafile=tls / "authority.pem") for _ in range(2))
    stranger = Authority(tmp_path).issue("client")
    foreign.load_cert_chain(stranger.certificate, stranger.key)
    for context in (without, foreign, None):
        with pytest.raises((OSError, http.client.HTTPException)):
            secure.with_context(context).post("/v3/kv/put", {"key": "bm8="})
    assert "kvs" not in secure.post("/v3/kv/range", {"key": "bm8="})[1]
    wait_for(lambda: "the TLS handshake of" in secure.log)


@pytest.mark.soak
def test_renewal_adds_the_missing_name_without_a_restart_and_tls_is_always_required(lone, tmp_path):
    run_tool("certificates", tls := tmp_path / "tls", "n1=127.0.0.1", "client")
    flags = (
        "--etcd=127.0.0.1:{port}",
        "--etcd-url=https://store.test:1",
        f"--tls={tls / 'n1'}",
        "--tls-required=false",
    )
    member = lone(*flags, context=client_context(tls / "client"))
    assert "trio-raft certificates DIR n1=store.test" in member.log
    assert member.with_context(None).post("/v3/kv/range", KEY)[0] == 403
    run_tool("certificates", tls, "n1=127.0.0.1", "--name=store.test")

    def is_certified():
        with socket.create_connection(("127.0.0.1", member.port)) as raw:
            with member.context.wrap_socket(raw, server_hostname="store.test"):
                return True

    wait_for(is_certified)


# ---------------------------------------------------------------------------------------------- clients


def files_of(member, *flags):
    client = member.log_file.parent / "tls" / "client"
    names = ("authority.pem", "certificate.pem", "key.pem") if member.context else ()
    return [word for flag, name in zip(flags, names, strict=False) for word in (flag, client / name)]


@pytest.mark.parametrize("kind", ["plain", "secure"])
def test_curl_is_served(request, kind):
    member = request.getfixturevalue(kind)
    files = files_of(member, "--cacert", "--cert", "--key")
    for flag in ("--http1.0", "--http2", "-HExpect: 100-continue", "-HTransfer-Encoding: chunked"):
        ended = run("curl", "-sS", "--noproxy", "*", flag, *files, "-d", json.dumps(PUT), f"{member.url}/v3/kv/put")
        assert "revision" in ended.stdout, ended


def test_the_example_of_the_manual_runs(plain):
    [script] = blocks("etcd", "With curl", "sh")
    put, read, get = (shlex.split(line.replace("http://127.0.0.1:2379", plain.url)) for line in script.splitlines())
    answers = [json.loads(run(*words, "--noproxy", "*").stdout) for words in (put, read)]
    assert answers[1]["kvs"][0]["mod_revision"] == answers[0]["header"]["revision"]
    assert run_tool(*get[1:], "--address", plain.address).stdout == "hello\n"


@pytest.mark.parametrize("kind", ["plain", "secure"])
def test_etcdctl_shows_the_refusal(request, kind):
    member = request.getfixturevalue(kind)
    files = files_of(member, "--cacert", "--cert", "--key")
    ended = run("etcdctl", f"--endpoints={member.url}", "--command-timeout=50s", *files, "get", "a")
    assert "does not serve gRPC" in ended.stderr


@pytest.mark.soak
def test_fetch_of_node_is_served(plain):
    script = "fetch(process.argv[1], {method: 'POST', body: process.argv[2]}).then(r => r.text()).then(console.log)"
    assert "revision" in run("node", "-e", script, f"{plain.url}/v3/kv/put", json.dumps(PUT)).stdout


class EmptyPage(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()


TRY_ALL = """async ([url, body]) => {
    const ask = (path, options) => fetch(url + path, options).then(each => each.status, () => "failed")
    const form = Object.assign(document.createElement("form"), {method: "post", action: url + "/v3/kv/put"})
    const frame = Object.assign(document.createElement("iframe"), {name: form.target = "frame"})
    form.enctype = "text/plain"
    form.append(Object.assign(document.createElement("input"), {name: body.slice(0, -1) + ',"a":"', value: '"}'}))
    document.body.append(form, frame)
    await new Promise(done => { frame.onload = done; form.submit() })
    return [
        await ask("/v3/kv/put", {method: "POST", body, mode: "no-cors", referrerPolicy: "no-referrer"}),
        await ask("/v3/kv/range", {method: "POST", body}),
        await ask("/version"),
    ]
}"""


@pytest.mark.soak
def test_web_page_can_neither_read_nor_write(plain):
    from tests.processes.browser import open_browser

    key = {"key": "cGFnZQ=="}
    with open_browser() as browser, http.server.ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        try:
            page = browser.new_page()
            page.goto(f"http://127.0.0.1:{site.server_port}/")
            assert page.evaluate(TRY_ALL, [plain.url, json.dumps(key)]) == [0, "failed", "failed"]
            # As after DNS rebinding: the page has the gateway's own origin.
            assert page.goto(f"{plain.url}/version").status == 403
            assert page.evaluate(TRY_ALL, [plain.url, json.dumps(key)]) == [403, 403, 403]
        finally:
            site.shutdown()
    assert "kvs" not in plain.post("/v3/kv/range", key)[1]
