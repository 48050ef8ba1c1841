"""docs/fastapi.md shows the files of its example, and its steps run as printed."""

import re
import shutil
import signal
import textwrap
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import httpx2
import pytest

from tests.processes.programs import COMMAND_POLL_SECONDS, ROOT, TIMEOUT_SECONDS
from tests.processes.terminals import Terminals, until
from tests.support.manual import blocks
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

PAGE = "fastapi"
PROGRAM = ("links.py", "fastapi_links.py")
NAMES = ("n1", "n2", "n3")
URL = "https://raft.github.io/"

INSERT = "        self.session.add"
FAULTS = f"""\
        if link.name == "bug":
            raise ZeroDivisionError
{INSERT}"""


class Site:
    """The page's directory.  Its ports, 7101 to 7103 and 8001 to 8003, are replaced by free ones."""

    def __init__(self, directory, stack):
        self.directory = directory
        ports = stack.enter_context(held_ports(6))
        self.ports = dict(zip(("7101", "7102", "7103", "8001", "8002", "8003"), ports, strict=True))
        self.terminals = Terminals(directory, ports[:3], stack, tls=False)
        self.servers = {}
        self.http = stack.enter_context(
            httpx2.Client(headers={"Connection": "close"}, timeout=TIMEOUT_SECONDS, trust_env=False)
        )
        for name, text in zip(PROGRAM, blocks(PAGE, "The program"), strict=True):
            self.save(name, text)

    def with_free_ports(self, text):
        return re.sub(r"\b(710|800)[1-3]\b", lambda found: str(self.ports[found[0]]), text)

    def save(self, name, text):
        (self.directory / name).write_text(self.with_free_ports(text))

    def edit(self, name, old, new):
        file = self.directory / name
        text, count = re.subn(old, self.with_free_ports(new), file.read_text())
        assert count == 1
        file.write_text(text)

    def start(self, command, **variables):
        return self.terminals.start(self.with_free_ports(command), TRIO_RAFT_ADDRESS="", **variables)

    def run(self, title, words):
        """Run the section's command that has these words, and return its exit status and output."""
        return self.shell(command_in(title, words))

    def shell(self, command):
        terminal = self.start(command)
        return terminal.end(), terminal.output

    def serve(self, *names, flags=""):
        for name in names:
            command = command_in("Three nodes", f"NODE={name} ").partition(" ")[2]
            self.servers[name] = self.start(f"{command} {flags}", NODE=name)

    def stop(self, *names):
        for name in names:
            server = self.servers.pop(name)
            server.end(signal.SIGINT)
            assert "Application shutdown complete" in server.output

    def request(self, method, name, path, **options):
        return self.http.request(method, self.with_free_ports(f"http://127.0.0.1:800{name[1]}") + path, **options)

    def add(self, name, link):
        return self.request("POST", name, "/links", json={"name": link, "url": URL, "password": "secret"})

    def url_of(self, name, link):
        return self.request("GET", name, f"/links/{link}").json().get("url")

    def wait_for(self, *names, status=200, path="/health"):
        def answers(name):
            with suppress(httpx2.TransportError):
                return self.request("GET", name, path).status_code == status

        until(lambda: all(map(answers, names)))

    def grow(self):
        """Steps 2 and 3 of 'Three nodes'."""
        self.serve("n1")
        self.wait_for("n1", status=503)
        assert "it ran alone, or was restored" in self.run("Three nodes", "status")[1]
        self.serve("n2", "n3")
        self.wait_for(*NAMES)
        until(lambda: self.run("Three nodes", "status")[0] == 0, COMMAND_POLL_SECONDS)


def command_in(title, words):
    [command] = [line.strip() for block in blocks(PAGE, title, "sh") for line in block.splitlines() if words in line]
    return command


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.fixture
def three(site):
    """A node that has stored the link "first", and then grown to three."""
    site.serve("n1")
    site.wait_for("n1")
    assert site.add("n1", "first").status_code == 201
    site.stop("n1")
    site.edit("fastapi_links.py", "MEMBERS = .*", textwrap.dedent(blocks(PAGE, "Three nodes")[0]))
    site.grow()
    return site


def test_the_page_shows_the_files_without_their_docstrings():
    files = [(ROOT / "examples" / name).read_text(encoding="utf-8") for name in (*PROGRAM, "test_fastapi_links.py")]
    assert blocks(PAGE, "The program") + blocks(PAGE, "Tests") == [text.split('"""\n\n', 1)[1] for text in files]


def test_a_feed_gets_each_link_and_does_not_block_a_restart(site):
    site.serve("n1", flags="--timeout-graceful-shutdown 1")
    site.wait_for("n1")
    assert site.add("n1", "a").status_code == 201
    with site.http.stream("GET", site.with_free_ports("http://127.0.0.1:8001/feed")) as feed:
        lines = filter(None, feed.iter_lines())
        assert next(lines) == 'data: ["a"]'
        assert site.add("n1", "b").status_code == 201
        assert next(lines) == 'data: ["b"]'
        site.stop("n1")


