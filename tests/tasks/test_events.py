"""The event hub: bounded, never waiting, in order, one log line each."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio
from trio.testing import MockClock

import trio_raft
from tests.tasks.parts import N1, N2, N3, about, settle
from trio_raft._runtime.environment import TrioClock
from trio_raft._runtime.event_hub import (
    KEPT_FINDINGS,
    OBSERVED_HOSTS,
    PROBLEMS_A_MINUTE,
    REMEMBERED_REFUSALS,
    EventHub,
)
from trio_raft._types.entry import Term
from trio_raft._types.messages import ServerId
from trio_raft.events import (
    BadInput,
    ContactLost,
    DiskHasRoom,
    Event,
    LeaderChanged,
    LoopBlocked,
    PeerRefused,
    ProblemsOmitted,
    RoleChanged,
    SnapshotIgnored,
    TLSUsed,
    TornTailCut,
)


class SlowHandler(logging.Handler):
    """A log handler that takes ``takes`` seconds on a stopwatch of its own."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.takes = 0.0
        self.lines: list[tuple[str, int, str]] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.now += self.takes
        self.lines.append((record.name, record.levelno, record.getMessage()))


@pytest.fixture
def handler() -> Iterator[SlowHandler]:
    handler, logger = SlowHandler(), logging.getLogger("trio_raft")
    before = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG)
    yield handler
    logger.removeHandler(handler)
    logger.setLevel(before)


def make_hub(handler: SlowHandler | None = None) -> EventHub:
    return EventHub(N1, stopwatch=lambda: handler.now if handler else 0.0, blocked_threshold=0.05)


def changes(count: int) -> list[Event]:
    return [LeaderChanged(N2, Term(term)) for term in range(count)]


def test_publish_reaches_every_reader_in_order() -> None:
    """Every reader gets every event, in the order in which they were published."""
    hub = make_hub()
    with hub.subscribe(10) as first, hub.subscribe(10) as second:
        for event in changes(3):
            hub.publish(event)
        assert [first.receive_nowait() for _ in range(3)] == changes(3)
        assert [second.receive_nowait() for _ in range(3)] == changes(3)
        with pytest.raises(trio.WouldBlock):
            first.receive_nowait()


def test_publish_drops_the_oldest_and_counts() -> None:
    """A slow reader loses the oldest events and sees how many; other readers lose nothing."""
    hub = make_hub()
    with hub.subscribe(3) as slow, hub.subscribe(100) as quick:
        for event in changes(10):
            hub.publish(event)
        assert [slow.receive_nowait() for _ in range(3)] == changes(10)[7:]
        assert (slow.dropped, quick.dropped) == (7, 0)


def test_subscribe_sees_what_comes_after() -> None:
    """A reader gets the events that are published inside its block."""
    hub = make_hub()
    hub.publish(DiskHasRoom())
    with hub.subscribe(10) as events:
        hub.publish(changes(1)[0])
    hub.publish(DiskHasRoom())
    assert events.receive_nowait() == changes(1)[0]
    with pytest.raises(trio.EndOfChannel):
        events.receive_nowait()


def test_findings_come_first_to_the_first_reader() -> None:
    """The first reader gets the events of recovery, and no others from before; later readers do not get them."""
    hub, found = make_hub(), TornTailCut("/data/log", 512)
    hub.publish_finding(found)
    hub.publish(DiskHasRoom())
    with hub.subscribe(10) as first, hub.subscribe(10) as second:
        hub.publish(changes(1)[0])
        assert [first.receive_nowait() for _ in range(2)] == [found, changes(1)[0]]
        assert second.receive_nowait() == changes(1)[0]
        for reader in (first, second):
            with pytest.raises(trio.WouldBlock):
                reader.receive_nowait()


def test_findings_are_bounded() -> None:
    """Only the first events of recovery are kept, however many there are."""
    hub = make_hub()
    found: list[Event] = [TornTailCut("/data/log", 512)]
    found += (SnapshotIgnored(f"{n}.partial", "unfinished") for n in range(20))
    for each in found:
        hub.publish_finding(each)
    with hub.subscribe(100) as events:
        assert [events.receive_nowait() for _ in range(KEPT_FINDINGS)] == found[:KEPT_FINDINGS]
        with pytest.raises(trio.WouldBlock):
            events.receive_nowait()


