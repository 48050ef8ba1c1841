"""The status page in headless Chromium: beside three real nodes, and with mocked answers.

To make the README's picture again (the font is Inter, if it is installed):

    PAGE_SCREENSHOTS=build/page python -m pytest tests/processes/test_page.py
    cp build/page/failover-1280.png docs/status-page.png

That directory also gets the other widths, the dark theme, and the mocked clusters.
"""

import itertools
import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx2
import pytest

import trio_raft
from tests.processes.browser import NARROW, PATIENCE_MS, WIDE, MockedTab, Tab, expect, open_browser
from tests.processes.programs import OWN_SESSION, STEADY_FLAGS
from tests.support.extent import extent
from tests.support.ports import held_ports
from trio_raft.monitoring._application import STATUS_SECONDS

pytestmark = [pytest.mark.usefixtures("warm_starts"), pytest.mark.xdist_group("chromium")]

SCREENSHOTS = os.environ.get("PAGE_SCREENSHOTS")
ALL_VIEWS = [(WIDE, "light"), (NARROW, "dark")]
VIEWS = ALL_VIEWS if SCREENSHOTS else extent(ALL_VIEWS[1:], ALL_VIEWS)
WIDTHS = [width for width, _ in VIEWS]
IDS = ("n1", "n2", "n3")

WRITER = """
import contextlib, sys, trio, trio_raft.store

async def write(store):
    while True:
        try:
            await store.add("count")
        except trio_raft.RaftError:
            pass  # The test takes the quorum away.
        await trio.sleep(0.1)

async def wait_for_a_job(store):
    with contextlib.suppress(trio_raft.RaftError):
        async with store.take("idle"):
            pass

async def main():
    async with trio_raft.store.connect_store(sys.argv[1:], "store") as store, trio.open_nursery() as nursery:
        await store.set_quota(4 << 20)
        while (usage := await store.usage()).size < 0.82 * usage.quota:
            await store.commit(trio_raft.store.Put(f"secret/{usage.keys + n}", "secret" * 200) for n in range(100))
        for _ in range(12):
            await store.push("secret", "secret")
        for _ in range(3):
            nursery.start_soon(wait_for_a_job, store)
        for _ in range(4):
            nursery.start_soon(write, store)

trio.run(main)
"""


@pytest.fixture(scope="module")
def chromium():
    with open_browser() as browser:
        yield browser


@pytest.fixture
def tabs(chromium):
    """One for each width.  They would go on polling after the test."""
    with ExitStack() as stack:
        tabs = []
        for width, scheme in VIEWS:
            page = chromium.new_page(color_scheme=scheme)
            stack.callback(page.close)
            tabs.append(Tab(page))
            tabs[-1].resize(width)
        yield tabs


def photograph(tab, name):
    if SCREENSHOTS:
        tab.page.screenshot(path=Path(SCREENSHOTS, f"{name}-{tab.page.viewport_size['width']}.png"), full_page=True)


# ---------------------------------------------------------------------------------------------------- real nodes


