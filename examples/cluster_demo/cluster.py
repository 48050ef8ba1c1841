"""All nodes of the cluster: start, stop, leader, and the event feed.

House rule: the controller knows only what the nodes report. The leader is the running node that reports the role
``leader`` in the highest term. Its members are the members of the cluster.
"""

import sys
from collections import deque
from collections.abc import Callable
from pathlib import Path

import attrs
import trio

from .child import Child, Condition, DidNotStart, NoAnswer
from .ports import Ports

MAX_NODES = 9
"""Members of the cluster, at most."""

MAX_FEED_LINES = 1000
"""Older events are dropped."""

ROLES = ("voter", "joining", "learner")
"""What a member can be."""

START_SECONDS = 30.0
"""A node must listen within this time. Starting three interpreters takes seconds on a busy host."""


class TimedOut(Exception):
    """Something did not happen in time. The text says what, and describes every node."""


class NotPossibleNow(Exception):
    """An action that does not fit the state of the cluster, for example to resume a node that is not paused."""


@attrs.frozen
class FeedLine:
    """One event."""

    at: float
    """Seconds since the start."""
    text: str


class Feed:
    """The events so far, as sentences."""

    def __init__(self, *, show: Callable[[FeedLine], None]) -> None:
        self.lines: deque[FeedLine] = deque(maxlen=MAX_FEED_LINES)
        self.show = show
        """Called with every new event. The live view reads ``lines`` instead."""
        self._started = trio.current_time()

    def say(self, text: str) -> None:
        """Add an event."""
        line = FeedLine(self.elapsed(), text)
        self.lines.append(line)
        self.show(line)

    def elapsed(self) -> float:
        """Seconds since the start."""
        return trio.current_time() - self._started