def test_small_buffer_counts_the_findings_that_it_loses() -> None:
    """Events of recovery that exceed the buffer of the reader are dropped and counted."""
    hub = make_hub()
    for number in range(5):
        hub.publish_finding(TornTailCut("/data/log", number))
    with hub.subscribe(3) as events:
        assert (events.receive_nowait(), events.dropped) == (TornTailCut("/data/log", 2), 2)


@pytest.mark.real_clock
async def test_receive_waits_and_ends(nursery: trio.Nursery) -> None:
    """Iterating waits for events, and ends after the last one once the node is closed."""
    hub, seen = make_hub(), list[Event]()
    with hub.subscribe(10) as events:

        async def read() -> None:
            async for event in events:
                seen.append(event)
            seen.append(DiskHasRoom())

        nursery.start_soon(read)
        await settle()
        hub.publish(changes(1)[0])
        await settle()
        assert seen == changes(1)
        for event in changes(2):
            hub.publish(event)
        hub.close()
        await settle()
        assert seen == [*changes(1), *changes(2), DiskHasRoom()]
        with pytest.raises(trio.EndOfChannel):
            await events.receive()


async def test_receive_cancelled(autojump_clock: MockClock) -> None:
    """A cancelled receive loses no event."""
    hub = make_hub()
    with hub.subscribe(10) as events:
        with trio.move_on_after(1):
            await events.receive()
        hub.publish(changes(1)[0])
        with trio.CancelScope() as scope:
            scope.cancel()
            await events.receive()
        assert scope.cancelled_caught
        assert await events.receive() == changes(1)[0]


def test_subscribe_after_the_end() -> None:
    """A reader that subscribes to a closed node sees the end at once."""
    hub = make_hub()
    hub.close()
    with hub.subscribe(10) as events, pytest.raises(trio.EndOfChannel):
        events.receive_nowait()


def test_publish_writes_one_log_line(handler: SlowHandler) -> None:
    """Each event is one log line, with its own logger and level, and names the node."""
    hub = make_hub(handler)
    hub.publish(RoleChanged("leader", Term(3), "elected by n1, n2"))
    hub.publish(ContactLost(N2, "connection refused"))
    assert handler.lines == [
        ("trio_raft.election", logging.INFO, "n1: is now leader in term 3: elected by n1, n2"),
        ("trio_raft.replication", logging.WARNING, "n1: heartbeats to n2 fail: connection refused"),
    ]


def test_publish_reports_a_slow_log_handler(handler: SlowHandler) -> None:
    """A log handler that blocks the event loop is reported by an event, after the one that it delayed (K1)."""
    hub = make_hub(handler)
    with hub.subscribe(10) as events:
        handler.takes = 0.04
        hub.publish(DiskHasRoom())
        handler.takes = 0.3
        hub.publish(changes(1)[0])
        seen = [events.receive_nowait() for _ in range(3)]
        assert seen == [
            DiskHasRoom(),
            changes(1)[0],
            LoopBlocked("a log handler of trio_raft.election", about(0.3)),
        ]
        with pytest.raises(trio.WouldBlock):
            events.receive_nowait()
    # Logging the report would go through the very handler that is slow.
    assert len(handler.lines) == 2


def test_publish_refusal_once_per_reason() -> None:
    """A refused peer is reported once, not at each attempt, and again when the reason changes."""
    hub = make_hub()
    refused, other = PeerRefused(N2, "cluster", "belongs to another"), PeerRefused(N2, "version", "too new")
    with hub.subscribe(100) as events:
        for refusal in (refused, refused, other, other, PeerRefused(N3, "cluster", "too"), other):
            hub.publish_refusal(refusal)
        seen = [events.receive_nowait() for _ in range(3)]
        assert seen == [refused, other, PeerRefused(N3, "cluster", "too")]
        with pytest.raises(trio.WouldBlock):
            events.receive_nowait()


def test_publish_refusal_that_lasts() -> None:
    """A peer that is refused for long is reported once an hour, so that the newest log says why it is missing."""
    times = iter(range(0, 10_000, 100))
    hub = EventHub(N1, stopwatch=lambda: next(times), blocked_threshold=1000.0)
    with hub.subscribe(100) as events:
        while next(times) < 9_000:
            hub.publish_refusal(PeerRefused(N2, "tls", "its certificate has expired"))
        for _ in range(3):
            events.receive_nowait()
        with pytest.raises(trio.WouldBlock):
            events.receive_nowait()