class Cluster:
    """Three ``trio-raft serve`` processes. What they log goes to the test's output."""

    def __init__(self, directory, ports, stack):
        self._directory, self._stack, self.processes = directory, stack, {}
        self._http = stack.enter_context(httpx2.Client(trust_env=False, timeout=PATIENCE_MS / 1000))
        addresses = [f"127.0.0.1:{port}" for port in ports]
        self.addresses = dict(zip(IDS, addresses[:3], strict=True))
        self.http = dict(zip(IDS, addresses[3:], strict=True))

    def python(self, *arguments):
        environment = {name: text for name, text in os.environ.items() if not name.startswith("TRIO_RAFT_")}
        environment["PYTHONPATH"] = str(Path(trio_raft.__file__).parent.parent)
        process = subprocess.Popen([sys.executable, *arguments], cwd=self._directory, env=environment, **OWN_SESSION)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def start(self, member):
        members = ",".join(f"{each}={address}" for each, address in self.addresses.items())
        flags = ("--node-id", member, "--members", members, "--data-directory", member, "--http", self.http[member])
        self.processes[member] = self.python("-m", "trio_raft", "serve", *flags, *STEADY_FLAGS)

    def kill(self, member):
        self.processes[member].kill()
        self.processes[member].wait()

    def url(self, member):
        return f"http://{self.http[member]}/"

    def get_status(self, member):
        return self._http.get(f"{self.url(member)}status")

    def wait_leader(self):
        """Until all three say that the cluster is healthy."""
        deadline = time.monotonic() + PATIENCE_MS / 1000
        while time.monotonic() < deadline:
            with suppress(httpx2.TransportError):
                found = [self.get_status(each) for each in IDS]
                if all(each.is_success and each.json()["health"] == "healthy" for each in found):
                    return found[-1].json()["leader"]
            time.sleep(0.2)
        raise AssertionError("the cluster did not become healthy")


@pytest.fixture
def cluster(tmp_path):
    with held_ports(6) as ports, ExitStack() as stack:
        cluster = Cluster(tmp_path, ports, stack)
        for member in IDS:
            cluster.start(member)
        yield cluster


def wait_for_lines(tabs):
    """Until both charts have a value. For a picture, until their last lines have twelve points."""
    for tab, chart in itertools.product(tabs, ("#writes", "#latency")):
        expect(tab[f"{chart} strong"]).to_have_text(re.compile("[1-9]"))
        if SCREENSHOTS:
            expect(tab[f"{chart} .line"].last).to_have_attribute("d", re.compile(r"( \S+){12}"))


def role_of(tab, member):
    return tab["#members tbody tr"].nth(IDS.index(member)).locator(".role")


@pytest.mark.soak
def test_page_follows_a_failover_and_the_loss_of_its_node(tabs, cluster, tmp_path):
    old = cluster.wait_leader()
    (tmp_path / "writer.py").write_text(WRITER)
    cluster.python("writer.py", *cluster.addresses.values())
    own, other = (each for each in IDS if each != old)
    url = cluster.url(own)
    for tab in tabs:
        tab.page.goto(url)
        expect(tab["#health"]).to_have_text("Healthy")
        expect(tab["#tolerance"]).to_have_text("Tolerates 1 more failure.")
        expect(tab["#leader"]).to_have_text(old)
        expect(tab["#members tbody tr:has(.here:visible) .id"]).to_have_text(own)
    wait_for_lines(tabs)
    for tab in tabs:
        if SCREENSHOTS:  # A start on a busy machine leaves notices for a minute.
            expect(tab["#problems li"]).to_have_count(1, timeout=3 * PATIENCE_MS)
        expect(tab["#figures [data-tone=warning] dd"].first).to_have_text(re.compile(r"3\.\d+ MiB of 4 MiB 8\d%"))
        expect(tab["#problems li"].filter(has_text="nearly full")).to_contain_text("trio-raft quota SIZE")
        assert "secret" not in tab.page.content() + cluster.get_status(own).text
        tab.check(url)
        photograph(tab, "healthy")

    cluster.kill(old)
    for tab in tabs:
        expect(tab["#leader"]).to_have_text(re.compile(f"^({own}|{other})$"))
        new = tab["#leader"].text_content()
        expect(tab["#picture [data-tone=leader] .id"]).to_have_text(new)
        expect(role_of(tab, new)).to_have_text("leader")
        expect(role_of(tab, old)).to_have_text("unreachable")
        expect(tab["#health"]).to_have_text("Degraded")
        expect(tab["#tolerance"]).to_contain_text("Tolerates no failure")
        expect(tab["#problems li"].filter(has_text=f"{old}: unreachable")).to_contain_text("Remedy: Start the member")
        expect(tab["#events"]).to_contain_text(new)
        expect(tab["#writes"]).to_contain_text("new leader")
    wait_for_lines(tabs)
    for tab in tabs:
        tab.check(url)
        photograph(tab, "failover")

    cluster.kill(own)
    for tab in tabs:
        expect(tab["#health"]).to_have_text("This node is unreachable")
        expect(tab["#stale"]).to_contain_text(re.compile(r"stale: the last answer came [1-9]\d* s ago"))
        tab.check(url, failed_requests=True)
        photograph(tab, "unreachable")

    cluster.start(own)
    for tab in tabs:
        expect(tab["#health"]).to_have_text("Degraded")
        expect(tab["#stale"]).to_be_hidden()
        tab.check(url, failed_requests=True)


