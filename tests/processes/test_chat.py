"""The example chat on three real processes, with two pages in headless Chromium.

With ``PAGE_SCREENSHOTS=build/page``, the test saves a picture of each page there.
"""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.processes.browser import PATIENCE_MS, expect, open_browser
from tests.processes.programs import OWN_SESSION, STEADY_SECONDS
from tests.support.ports import held_ports

pytestmark = [pytest.mark.usefixtures("warm_starts"), pytest.mark.xdist_group("chromium")]

ROOT = Path(__file__).parents[2]
IDS = ("n1", "n2", "n3")

PROGRAM = """
import functools, sys, trio, trio_raft
sys.path.insert(0, {examples!r})
import chat

chat.MEMBERS.update({members!r})
chat.WEB_ADDRESSES.update({web!r})
timeouts = trio_raft.Timeouts(heartbeat_timeout={seconds}, election_timeout={seconds})
trio_raft.Config = functools.partial(trio_raft.Config, timeouts=timeouts)
application = chat.web_application

def with_leader(node, closing):
    app = application(node, closing)

    @app.get("/leader")
    async def leader():
        return await node.wait_leader()

    return app

chat.web_application = with_leader
trio.run(chat.serve, sys.argv[1])
"""


@pytest.fixture
def chromium():
    with open_browser() as browser:
        yield browser


@pytest.fixture
def cluster(tmp_path):
    """The processes and their web addresses, once all serve.  Each one's output is a pipe."""
    with held_ports(6) as ports, ExitStack() as stack:
        addresses = [f"127.0.0.1:{port}" for port in ports]
        members = dict(zip(IDS, addresses[:3], strict=True))
        web = dict(zip(IDS, addresses[3:], strict=True))
        program = PROGRAM.format(examples=str(ROOT / "examples"), members=members, web=web, seconds=STEADY_SECONDS)
        (tmp_path / "node.py").write_text(program)
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, **OWN_SESSION}
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        processes = {}
        for each in IDS:
            process = subprocess.Popen([sys.executable, "node.py", each], cwd=tmp_path, env=environment, **options)
            processes[each] = stack.enter_context(process)
            stack.callback(process.kill)
        for process in processes.values():
            read_until(process, "Running on")
        yield processes, web


def read_until(process, text):
    lines = []
    for line in process.stdout:
        if text in line:
            return line
        lines.append(line)
    pytest.fail(f"the process ended before {text!r}:\n{''.join(lines)}")


def leader_at(page, address):
    return page.request.get(f"http://{address}/leader").json()


def handshake(address, name, origin):
    """The status with which a node answers a request for a websocket."""
    headers = {"Connection": "Upgrade", "Upgrade": "websocket", "Origin": origin}
    headers |= {"Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "A" * 22 + "=="}
    with closing(HTTPConnection(address, timeout=PATIENCE_MS / 1000)) as connection:
        connection.request("GET", f"/rooms/tea?name={name}", headers=headers)
        return connection.getresponse().status


def test_two_pages_show_the_same_through_a_kill_of_the_leader(chromium, cluster):
    """Ada is on the leader.  Her page repeats the lines that the kill leaves in doubt."""
    processes, web = cluster
    ada, bob = pages = [chromium.new_page(color_scheme=each) for each in ("light", "dark")]
    leader = leader_at(ada, web["n1"])
    survivors = [each for each in IDS if each != leader]
    errors, said = [], []
    for page, name, node in [(ada, "ada", leader), (bob, "bob", survivors[-1])]:
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.set_viewport_size({"width": 800, "height": 520})
        page.goto(f"http://{web[node]}/?name={name}&room=tea")

    def say(page, text):
        page.locator("#text").fill(text)
        page.locator("#text").press("Enter")
        said.append(text)

    def expect_all_lines():
        for each in pages:
            expect(each.locator("#lines p")).to_have_text(said)

    expect(bob.locator("#people li")).to_have_text(["ada", "bob"])
    say(ada, "Tea is ready.")
    expect_all_lines()
    say(bob, "<img src=x onerror=alert(1)> is <b>only text</b> here, Zoë")
    expect_all_lines()
    say(ada, "I am about to kill the leader.")
    processes[leader].kill()
    say(ada, "Did anybody notice that?")
    expect_all_lines()
    say(bob, "Not at all. Come along, @eve!")
    expect_all_lines()
    for number, page in enumerate(pages, 1):
        expect(page.locator("#drafts li")).to_have_count(0)
        if directory := os.environ.get("PAGE_SCREENSHOTS"):
            page.screenshot(path=Path(directory, f"chat-{number}.png"))
    assert errors == []

    address = web[survivors[0]]
    assert "Come along" in read_until(processes[leader_at(ada, address)], "mail to eve")
    assert handshake(address, "joe", origin=f"http://{address}") == 101
    assert handshake(address, "joe", origin="http://elsewhere.example") == 403
    assert handshake(address, "%3Cjoe%3E", origin=f"http://{address}") == 403

    for each, number in zip(survivors, (signal.SIGTERM, signal.SIGINT), strict=True):
        processes[each].send_signal(number)
    for each in survivors:
        output = processes[each].stdout.read()
        assert (processes[each].wait(PATIENCE_MS / 1000), "Traceback" in output) == (0, False), output
    expect(bob.locator("#status")).to_have_text("Reconnecting…")
