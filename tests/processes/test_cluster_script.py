"""The example cluster with scripts, with the live view, and interrupted: real processes, sockets and disks."""

import fcntl
import importlib
import os
import pty
import signal
import struct
import sys
import termios
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from tests.processes.programs import (
    CLUSTER,
    LOSING_CLUSTER,
    STEADY_SECONDS,
    TIMEOUT_SECONDS,
    environment,
    processes_naming,
    run_program,
    start_program,
    wait_until_no_process_names,
)
from tests.support.extent import extent

pytestmark = pytest.mark.usefixtures("warm_starts")

QUICK, STEADY = "--heartbeat-timeout=0.4", f"--heartbeat-timeout={STEADY_SECONDS}"

LAST_DRAWN = 3000
"""The last characters of a terminal's output that are shown in a failure."""


# ------------------------------------------------------------------------------------------- scripts


@pytest.mark.soak
async def test_writes_on_any_node() -> None:
    """Writes go to random nodes while leaders are killed and paused: each is applied once, and none is unknown (C3)."""
    # A node refuses a write when an election takes longer than two election timeouts.
    script = "write 200; kill leader; write 200; restart; pause leader; write 100; resume leader; verify"
    ended = await run_program(CLUSTER, STEADY, "--json", "--clients=any", "--script", script)
    found = ended.last_json
    assert ended.status == 0, ended
    assert (found["acknowledged"], found["unknown"], found["refused"]) == (500, 0, 0)
    assert (found["lost"], found["phantom"], found["applied_twice"], found["identical"]) == (0, 0, 0, True)


async def test_script_kill_and_pause() -> None:
    """Two leaders are killed, the second right after the restart of the first, and a third is paused and resumed: no
    acknowledged write is lost, and all replicas are identical.
    """
    script = "write 80; kill leader; write 80; restart; kill leader; restart; "
    script += "pause leader; write 40; resume leader; write 40; verify"
    ended = await run_program(CLUSTER, QUICK, "--json", "--script", script)
    found = ended.last_json
    assert ended.status == 0, ended
    assert (found["acknowledged"], found["lost"], found["phantom"], found["identical"]) == (240, 0, 0, True)
    assert found["compared"] == ["n1", "n2", "n3"]
    assert found["crashed"] == []
    assert len(found["failover_ms"]) == 3
    assert min(found["failover_ms"]) > 0
    assert found["writes_per_second"] > 0
    assert found["p99_ms"] >= found["p50_ms"] > 0
    assert any(
        "killed → " in event["text"] and "0 acknowledged writes lost" in event["text"] for event in found["events"]
    )


@pytest.mark.soak
async def test_script_transfer() -> None:
    """A leader that hands over loses no write, and every write has an outcome (T1).  Also tests ``--thread``."""
    options = ("--thread", *extent(["--clients=any"], []))  # The soak has its own test of these clients.
    script = "write 100; transfer; write 100; transfer follower; write 100; verify"
    ended = await run_program(CLUSTER, STEADY, *options, "--json", "--script", script)
    found = ended.last_json
    assert ended.status == 0, ended
    assert (found["acknowledged"], found["unknown"], found["lost"], found["identical"]) == (300, 0, 0, True)
    assert sum("writes its log in a thread" in event["text"] for event in found["events"]) == 3
    assert sum(" handed over to n" in event["text"] for event in found["events"]) == 2
    assert found["failover_ms"] == []


@pytest.mark.soak
async def test_script_five_nodes_lose_two() -> None:
    """Five nodes continue without two of them. A node that is paused at the end is named and not compared."""
    script = "write 30; kill follower; kill leader; write 30; verify; restart; pause n2; write 30"
    ended = await run_program(CLUSTER, QUICK, "--json", "--nodes=5", "--script", script)
    found = ended.last_json
    assert ended.status == 0, ended
    assert (found["acknowledged"], found["lost"], found["phantom"], found["identical"]) == (90, 0, 0, True)
    assert found["compared"] == ["n1", "n3", "n4", "n5"]
    assert found["not_compared"] == ["n2"]