# ---------------------------------------------------------------------------------------------------- mocked answers


@pytest.fixture(scope="module")
def tab(chromium):
    return MockedTab(chromium.new_page())


def status(ids=IDS, *, leader=0, term=1, index=100, seconds=0.0, count=0, **fields):
    """A healthy cluster. ``leader`` is a position among the ids."""
    common = {"membership": "voter", "term": term, "commit_index": index, "lag": 0, "last_contact_age": 0.1}
    members = [
        {"id": each, "address": f"{each}:7101", "role": "leader" if at == leader else "follower", **common}
        for at, each in enumerate(ids)
    ]
    return {
        "cluster_id": "store",
        "node_id": ids[-1],
        "health": "healthy",
        "leader": None if leader is None else ids[leader],
        "tolerates": (len(ids) - 1) // 2,
        "members": members,
        "problems": [],
        "commit_index": index,
        "commit_seconds": seconds,
        "commits_timed": count,
        "events": [],
        **fields,
    }


def problem(member, text, remedy):
    return {"code": "unreachable", "member": member, "text": text, "remedy": remedy, "degrades": True}


def event(text, age=1.0, level="info"):
    return {"age": age, "kind": "Event", "level": level, "text": text}


def test_markup_stays_text(tab):
    markup = '<img src="x" class="injected"><b class="injected">&amp;'
    tab.load()
    problems, events = [problem(markup, markup, markup)], [event(markup)]
    tab.poll(status([markup], cluster_id=markup, problems=problems, events=events))
    places = "#cluster, #source, #leader, #picture title, th .id, .address, .title, .text, .remedy"
    assert [markup in text for text in tab[places].all_text_contents()] == [True] * 10
    assert tab[".injected"].count() == 0
    tab.check(tab.URL)


def test_a_pause_shows_in_the_headline_with_its_way_out(tab):
    paused = problem("", "all writes wait", "Run trio-raft resume") | {"code": "paused", "degrades": False}
    tab.load(NARROW)
    tab.poll(status(problems=[paused]))
    expect(tab["#health"]).to_have_text("Healthy, writes paused")
    expect(tab["#summary"]).to_have_attribute("data-tone", "warning")
    expect(tab[".remedy"]).to_have_text("Run trio-raft resume")
    tab.check(tab.URL)
    tab.poll(status())
    expect(tab["#health"]).to_have_text("Healthy")


@pytest.mark.parametrize("width", WIDTHS)
def test_figures_fit_and_stay_text(tab, width):
    def figure(name, value, limit=None, **fields):
        return {"name": name, "value": value, "limit": limit, "meaning": "<b>", "is_full": False, **fields}

    tab.load(width)
    tab.poll(status())
    expect(tab["#figures"]).to_be_hidden()
    figures = [figure("age_seconds", 7300), figure("size_bytes", 1020, 1024, is_full=True), figure("seats", 0, 0)]
    figures += [figure("<img src=x>" + "w" * 53, -1e300), figure("share", 0.25, 1)]
    tab.poll(status(figures=figures))
    shown = [" ".join(text.split()) for text in tab["#figures dl > div"].all_text_contents()]
    assert shown[:4] == ["size 1,020 B of 1 KiB full", "seats 0 of 0 100%", "share 0.25 of 1 25%", "age 2 h"]
    assert shown[4].startswith("<img src=x>")
    tab.check(tab.URL)
    photograph(tab, "figures")