def test_publish_refusal_remembers_a_bounded_number() -> None:
    """The number of remembered refusals is bounded, although strangers may invent any number of names (W1)."""
    hub = make_hub()
    for number in range(10 * REMEMBERED_REFUSALS):
        hub.publish_refusal(PeerRefused(f"stranger {number}", "cluster", "no"))
    assert len(hub._refusals) <= REMEMBERED_REFUSALS


@contextmanager
def reading(hub: EventHub, capacity: int) -> Iterator[None]:
    with hub.subscribe(capacity):
        yield


def test_subscribe_forgets_its_reader() -> None:
    """The hub forgets a reader when its block ends, also by an exception."""
    hub = make_hub()
    with pytest.raises(ZeroDivisionError), reading(hub, 5):
        raise ZeroDivisionError
    assert hub._receivers == []


def test_every_event_has_a_logger_and_a_level() -> None:
    """Each event says its subsystem; the public names include every event."""
    events = {event.__name__: event for event in Event.__subclasses__()}
    assert len(events) > 20
    for name, event in events.items():
        assert event.logger.startswith("trio_raft."), name
        assert event.level in (logging.INFO, logging.WARNING, logging.ERROR), name
        assert name in trio_raft.events.__all__


def test_events_speak_in_one_line() -> None:
    """The text of an event is one line."""
    assert str(BadInput("n9 at 10.0.0.1", "sent garbage")) == "closed the connection with n9 at 10.0.0.1: sent garbage"
    assert str(LeaderChanged(None, Term(4))) == "the leader of term 4 is not known"
    assert "\n" not in str(PeerRefused(ServerId("n2"), "version", "speaks 7"))


def garbage(number: int, peer: str = "10.0.0.9") -> BadInput:
    return BadInput(peer, f"it sent garbage {number}")


async def test_repeated_problems_are_counted(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Of many problems with one host, a few a minute are published, and the number of the others (A4)."""
    hub = make_hub()
    nursery.start_soon(hub.report_omitted, TrioClock())
    with hub.subscribe(100) as events:
        for minute in range(2):
            for number in range(1000):
                hub.publish_problem(garbage(number), host="10.0.0.9")
            hub.publish_problem(garbage(0, "10.0.0.7"), host="10.0.0.7")
            hub.publish_problem(PeerRefused("n9", "cluster", "no"), host="10.0.0.9", kind="cluster")
            await trio.sleep(61)
            expected: list[Event] = [garbage(number) for number in range(PROBLEMS_A_MINUTE)]
            expected += [garbage(0, "10.0.0.7"), PeerRefused("n9", "cluster", "no")]
            expected += [ProblemsOmitted("10.0.0.9", "BadInput", 1000 - PROBLEMS_A_MINUTE)]
            assert [events.receive_nowait() for _ in expected] == expected, minute
        with pytest.raises(trio.WouldBlock):
            events.receive_nowait()


async def test_problems_of_many_hosts_are_bounded(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """However many hosts cause problems, they are counted in bounded memory, and hide no problem of a member (A4)."""
    hub = make_hub()
    nursery.start_soon(hub.report_omitted, TrioClock())
    with hub.subscribe(1000) as events:
        for number in range(10_000):
            hub.publish_problem(garbage(0), host=f"host {number}", is_stranger=True)
        # They cannot hide what happens to a member.
        hub.publish_change(TLSUsed(ServerId("n2")), member=ServerId("n2"), dialled=True)
        await trio.sleep(61)
        seen = [events.receive_nowait() for _ in range(OBSERVED_HOSTS + PROBLEMS_A_MINUTE)]
        assert seen == [garbage(0)] * len(seen)
        assert events.receive_nowait() == TLSUsed(ServerId("n2"))
        left = 10_000 - OBSERVED_HOSTS - PROBLEMS_A_MINUTE
        assert events.receive_nowait() == ProblemsOmitted("other hosts", "all kinds", left)


def test_log_line_is_one_short_line(handler: SlowHandler) -> None:
    """An event is one line of the log, without control characters, whatever a peer or an exception put into it (A4)."""
    make_hub(handler).publish(BadInput("n2", "first\nERROR second \x1b[2J" + "x" * 100_000))
    [(_, _, line)] = handler.lines
    assert line.startswith(r"n1: closed the connection with n2: first\nERROR second \x1b[2Jxxx")
    assert len(line) < 5000