@pytest.mark.soak
async def test_script_failover_counts_from_a_majority() -> None:
    """The time without a majority does not count as failover time."""
    script = "write 5; kill follower; kill leader; sleep 1; restart; write 5"
    ended = await run_program(CLUSTER, QUICK, "--json", "--script", script)
    found = ended.last_json
    assert ended.status == 0, ended
    at = {event["text"]: event["at_s"] for event in found["events"]}
    assert "1 of 3 run: no majority, so no write is acknowledged until one runs again" in at
    told = next(text for text in at if "killed → " in text)
    assert " ms with a majority, 0 acknowledged writes lost" in told
    assert found["failover_ms"][0] <= (at[told] - at["▸ restart"]) * 1000


@pytest.mark.soak
async def test_script_without_majority() -> None:
    """A script that cannot continue ends after --patience. The error names the problem and describes every node."""
    script = "write 5; kill follower; kill follower; write 5"
    ended = await run_program(LOSING_CLUSTER, QUICK, "--json", "--patience=3", "--script", script)
    found = ended.last_json
    assert ended.status == 3, ended
    assert found["acknowledged"] == 5
    assert found["lost"] is None
    assert found["error"].startswith("write 5: no write was acknowledged within 3 s")
    assert found["error"].count(" is stopped") == 2


@pytest.mark.soak
async def test_script_members_change() -> None:
    """Members are added, removed, replaced and wiped, the leader too: no acknowledged write is lost, and a node that
    ends because it was removed is no crash.
    """
    script = "write 40; add; remove leader; write 40; wipe n4; replace leader; write 40; restart; verify"
    ended = await run_program(CLUSTER, QUICK, "--json", "--script", script)
    found = ended.last_json
    assert ended.status == 0, ended
    assert (found["acknowledged"], found["lost"], found["phantom"], found["identical"]) == (120, 0, 0, True)
    assert len(found["members"]) == 3
    assert "n5" in found["members"]
    assert set(found["members"].values()) == {"voter"}
    assert (found["compared"], found["not_compared"]) == (sorted(found["members"]), [])
    assert found["crashed"] == []
    assert sum("has ended, because it was removed" in event["text"] for event in found["events"]) == 2


@pytest.mark.soak
async def test_script_with_certificates(tmp_path: Path) -> None:
    """Over TLS, a killed leader costs no acknowledged write, and a new member gets a certificate, too (A1)."""
    script = "write 40; kill leader; write 40; restart; replace n1; write 40; verify"
    ended = await run_program(CLUSTER, QUICK, "--tls", f"--directory={tmp_path}", "--json", "--script", script)
    found = ended.last_json
    assert ended.status == 0, ended
    assert (found["acknowledged"], found["lost"], found["phantom"], found["identical"]) == (120, 0, 0, True)
    assert found["compared"] == ["n2", "n3", "n4"]
    created = sorted(path.parent.name for path in tmp_path.glob("certificates/*/certificate.pem"))
    assert created == ["n1", "n2", "n3", "n4"]


@pytest.mark.soak
async def test_script_rolling_restart_under_load() -> None:
    """All nodes are stopped and started in turn, the leader last, while a steady load goes on."""
    ended = await run_program(CLUSTER, STEADY, "--json", "--rate=50", "--script", "sleep 1; rolling-restart; verify")
    found = ended.last_json
    assert ended.status == 0, ended
    assert (found["lost"], found["phantom"], found["identical"], found["crashed"]) == (0, 0, True, [])
    assert found["longest_pause_ms"] > 0
    stopped = [event["text"] for event in found["events"] if " stopped (" in event["text"]]
    assert sorted(text[:2] for text in stopped) == ["n1", "n2", "n3"]
    assert "(leader of term" in stopped[-1]


