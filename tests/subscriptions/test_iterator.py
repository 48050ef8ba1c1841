"""A subscription and a client's source, against scripted members; and the bounds of topics and messages."""

import itertools
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest
import trio
from trio.testing import assert_checkpoints

from tests.subscriptions.machines import Ledger, Paid
from tests.support.extent import seeds
from tests.tasks.parts import make_config
from trio_raft import Committed, Limits, Message, NoLeader, State
from trio_raft._calls.method_results import QUICK_RESULT_BYTES
from trio_raft._calls.published import GAP, Cursor, MessageBatch, Published, checked_topics
from trio_raft._calls.subscriber_calls import MessagesReply, StateReply, subscriber_codecs
from trio_raft._calls.subscription import subscribe
from trio_raft._classes.publishing import publish
from trio_raft._client.members import STATE
from trio_raft._client.subscriber import ClientSource
from trio_raft._server.applying.outbox import MessageOutbox

CODEC = Ledger._raft_message_codec()
LARGE = b"x" * (QUICK_RESULT_BYTES + 1)
UNREADABLE = b"\xc1"


class Source:
    """Its state is the number of batches that it has sent.  Each call takes a second, and some fail."""

    def __init__(self, batches, *, fails=bool):
        self.batches = batches
        self.fails = fails
        self.sent = 0
        self.stopwatch = trio.current_time
        self.decoded_in_thread = set()

    async def run_blocking(self, _worker, function, published):
        await trio.sleep(1)
        self.decoded_in_thread.add(published.data)
        return function(published)

    async def read_state(self, _topics):
        await self.travel()
        return self.sent, self.sent

    async def read_messages(self, _topics, after):
        await self.travel()
        self.sent = after + 1
        batch = self.batches[after]
        return GAP if batch is None else MessageBatch([Published("a", encoded(each)) for each in batch], self.sent)

    async def travel(self):
        await trio.sleep(1)
        if self.fails():
            raise NoLeader(1, "a test")


def is_readable(value):
    return not value.startswith(UNREADABLE)


def encoded(value):
    return CODEC.encode(value) if is_readable(value) else value


def items_of(batches):
    yield State(0)
    for sent, batch in enumerate(batches, 1):
        yield from (Message("a", value) for value in itertools.takewhile(is_readable, batch or []))
        if batch is None or not all(map(is_readable, batch)):
            yield State(sent, after_gap=True)


@pytest.mark.parametrize("seed", seeds(1, 10))
async def test_cancels_and_errors_skip_nothing(seed, autojump_clock, caplog):
    draws = random.Random(seed)
    kinds = [None, [], [b"a"], [b"b", b"c", b"d"], [LARGE], [UNREADABLE + LARGE], [b"e", UNREADABLE, b"f"]]
    batches = draws.sample(kinds * 8, 8 * len(kinds))
    expected = list(items_of(batches))
    source = Source(batches)
    found = []
    async with subscribe(Ledger, source, ["a"]) as updates:
        source.fails = lambda: draws.random() < 0.1
        while len(found) < len(expected):
            seconds = draws.choice([0, 0.5, 1.5, 9])
            with trio.move_on_after(seconds), suppress(NoLeader):
                found += await updates._next_batch() if draws.random() < 0.3 else [await anext(updates)]
                assert seconds
    assert found == expected
    assert source.decoded_in_thread == {encoded(LARGE), UNREADABLE + LARGE}
    assert len(caplog.records) == 1


async def test_slow_subscriber_with_a_backlog_lets_other_tasks_run(autojump_clock):
    async with subscribe(Ledger, Source([[b"a"] * 4]), ["a"]) as updates:
        with trio.move_on_after(0):
            await anext(updates)
        assert await anext(updates) == State(0)
        for _ in range(4):
            autojump_clock.jump(1)
            with assert_checkpoints():
                await anext(updates)