@pytest.mark.soak
def test_each_error_has_its_status_and_a_failed_node_ends_its_process(site):
    site.edit("links.py", INSERT, FAULTS)
    site.serve("n1")
    site.wait_for("n1")
    assert [site.add("n1", link).status_code for link in ("a", "a", "A", "bug")] == [201, 409, 422, 500]
    assert site.request("GET", "n1", "/status").status_code == 404

    assert site.shell("trio-raft pause -d n1")[0] == 0
    refused = site.add("n1", "b")
    assert (refused.status_code, refused.headers["Retry-After"]) == (503, "1")
    assert site.url_of("n1", "a") == URL
    assert site.request("GET", "n1", "/health").status_code == 200
    assert site.shell("trio-raft resume -d n1")[0] == 0
    assert site.add("n1", "b").status_code == 201

    (site.directory / "n1" / "database.db").unlink()
    with suppress(httpx2.TransportError):  # The process may end before it answers.
        site.add("n1", "c")
    assert site.servers["n1"].end() == 1
    assert "StorageError" in site.servers["n1"].output


@pytest.mark.soak
def test_one_node_grows_to_three_of_which_two_serve(three):
    assert three.url_of("n3", "first") == URL
    three.stop("n1")
    three.wait_for("n2", "n3")
    assert three.add("n2", "second").status_code == 201
    three.stop("n2")
    until(lambda: "no leader" in three.request("GET", "n3", "/health").text)
    assert three.add("n3", "third").status_code == 503


@pytest.mark.soak
def test_a_fix_and_a_new_column_roll_out_and_back(three):
    first = (three.directory / "links.py").read_text()
    three.edit("links.py", "is taken", "exists")
    three.edit("links.py", "password_hash: bytes", "password_hash: bytes\n    note: str | None = None")
    three.edit("links.py", "migrations = .*\n", blocks(PAGE, "Deploy a change")[0])
    for refusal in ("this name exists", "this name is taken"):
        for name in NAMES:
            three.stop(name)
            three.serve(name)
            until(lambda: three.run("Deploy a change", "status")[0] == 0, COMMAND_POLL_SECONDS)
            three.wait_for(*NAMES)
            assert three.add(name, f"{name}-{len(refusal)}").status_code == 201
        assert three.add("n1", "first").json() == {"detail": refusal}
        three.save("links.py", first)


@pytest.mark.soak
def test_a_conversion_is_deployed_in_a_pause(three):
    assert three.shell("trio-raft pause -d n1")[0] == 0
    three.edit("links.py", "is taken", "exists")
    three.edit("links.py", r"\[TABLES\]", '[TABLES, "update link set url = lower(url)"]')
    for name in NAMES:
        assert three.add(name, "paused").status_code == 503
        three.stop(name)
        three.serve(name)
        three.wait_for(name)
        assert three.url_of(name, "first") == URL
    until(lambda: three.shell("trio-raft resume -d n1")[0] == 0, COMMAND_POLL_SECONDS)
    assert three.add("n1", "first").json() == {"detail": "this name exists"}
    assert three.url_of("n2", "paused") is None


@pytest.mark.soak
def test_a_backup_is_restored(three):
    assert three.run("Back up and restore", "trio-raft backup")[0] == 0
    assert three.add("n1", "later").status_code == 201
    three.stop(*NAMES)
    for name in NAMES:
        shutil.move(three.directory / name, three.directory / "old" / name)
    assert three.run("Back up and restore", "snapshot restore")[0] == 0
    three.edit("fastapi_links.py", 'cluster_id="links"', 'cluster_id="links-2"')
    three.grow()
    assert (three.url_of("n3", "first"), three.url_of("n3", "later")) == (URL, None)


@pytest.mark.soak
def test_reload_runs_an_edited_command_on_the_old_data(site):
    site.serve("n1", flags="--reload")
    site.wait_for("n1")
    assert site.add("n1", "a").status_code == 201
    site.edit("links.py", "is taken", "exists")
    site.servers["n1"].wait_for("Application startup complete", count=2)
    assert site.add("n1", "a").json() == {"detail": "this name exists"}
    assert "Traceback" not in site.servers["n1"].output


@pytest.mark.soak
def test_a_second_worker_with_a_node_stops_uvicorn(site):
    site.serve("n1", flags="--workers 2")
    site.servers["n1"].end()
    assert "DirectoryInUse" in site.servers["n1"].output


@pytest.mark.soak
def test_workers_are_clients_of_the_same_directories_and_wait_in_a_pause(three):
    title = "Several workers"
    three.stop(*NAMES)
    three.edit("fastapi_links.py", "import Middleware, Node, open_node", "import Middleware, Node, open_client")
    three.edit("fastapi_links.py", r"app.add_middleware\(\n.*\n.*\n\)\n", blocks(PAGE, title)[0])
    three.save("links.toml", blocks(PAGE, title, "toml")[0])
    members = [three.start(command_in(title, f"--node-id {name}")) for name in NAMES]
    three.start(command_in(title, "uvicorn").replace("--workers 4", "--workers 2"))
    three.wait_for("n1", path="/links/first")

    until(lambda: three.shell("trio-raft pause -d n1")[0] == 0, COMMAND_POLL_SECONDS)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(three.add, "n1", "paused")
        assert three.url_of("n1", "first") == URL
        assert waiting.result().status_code == 503, "no worker has a session yet"
    assert three.shell("trio-raft resume -d n1")[0] == 0

    members[0].end(signal.SIGKILL)
    assert three.add("n1", "second").status_code == 201
    assert three.url_of("n1", "paused") is None