class Cluster:
    """The nodes n1, n2, … as child processes.

    ``timeout_seconds`` bounds every wait except the start of a node. Every node gets ``node_options``. With ``tls`` the
    nodes use certificates, which are created in the directory. With ``pages`` each node serves a status page.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        feed: Feed,
        directory: Path,
        *,
        size: int,
        node_options: list[str],
        timeout_seconds: float,
        tls: bool = False,
        pages: bool = False,
    ) -> None:
        self.feed = feed
        self.timeout_seconds = timeout_seconds
        self.on_leader_stopped: Callable[[Child, str], None] = lambda _child, _how: None
        """Called when the leader is about to be stopped, with "killed", "paused", "stopped" or "removed"."""
        self.on_majority_back: Callable[[], None] = lambda: None
        """Called when a majority of the nodes runs again."""
        self.catching_up: dict[str, int] = {}
        """Nodes that came back, each with the index that it must apply to have caught up."""
        self._had_majority = False
        self._nursery = nursery
        self._directory = directory
        self._node_options = node_options
        self._has_pages = pages
        self.pages: dict[str, str] = {}
        """The ``host:port`` of each node's status page."""
        self._certificates = directory / "certificates" if tls else None
        self._changed = trio.lowlevel.ParkingLot()
        self._leaders_paused: list[Child] = []
        self._followers_paused: list[Child] = []
        self.led_since = 0.0
        """When the current leader first reported that it leads, on Trio's clock."""
        self._last_leadership: tuple[int, str] = (0, "")
        self._ports = Ports()
        names = [f"n{number}" for number in range(1, size + 1)]
        self.addresses = {name: self._ports.new_address() for name in names}
        """Of all nodes, also of those that were removed."""
        self.members = dict.fromkeys(names, "voter")
        """The members of the cluster and their roles: ``voter``, ``joining`` or ``learner``."""
        members = [f"{name}={address}" for name, address in self.addresses.items()]
        self.children = {name: self._make_child(name, members) for name in names}

    def _make_child(self, name: str, membership: list[str]) -> Child:
        tls = [f"--tls={self._certificates / name}"] if self._certificates else []
        options = [f"--directory={self.directory_of(name)}", *tls, *self._node_options]
        if self._has_pages:
            self.pages[name] = self._ports.new_address()
            options.append(f"--http={self.pages[name]}")
        return Child(
            name,
            [name, *membership, *options],
            log=self._directory / f"{name}.log",
            on_change=self._note_change,
            on_event=self.feed.say,
        )

    def page(self) -> str:
        """The URL of the status page of a running node; if possible a follower. Empty if there is none."""
        followers = [child for child in self.running() if child is not self.leader()] or self.running()
        return f"http://{self.pages[followers[-1].name]}/" if self.pages and followers else ""

    def directory_of(self, name: str) -> Path:
        """The data directory of a node."""
        return self._directory / name

    def new_node(self) -> Child:
        """Make one more node. When it is started, it asks to join the cluster. Raises NotPossibleNow."""
        if len(self.members) >= MAX_NODES:
            raise NotPossibleNow(f"the cluster has {MAX_NODES} nodes, and that is enough for one host")
        name = f"n{len(self.children) + 1}"
        known = [self.addresses[member] for member in self.members]
        self.addresses[name] = self._ports.new_address()
        self.children[name] = self._make_child(name, [f"--address={self.addresses[name]}", "--join", *known])
        return self.children[name]

    async def start(self, *nodes: Child) -> None:
        """Start these nodes, or every stopped one, and wait until each listens. Raises DidNotStart."""
        nodes = nodes or tuple(self.stopped())
        if self._certificates:
            await self._create_certificates(self._certificates, [node.name for node in nodes])
        problems: list[DidNotStart] = []
        async with trio.open_nursery() as nursery:
            for child in nodes:
                nursery.start_soon(self._start, child, problems)
        if problems:
            raise problems[0]

    async def _create_certificates(self, directory: Path, names: list[str]) -> None:
        """Create the certificates of those nodes that have none. Raises DidNotStart."""
        members = [f"{name}={self.addresses[name]}" for name in names if not (directory / name).exists()]
        if members:
            command = [sys.executable, "-P", "-m", "trio_raft", "certificates", str(directory), *members]
            done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
            if done.returncode:
                raise DidNotStart(f"there are no certificates: {done.stderr.decode().strip()}")

    async def wait_leader(self) -> Child:
        """Wait for a leader and return it."""
        while (leader := self.leader()) is None:
            await self._changed.park()
        return leader

    async def leader_in_time(self, purpose: str) -> Child:
        """Wait for a leader and return it. Raises TimedOut."""
        with trio.move_on_after(self.timeout_seconds):
            return await self.wait_leader()
        raise self.timed_out(f"{purpose}: no leader")

    async def wait_change(self) -> None:
        """Wait until any node sends a status or changes its condition."""
        await self._changed.park()

    def leader(self) -> Child | None:
        """The running node that reports the role ``leader`` in the highest term; None while it removes itself."""
        found = self._newest_leader()
        return found if found is not None and found.name in self.members else None

    def _newest_leader(self) -> Child | None:
        found: Child | None = None
        for child in self.children.values():
            if (
                child.condition is Condition.RUNNING
                and _leads(child)
                and (found is None or _term(child) > _term(found))
            ):
                found = child
        return found

    def running(self) -> list[Child]:
        """The members that run and are not paused."""
        return [self.children[name] for name in self.members if self.children[name].condition is Condition.RUNNING]

    def voters(self) -> list[Child]:
        """The members that count for a majority."""
        return [self.children[name] for name, role in self.members.items() if role == "voter"]

    def running_voters(self) -> list[Child]:
        """The voters that run and are not paused."""
        return [child for child in self.voters() if child.condition is Condition.RUNNING]

    def stopped(self) -> list[Child]:
        """The nodes whose process has ended."""
        return [child for child in self.children.values() if child.condition is Condition.STOPPED]

    def paused(self) -> list[Child]:
        """The nodes that were stopped with SIGSTOP."""
        return [child for child in self.children.values() if child.condition is Condition.PAUSED]

    def has_majority(self) -> bool:
        """Do enough voters run to elect a leader and to commit?"""
        return len(self.running_voters()) > len(self.voters()) // 2

    def count_running(self) -> str:
        """For example "2 of 3 run"."""
        return f"{len(self.running_voters())} of {len(self.voters())} run"

    async def choose(self, target: str, purpose: str) -> Child:
        """Find the node for ``leader``, ``follower`` or a node's name. Raises TimedOut, NotPossibleNow."""
        if target in self.children:
            return self.children[target]
        leader = await self.leader_in_time(purpose)
        if target == "leader":
            return leader
        followers = [child for child in self.running_voters() if child is not leader]
        if not followers:
            raise NotPossibleNow("no follower runs")
        return followers[0]

    async def kill(self, child: Child) -> None:
        """End a node with SIGKILL. Raises NotPossibleNow if it has no process."""
        self._note_stopping(child, "killed")
        await child.kill()
        self._say_without_majority()

    async def stop(self, child: Child) -> None:
        """Let a node close by itself. Raises NotPossibleNow if it has no process."""
        self._note_stopping(child, "stopped")
        await child.stop()
        self._say_without_majority()

    def _note_stopping(self, child: Child, how: str) -> None:
        if child.condition in (Condition.STOPPED, Condition.REMOVED):
            raise NotPossibleNow(f"{child.name} is {child.condition.value} already")
        if child is self.leader():
            self.on_leader_stopped(child, how)
        self._forget(child)
        self.feed.say(f"{child.name} {how} ({_described_role(child)})")

    async def pause(self, child: Child) -> None:
        """Stop a node with SIGSTOP. Raises NotPossibleNow if it is not running."""
        if child.condition is not Condition.RUNNING:
            raise NotPossibleNow(f"{child.name} is {child.condition.value}, not running")
        self.feed.say(f"{child.name} paused ({_described_role(child)})")
        if child is self.leader():
            self.on_leader_stopped(child, "paused")
            self._leaders_paused.append(child)
        else:
            self._followers_paused.append(child)
        await child.pause()
        self._say_without_majority()

    def choose_paused(self, target: str) -> Child:
        """Find the node to resume. ``leader`` is the node that was leader when it was paused. Raises NotPossibleNow."""
        if target in self.children:
            return self.children[target]
        candidates = self._leaders_paused if target == "leader" else self._followers_paused
        if not candidates:
            raise NotPossibleNow(f"no node that was {target} is paused")
        return candidates[-1]

    def resume(self, child: Child) -> None:
        """Continue a node with SIGCONT. Raises NotPossibleNow if it is not paused."""
        if child.condition is not Condition.PAUSED:
            raise NotPossibleNow(f"{child.name} is {child.condition.value}, not paused")
        self._forget(child)
        applied_before = child.status.entries_applied if child.status is not None else 0
        child.resume()
        self._nursery.start_soon(self._watch_catch_up, child, "resumed", applied_before)

    async def take_snapshot(self, purpose: str) -> None:
        """Let the leader take a snapshot; if it fails meanwhile, let the next leader do it. Raises TimedOut."""
        problem = "no leader"
        with trio.move_on_after(self.timeout_seconds):
            while True:
                try:
                    return await self.take_snapshot_on(await self.wait_leader())
                except NoAnswer as error:
                    problem = str(error)
                await self.wait_change()
        raise self.timed_out(f"{purpose}: no snapshot ({problem})")

    async def take_snapshot_on(self, child: Child) -> None:
        """Let this node take a snapshot, and report its index. Raises NoAnswer."""
        answer, _ = await child.ask({"do": "snapshot"}, timeout_seconds=self.timeout_seconds)
        if "error" in answer:
            raise NoAnswer(f"{child.name}: {answer['error']}")
        self.feed.say(f"the newest snapshot of {child.name} is {answer['index']}, {answer['bytes']:,} bytes")

    async def transfer(self, leader: Child, to: str | None = None) -> None:
        """Let the leader hand over, to the node ``to`` or to the one that it chooses. Raises NotPossibleNow."""
        began = trio.current_time()
        try:
            answer, _ = await leader.ask({"do": "transfer", "to": to}, timeout_seconds=self.timeout_seconds)
        except NoAnswer as error:
            raise NotPossibleNow(str(error)) from error
        if "error" in answer:
            raise NotPossibleNow(answer["error"])
        milliseconds = (trio.current_time() - began) * 1000
        self.feed.say(f"{leader.name} handed over to {answer['leader']} within {milliseconds:.0f} ms")

    def timed_out(self, what: str) -> TimedOut:
        """The error for a wait that took too long. It describes every node."""
        shown = [child for child in self.children.values() if child.condition is not Condition.REMOVED]
        nodes = "; ".join(_described(child) for child in shown)
        return TimedOut(f"{what} within {self.timeout_seconds:g} s. {nodes}")

    async def _start(self, child: Child, problems: list[DidNotStart]) -> None:
        is_restart = self._last_leadership[0] > 0
        with trio.move_on_after(START_SECONDS) as timeout:
            try:
                await self._nursery.start(child.run)
            except DidNotStart as problem:
                problems.append(problem)
            else:
                if is_restart:
                    how = "restarted" if child.name in self.members else "started"
                    self._nursery.start_soon(self._watch_catch_up, child, how, 0)
        if timeout.cancelled_caught:
            problems.append(
                DidNotStart(f"{child.name} did not listen within {START_SECONDS:g} s: {child.last_log_line()}")
            )

    def _forget(self, child: Child) -> None:
        for paused in (self._leaders_paused, self._followers_paused):
            if child in paused:
                paused.remove(child)

    def _say_without_majority(self) -> None:
        if not self.has_majority():
            self.feed.say(f"{self.count_running()}: no majority, so no write is acknowledged until one runs again")

    def _note_change(self) -> None:
        newest = self._newest_leader()
        if newest is not None and newest.status is not None:
            self.note_members(newest.status.members)
        had_majority, self._had_majority = self._had_majority, self.has_majority()
        if self._had_majority and not had_majority:
            self.on_majority_back()
        self._note_leader()
        self._changed.unpark_all()

    def note_members(self, members: dict[str, str]) -> None:
        """The leader has reported these members and their roles."""
        if members != self.members:
            self.members = members
            by_role = {role: [name for name in members if members[name] == role] for role in ROLES}
            shown = "; ".join(f"{role} {', '.join(names)}" for role, names in by_role.items() if names)
            self.feed.say(f"members: {shown}")

    def _note_leader(self) -> None:
        leader = self.leader()
        if leader is not None and leader.status is not None:
            leadership = (leader.status.term, leader.name)
            if leadership > self._last_leadership:
                self._last_leadership = leadership
                self.led_since = trio.current_time()
                self.feed.say(f"{leader.name} is leader of term {leader.status.term}")

    async def _watch_catch_up(self, child: Child, how: str, applied_before: int) -> None:
        """Report how long a node that came back takes to apply all entries that are committed now."""
        began = trio.current_time()
        with trio.move_on_after(self.timeout_seconds):
            try:
                leader = await self.wait_leader()
                reached, _ = await leader.ask({"do": "barrier"}, timeout_seconds=self.timeout_seconds)
                self.catching_up[child.name] = reached.get("applied", 0)
                wait_applied = {"do": "wait_applied", "index": reached.get("applied", 0)}
                caught_up, _ = await child.ask(wait_applied, timeout_seconds=self.timeout_seconds)
            except NoAnswer:
                return  # one of the two was stopped
            finally:
                self.catching_up.pop(child.name, None)
            if "applied" in reached and "applied" in caught_up:
                milliseconds = (trio.current_time() - began) * 1000
                entries = caught_up["entries_applied"] - applied_before
                self.feed.say(
                    f"{child.name} {how} → caught up after {milliseconds:.0f} ms, {entries:,} entries applied"
                )


def _term(child: Child) -> int:
    return child.status.term if child.status is not None else 0


def _leads(child: Child) -> bool:
    return child.status is not None and child.status.role == "leader"


def _described_role(child: Child) -> str:
    if child.status is None:
        return child.condition.value
    return f"{child.status.role} of term {child.status.term}"


def _described(child: Child) -> str:
    if child.ended_by_itself:
        return f"{child.name} ended by itself: {child.last_log_line()}"
    if child.condition is not Condition.RUNNING or child.status is None:
        return f"{child.name} is {child.condition.value}"
    status = child.status
    leader = f"leader {status.leader}" if status.leader else f"no leader: {status.why_no_leader or 'unknown'}"
    return f"{child.name} is {status.role} of term {status.term}, {leader}"