@pytest.mark.parametrize("width", WIDTHS)
def test_parts_of_namespaces_fit_and_stay_text(tab, width):
    markup = '<img src="x" class="injected">'
    shares = [[markup, 900], ["", 50], *([f"{number:w>63}", 1] for number in range(18))]
    answer = status(figures=[{"name": "store_leases", "value": 968, "limit": 1000, "shares": shares}])
    answer["members"][0]["usage"] = [
        {"name": "watches", "used": 0, "limit": None, "namespaces": {}},
        {"name": "connections", "used": 11, "limit": 10, "namespaces": {markup: 10, "7": 1}},
    ]
    answer["members"][1]["usage"] = [{"name": "connections", "used": 2, "limit": 10, "namespaces": {"": 2}}]
    tab.load(width)
    tab.poll(answer)
    assert tab["#of-machine .shares small"].all_text_contents()[:2] == [f"{markup} 900", "(none) 50"]
    assert [" ".join(text.split()) for text in tab["#of-clients > div"].all_text_contents()] == [
        f"connections of n1 11 of 10 full {markup} 107 1",
        "connections of n2 2 of 10 20%",
    ]
    assert tab[".injected"].count() == 0
    tab.check(tab.URL)
    photograph(tab, "namespaces")
    tab.poll(status())
    expect(tab["#figures"]).to_be_hidden()


@pytest.mark.parametrize("width", [WIDE, NARROW])
def test_one_to_nine_members_with_long_ids_fit(tab, width):
    tab.load(width)
    for count in extent((1, 2, 4, 9), range(1, 10)):
        ids = [f"WAREHOUSE_{'coordination' * 4}_{number}" for number in range(count)]
        answer = status(
            ids, cluster_id="c" * 64, events=[event("e" * 500)], problems=[problem(ids[-1], "p" * 500, "r")]
        )
        if count > 3:
            answer["members"][1] |= {"role": "unreachable", "lag": 123_456_789, "last_contact_age": 200}
            answer["members"][2] |= {"membership": "learner"}
        tab.poll(answer)
        tab.check(tab.URL)
        assert tab["#members tbody .id"].all_text_contents() == ids
        assert len(set(tab["#picture .id"].all_text_contents())) == count
        measure = "parts => parts.map(each => each.getBoundingClientRect().toJSON())"
        frame, *boxes = tab["#picture, #picture .id, #picture circle"].evaluate_all(measure)
        for box in boxes:
            assert frame["left"] <= box["left"] < box["right"] <= frame["right"]
            assert frame["top"] <= box["top"] < box["bottom"] <= frame["bottom"]
        for a, b in itertools.combinations(boxes, 2):
            assert (
                max(a["left"] - b["right"], b["left"] - a["right"], a["top"] - b["bottom"], b["top"] - a["bottom"]) >= 0
            )
        photograph(tab, f"members-{count}")
    assert tab["#members .role"].all_text_contents()[:4] == ["leader", "unreachable", "learner", "follower"]


def test_node_without_members_or_leader(tab):
    """As a joiner sees the cluster before it is admitted."""
    tab.load(NARROW)
    outage = problem("", "it waits to be admitted", "Add it") | {"code": "no_quorum"}
    tab.poll(status(leader=None, health="unavailable", tolerates=0, members=[], problems=[outage]))
    expect(tab.page.get_by_role("status")).to_contain_text("Unavailable")
    expect(tab["#leader"]).to_have_text("none")
    expect(tab["#members .empty"]).to_be_visible()
    expect(tab["#problems .title"]).to_have_text("Cluster: no quorum")
    tab.check(tab.URL)
    photograph(tab, "joiner")