@pytest.mark.parametrize(
    ("script", "problem"),
    [
        ("write 5; slay leader", "verb 2, 'slay leader': 'slay' is not a verb"),
        ("write", "verb 1, 'write': write N: N is missing"),
        ("kill", "kill leader|follower|NAME: leader|follower|NAME is missing"),
        ("sleep 1 2", "sleep takes one argument, S"),
        ("write many", "'many' is not a number of writes"),
        ("restart n1", "restart takes no arguments"),
        ("snapshot leader", "snapshot takes no arguments"),
        ("sleep -1", "'-1' is not a number of seconds"),
        ("write 5;; verify", "verb 2, '': there is nothing between two semicolons"),
        ("kill n4", "'n4' is not one of leader, follower, n1, n2, n3"),
        ("transfer leader", "'leader' is not one of follower, n1, n2, n3"),
        (
            "add; kill n4; replace n4; wipe n6",
            "verb 4, 'wipe n6': 'n6' is not one of leader, follower, n1, n2, n3, n4, n5",
        ),
        (" ", "the script is empty"),
    ],
)
def test_script_wrong_words(demo: Any, script: str, problem: str) -> None:
    """A wrong word in a script is named, with the step and its position."""
    parse, script_error = demo("script").parse, demo("script").ScriptError
    with pytest.raises(script_error) as caught:
        parse(script, names=["n1", "n2", "n3"])
    assert problem in str(caught.value)


async def test_script_wrong_word_starts_nothing() -> None:
    """A wrong word ends the program with status 2 before a node is started."""
    ended = await run_program(CLUSTER, "--script", "verify; kill everyone")
    assert ended.status == 2
    assert ended.output == ""
    assert "verb 2, 'kill everyone': 'everyone' is not one of leader" in ended.errors


async def test_script_and_seconds() -> None:
    """A script ends with its last step, so --seconds is refused with it."""
    ended = await run_program(CLUSTER, "--script", "verify", "--seconds", "5")
    assert ended.status == 2
    assert "argument --seconds: not with --script" in ended.errors


@pytest.mark.parametrize(
    ("step", "problem"),
    [
        ("resume n1", "n1 is running, not paused"),
        ("wipe n1", "no running node would have the data then, and a majority must"),
        ("remove n1", "n1 is the only voter, and a cluster needs one"),
    ],
)
async def test_script_wrong_moment(step: str, problem: str) -> None:
    """A step that is not possible when its turn comes is named, and the status is 2."""
    ended = await run_program(CLUSTER, QUICK, "--nodes=1", "--script", f"sleep 0; {step}")
    assert ended.status == 2
    assert f"verb 2, {step!r}: {problem}" in ended.errors


# ------------------------------------------------------------------------------------------- the verdict


def test_verdict_finds_every_fault(demo: Any) -> None:
    """The comparison finds a lost write, and a write that was refused, never made, or applied twice."""
    writes, verdict = demo("writes"), demo("verdict")
    ledger, outcome = writes.Ledger(), writes.Outcome
    for found in (outcome.ACKNOWLEDGED, outcome.ACKNOWLEDGED, outcome.REFUSED, outcome.UNKNOWN):
        ledger.close(ledger.begin(), found)
    keys = [ledger.key(number) for number in range(1, 5)]

    def dump(*held: tuple[str, tuple[int, ...]]) -> Any:
        return verdict.Dump(9, {key: (ledger.value(key), indices) for key, indices in held})

    def compare(*dumps: Any) -> Any:
        found = verdict.compare(ledger, dict(zip(("n1", "n2"), dumps, strict=False)), not_compared=[])
        return found.lost, found.phantom, found.applied_twice, found.identical, found.good

    good = dump((keys[0], (2,)), (keys[1], (3,)))
    assert compare(good, good) == (0, 0, 0, True, True)
    assert compare(good, dump((keys[0], (2,)))) == (1, 0, 0, False, False)
    assert compare(dump(), dump()) == (2, 0, 0, True, False)
    assert compare(good, dump((keys[0], (2,)), (keys[1], (4,)))) == (0, 0, 0, False, False)
    with_unknown = dump((keys[0], (2,)), (keys[1], (3,)), (keys[3], (4,)))
    assert compare(with_unknown, with_unknown) == (0, 0, 0, True, True)
    for extra in ((keys[2], (4,)), ("k00000077", (4,)), ("stranger", (4,))):
        wrong = dump((keys[0], (2,)), (keys[1], (3,)), extra)
        assert compare(wrong, wrong) == (0, 1, 0, True, False)
    twice = dump((keys[0], (2,)), (keys[1], (3,)), (keys[3], (4, 5)))
    assert compare(twice, twice) == (0, 0, 1, True, False)
    other_value = verdict.Dump(9, {**good.entries, keys[3]: ("of another run", (4,))})
    assert compare(other_value, other_value) == (0, 1, 0, True, False)