@pytest.mark.parametrize("read", [0, 1, 2])
async def test_nothing_is_read_after_the_block(read, autojump_clock):
    async with subscribe(Ledger, Source([[b"a", b"b"]]), ["a"]) as updates:
        for _ in range(read):
            await anext(updates)
    with trio.fail_after(0.5), pytest.raises(trio.ClosedResourceError):
        await anext(updates)


@pytest.mark.parametrize("is_too_late", [False, True])
async def test_end_of_the_block_cancels_the_only_reader(is_too_late, autojump_clock):
    source = Source([[b"a", b"b"]])

    async def travel():
        with trio.CancelScope(shield=is_too_late):
            await trio.sleep(5)

    async def read():
        for _ in range(2):
            with pytest.raises(trio.ClosedResourceError):
                await anext(updates)

    async with trio.open_nursery() as nursery, subscribe(Ledger, source, ["a"]) as updates:
        await anext(updates)
        source.travel = travel
        nursery.start_soon(read)
        await trio.sleep(1)
        with pytest.raises(trio.BusyResourceError):
            await anext(updates)
    assert trio.current_time() == (6 if is_too_late else 2)


@pytest.mark.real_clock
@pytest.mark.parametrize("during_request", [False, True])
async def test_client_that_learns_of_a_fence_has_one_gap(during_request):
    codecs = subscriber_codecs()
    cursor = Cursor("source", (1, 2, 3))
    fences = []
    requests = []

    async def ask(kind, _data):
        if kind == STATE:
            return codecs.states.encode(StateReply(cursor, b"state"))
        requests.append(kind)
        if not fences:
            fences.append("n1")
        return codecs.replies.encode(MessagesReply([("a", b"x")], cursor))

    members = SimpleNamespace(run_blocking=None, clock=SimpleNamespace(stopwatch=None), fenced_at=fences.__len__)
    of_machine = SimpleNamespace(machine=Ledger, answers=SimpleNamespace(decode=bytes))
    source = ClientSource(members, of_machine, ask, b"", is_limited=False)
    if not during_request:
        fences.append("n1")
    assert (await source.read_messages(("a",), cursor), bool(requests)) == (GAP, during_request)
    assert await source.read_state(("a",)) == (cursor, b"state")
    for read in (source.read_state(("a",)), source.read_messages(("a",), cursor)):
        with trio.move_on_after(0), pytest.raises(trio.Cancelled):
            await read
    [message], after = await source.read_messages(("a",), cursor)
    assert (message.topic, message.data, after) == ("a", b"x", cursor)


@pytest.mark.parametrize(("value", "is_shared"), [("short", True), ("long" * 99, False), (Paid([1]), False)])
def test_only_small_immutable_messages_are_shared(value, is_shared):
    published = Published("a", CODEC.encode(value))
    for _ in range(2):
        assert CODEC.decode(published) == Message("a", value)
        assert published.shared == (Message("a", value) if is_shared else None)


def test_bounds_of_topics():
    assert checked_topics(["é" * 1024, *"a" * 1023]) == ("é" * 1024, "a")
    for wrong in ([], ["a"] * 1025, [""], ["a" * 1025], ["\udcff"]):
        with pytest.raises(ValueError, match="topic"):
            checked_topics(wrong)
    with pytest.raises(TypeError, match=r"\*topics"):
        checked_topics([["a"], "b"])


def test_message_may_fill_half_the_buffer(caplog):
    outbox = MessageOutbox(make_config(limits=Limits(message_buffer_bytes=10_000)))
    longest = 5000 - (len(CODEC.encode(bytes(1000))) - 1000)
    declaration = SimpleNamespace(name="Ledger", message_codec=CODEC)
    for size in (longest + 1, longest + 1, longest):
        publish(outbox, declaration, Committed(1, 1, "pay"), "a", bytes(size))
    assert [len(each.data) for each in outbox.take(1)] == [0, 0, 5000]
    assert caplog.text.count("has over 5000 bytes") == 1