def test_slow_answer_is_followed_by_a_pause(tab):
    """Or the node would repeat its answer, and the lines would show an idle cluster."""
    tab.load()
    route = tab.request()
    tab.page.clock.run_for(1400)
    route.fulfill(json=status())
    expect(tab["#health"]).to_have_text("Healthy")
    tab.page.evaluate("() => { const ask = fetch; window.asked = 0; fetch = (...all) => (asked++, ask(...all)); }")
    tab.page.clock.run_for(round(1000 * STATUS_SECONDS))
    assert tab.page.evaluate("asked") == 0
    tab.page.clock.run_for(500)
    assert tab.page.evaluate("asked") == 1


def test_lines_have_gaps_and_no_false_spikes(tab):
    tab.load()

    def shown(after=1, **fields):
        tab.poll(status(**fields), after)
        return tab[".chart strong"].all_text_contents()

    assert shown(index=1000, seconds=5.0, count=1000) == ["–", "–"]
    assert shown(index=1200, seconds=5.5, count=1200) == ["200", "2.5"]
    # Another leader has its own counters, and so has one that was restarted.
    assert shown(leader=1, term=2, index=9000, seconds=900.0, count=2000) == ["–", "–"]
    assert shown(leader=1, term=2, index=9100, seconds=900.4, count=2100) == ["100", "4"]
    assert shown(leader=1, term=3, index=9101, seconds=0.1, count=1) == ["–", "–"]
    # An idle cluster writes nothing, and so has no latency.
    assert shown(leader=1, term=3, index=9101, seconds=0.1, count=1) == ["0", "–"]
    # The computer has slept.
    assert shown(15, leader=1, term=3, index=50_000, seconds=99.0, count=40_000) == ["–", "–"]
    assert shown(leader=1, term=3, index=50_050, seconds=None, count=None) == ["50", "–"]
    assert shown(leader=1, term=3, index=50_100, seconds=99.1, count=40_100) == ["50", "–"]
    assert shown(leader=None, health="unavailable", seconds=None, count=None) == ["–", "–"]
    assert (tab["#writes .line"].count(), tab["#latency .line"].count(), tab["#writes .change"].count()) == (4, 2, 2)
    expect(tab["#writes svg"]).to_have_accessible_name("Last 30 s: from 0 to 200/s.")
    expect(tab["#latency svg"]).to_have_accessible_name("Last 30 s: from 2.5 to 4 ms.")

    shown(600)
    assert tab[".chart .line"].count() == 0
    tab.check(tab.URL)


@pytest.mark.soak
def test_events_are_newest_first_and_bounded(tab):
    tab.load()
    tab.poll(status(events=[event(f"number {age}", age) for age in range(1000, 0, -1)]))
    assert tab["#events .text"].all_text_contents() == [f"number {age}" for age in range(1, 101)]
    assert tab["#events .age"].all_text_contents()[58:60] == ["59 s ago", "1 min ago"]


@pytest.mark.soak
def test_page_says_why_it_has_no_status_and_recovers(tab):
    tab.load(NARROW)
    said = tab.page.get_by_role("status")
    tab.request().fulfill(status=503)
    expect(said).to_contain_text("It gives no status (HTTP 503)")
    expect(tab["#stale"]).to_contain_text("It has not answered yet")
    tab.poll(status())
    expect(tab["#picture"]).to_have_accessible_name("n1: leader, n2: follower, n3: follower")
    for body in ("<h1>Log in</h1>", "null", '{"health": "healthy"}'):
        tab.request().fulfill(body=body)
        expect(said).to_contain_text("n3 answers with something that is not a status")
        tab.poll(status())
        expect(said).to_contain_text("Healthy")

    # While a request hangs, the page makes no other.
    tab.request()
    made = len(tab.requests)
    tab.page.clock.run_for(4900)
    assert len(tab.requests) == made
    tab.page.clock.run_for(100)
    expect(said).to_contain_text("n3 does not answer within 5 s")
    expect(tab["#stale"]).to_contain_text("the last answer came 6 s ago")
    tab.poll(status())
    expect(tab["#stale"]).to_be_hidden()
    tab.check(tab.URL, failed_requests=True)