# ------------------------------------------------------------------------------------------- words


@pytest.mark.parametrize(
    ("leader", "details", "words"),
    [
        ("n2", {}, "n1 killed → n2 leader of term 3 after 250 ms"),
        ("n1", {}, "n1 killed → n1 leader again, of term 3 after 250 ms"),
        ("n1", {"leader_stayed": True}, "n1 killed → it stays leader of term 3 after 250 ms"),
        ("n2", {"lacked_majority": True}, "n1 killed → n2 leader of term 3 after 250 ms with a majority"),
    ],
)
def test_failover_in_words(demo: Any, leader: str, details: dict[str, bool], words: str) -> None:
    """The sentence about a failover names the new leader, even if it is the old one."""
    failover = demo("writes").Failover("n1", "killed", 0.0, 9, term=3, leader_milliseconds=250.0, **details)
    assert importlib.import_module("cluster").describe_failover(failover, leader) == words


def test_summary_fits_the_terminal(demo: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a terminal no figure of the summary is broken in two. Otherwise the summary is one line."""
    demo("writes")
    fit = importlib.import_module("cluster").fit_to_terminal
    items = [f"figure_{number} {10**number}" for number in range(9)]
    assert fit(items) == ", ".join(items)
    monkeypatch.setenv("COLUMNS", "30")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    lines = fit(items).split("\n")
    assert max(map(len, lines)) <= 30
    assert " ".join(lines) == ", ".join(items)


# ------------------------------------------------------------------------------------------- one child


async def test_question_to_a_child_that_ends(demo: Any, tmp_path: Path) -> None:
    """If a child ends while a request to it waits to be sent, the request fails with NoAnswer."""
    module, processes = demo("child"), demo("processes")
    child = module.Child("n1", [], log=tmp_path / "n1.log", on_change=lambda: None, on_event=lambda _text: None)
    read_end, write_end = os.pipe()
    stream = trio.lowlevel.FdStream(write_end)
    child.condition, child._channel = module.Condition.RUNNING, processes.Channel(stream)

    async def ask() -> None:
        with pytest.raises(module.NoAnswer, match="n1 ended"):
            await child.ask({"do": "barrier"}, timeout_seconds=TIMEOUT_SECONDS)

    try:
        async with trio.open_nursery() as nursery:
            async with child._channel._sending:
                nursery.start_soon(ask)
                await trio.testing.wait_all_tasks_blocked()
                await stream.aclose()
    finally:
        os.close(read_end)


# ------------------------------------------------------------------------------------------- ways to end


@pytest.mark.soak
async def test_interrupt_with_a_paused_node(tmp_path: Path) -> None:
    """Ctrl-C during writes ends the program and all its children, even a paused one."""
    script = "pause n2; write 1000000"
    async with start_program(CLUSTER, QUICK, f"--directory={tmp_path / 'data'}", "--script", script) as program:
        await program.wait_for_output("write 1000000")
        assert await program.end_with(signal.SIGINT) == 130
    await wait_until_no_process_names(tmp_path)


@pytest.mark.soak
@pytest.mark.usefixtures("cold_starts")
async def test_killed_controller_leaves_no_child(tmp_path: Path) -> None:
    """When the controller is killed, all its children end by themselves, even a paused one."""
    script = "pause n2; sleep 600"
    options = ("--nodes=2", f"--directory={tmp_path / 'data'}")
    async with start_program(CLUSTER, QUICK, *options, "--script", script) as program:
        await program.wait_for_output("sleep 600")
        assert len(processes_naming(tmp_path)) == 3
        await program.end_with(signal.SIGKILL)
    await wait_until_no_process_names(tmp_path)


@pytest.mark.soak
async def test_steady_load_in_plain_lines(tmp_path: Path) -> None:
    """Without a terminal the program prints lines, ends in time, verifies, and removes its directory."""
    ended = await run_program(CLUSTER, QUICK, "--seconds=1", "--rate=50", temporary=tmp_path)
    assert ended.status == 0, ended
    assert "is leader of term" in ended.output
    assert "n1, n2, n3 compared: 0 lost, 0 phantom, identical" in ended.output
    assert list(tmp_path.iterdir()) == []


# ------------------------------------------------------------------------------------------- the tour


@pytest.mark.soak
async def test_tour_without_a_terminal(tmp_path: Path) -> None:
    """Without a terminal and options the program kills and restarts the leader, gives a verdict and ends."""
    program = tmp_path / "short_tour.py"
    program.write_text(
        f"import sys; sys.path.insert(0, {str(CLUSTER.parent)!r})\n"
        "import cluster, cluster_demo.tour\n"
        "cluster_demo.tour.PART_SECONDS = 0.2\n"
        "cluster.main()\n"
    )
    ended = await run_program(program, QUICK, "--rate=50")
    assert ended.status == 0, ended
    happened = ["next, the leader n", " killed → n", "starts again", "compared: 0 lost", "verdict: all "]
    places = [ended.output.find(words) for words in happened]
    assert -1 not in places, ended.output
    assert places == sorted(places)


@pytest.mark.soak
async def test_tour_without_a_leader() -> None:
    """A tour that cannot continue says why, and its status is not 0."""
    ended = await run_program(CLUSTER, "--patience=0.001")
    assert ended.status == 3, ended
    assert "cluster.py: tour: no leader within 0.001 s" in ended.errors
    assert "Traceback" not in ended.errors


# ------------------------------------------------------------------------------------------- the live view


class Terminal:
    """The other side of a program's terminal."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.shown = ""

    async def read_until(self, *wanted: str) -> None:
        """Wait until all these texts have been drawn since the last call."""
        self.shown = ""
        with trio.move_on_after(TIMEOUT_SECONDS):
            while not all(words in self.shown for words in wanted):
                await trio.lowlevel.wait_readable(self._descriptor)
                self.shown += os.read(self._descriptor, 1 << 16).decode(errors="replace")
            return
        pytest.fail(f"{wanted} not drawn; the last was: {self.shown[-LAST_DRAWN:]}")

    def press(self, key: str) -> None:
        """Press a key."""
        os.write(self._descriptor, key.encode())

    def settings(self) -> list[Any]:
        """The attributes of the terminal."""
        return termios.tcgetattr(self._descriptor)


@asynccontextmanager
async def run_in_terminal(*arguments: str) -> AsyncIterator[tuple[Terminal, trio.Process]]:
    """The cluster program on a terminal of 80 columns and 24 lines."""
    ours, theirs = pty.openpty()
    try:
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
        process = await trio.lowlevel.open_process(
            [sys.executable, str(CLUSTER), *arguments],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env={**environment(), "TERM": "xterm", "COLUMNS": "80", "LINES": "24"},
            start_new_session=True,
        )
        try:
            yield Terminal(ours), process
        finally:
            with trio.CancelScope(shield=True):
                process.kill()
                await process.wait()
    finally:
        os.close(ours)
        os.close(theirs)


@pytest.mark.soak
async def test_live_view_keys() -> None:
    """The live view handles its keys, describes the failover, and restores the terminal at the end."""
    pytest.importorskip("rich", reason="the live view needs rich")
    async with run_in_terminal(STEADY, "--rate=10") as (terminal, process):
        before = terminal.settings()
        await terminal.read_until("is leader of term", "quit", "writes/s")
        assert terminal.settings() != before
        terminal.press("r")
        await terminal.read_until("no node is stopped")
        terminal.press("c")
        await terminal.read_until("no node is paused")
        terminal.press("\x1b[A")
        await terminal.read_until("does nothing here")
        terminal.press("s")
        await terminal.read_until("the newest snapshot of n")
        terminal.press("t")
        await terminal.read_until(" handed over to n")
        terminal.press("k")
        await terminal.read_until("killed → ", "0 acknowledged writes lost")
        terminal.press("f")
        await terminal.read_until("1 of 3 run: no majority; press r")
        terminal.press("r")
        await terminal.read_until("restarted → caught up")
        terminal.press("a")
        terminal.press("x")
        await terminal.read_until("remove follower: wait until the last change is complete", "add: done")
        terminal.press("q")
        await terminal.read_until("n1, n2, n3, n4 compared: 0 lost, 0 phantom, identical", "acknowledged")
        with trio.fail_after(TIMEOUT_SECONDS):
            assert await process.wait() == 0
        assert terminal.settings() == before
