"""The outbox and the message buffer, against a list of all that was ever published."""

import random
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from tests.support.extent import seeds
from tests.tasks.parts import make_config
from trio_raft import Committed, Limits, NotYet
from trio_raft._calls.machine_kinds import MachineKind
from trio_raft._calls.published import GAP
from trio_raft._runtime.moments import next_moment
from trio_raft._server.applying import message_buffer
from trio_raft._server.applying.message_buffer import MESSAGE_OVERHEAD, TOPIC_OVERHEAD, MessageBuffer
from trio_raft._server.applying.outbox import ALL_TOPICS, COMMAND, EXPIRY_AFTER, EXPIRY_BEFORE, end_of
from trio_raft._server.requests.waiters import Waiter, Waiters

ROOM = 12_000
BATCH = 3
BATCH_BYTES = 400
TOPICS = "aaaaaaaabbbbcdefghijklmn"


class Member:
    """What a buffer needs of its server."""

    def __init__(self, *, code="code", incarnation=1, room=ROOM):
        self.config = make_config(limits=Limits(message_buffer_bytes=room))
        self.waiters = Waiters()
        self.state = SimpleNamespace(last_applied=0)
        self.snapshots = SimpleNamespace(restore_due=False)
        self.host = SimpleNamespace(code_key=code)
        self.standing = SimpleNamespace(bootstrap=SimpleNamespace(incarnations={"n1": incarnation}))
        self.buffer = MessageBuffer(self)
        self.outbox = self.buffer.outbox

    def publish(self, index, step, messages, *, fails=False, keeps_changes=False):
        entry = Committed(index - 1 if step == EXPIRY_BEFORE else index, 1, "pay" if step == COMMAND else None)
        with nullcontext() if step == COMMAND else self.outbox.expiring(index, is_after_command=step == EXPIRY_AFTER):
            for topic, data in messages:
                self.outbox.add(entry, topic, data)
            if fails:
                self.outbox.withdraw(entry, keeps_changes=keeps_changes)

    def end_batch(self, index):
        self.state.last_applied = index
        self.buffer.note_applied(index)
        self.waiters.note_applied()

    def begin_after(self, index, **how):
        self.buffer.begin_after(index, **how)
        self.end_batch(index)

    def cursor(self):
        return self.buffer.cursor_of(None)

    def wait(self, topics):
        """A list that is empty until the waiter is woken."""
        woken = []
        self.waiters.add(Waiter(topics, woken.append))
        return woken

    def read(self, topics, cursor):
        """The data of the next messages, or None at a gap."""
        has_news = self.buffer.has_news(topics, cursor)
        batch = self.buffer.read(topics, cursor)
        found = None if batch == GAP else [each.data for each in batch.messages]
        assert has_news == (found != [])
        return found


class Model:
    """Each message is a position, a topic and data."""

    def __init__(self, start):
        self.lost = [(end_of(start), ALL_TOPICS, b"")]
        self.kept = []

    def add(self, messages):
        self.kept += messages
        while size_of(self.kept) > ROOM:
            self.lost.append(self.kept.pop(0))

    def read(self, topics, position):
        """The next batch, or None at a gap."""
        if owed(self.lost, topics, position):
            return None
        batch = []
        for message in owed(self.kept, topics, position)[:BATCH]:
            if not message[2]:
                return batch or None
            if batch and sum(len(topic) + len(data) for _, topic, data in [*batch, message]) > BATCH_BYTES:
                break
            batch.append(message)
        return batch


def owed(messages, topics, position):
    return [each for each in messages if each[0] > position and each[1] in (ALL_TOPICS, *topics)]


def size_of(messages):
    topics = {topic for _, topic, _ in messages}
    return len(topics) * TOPIC_OVERHEAD + sum(len(topic) + len(data) + MESSAGE_OVERHEAD for _, topic, data in messages)


def run_step(member, draws, index, step):
    """Returns the messages and gaps that it leaves."""
    sizes = draws.choices([99, 199, 499, 0], [40, 8, 2, 1], k=draws.choice([0, 0, 0, 1, 1, 4]))
    messages = [(draws.choice(TOPICS), draws.randbytes(size)) for size in sizes]
    [end] = draws.choices(["done", "rolled back", "failed", "switch"], [40, 3, 2, 2 if step == COMMAND else 0])
    member.publish(index, step, messages, fails=end in ("rolled back", "failed"), keeps_changes=end == "failed")
    match end:
        case "rolled back":
            return []
        case "failed":
            return [((index, step, 0), topic, b"") for topic in dict(messages)]
        case "switch":
            member.outbox.add_gap_for_all(index)
            return [((index, step, 0), ALL_TOPICS, b"")]
    return [((index, step, number), *message) for number, message in enumerate(messages, 1)]


def read_and_compare(member, model, topics, cursor, *, may_forget):
    """Returns the next cursor.  A forgotten topic has a gap if any topic has lost a later message."""
    expected = model.read(topics, cursor.position)
    if member.read(topics, cursor) is None:
        assert expected is None or (may_forget and cursor.position < model.lost[-1][0])
        return member.cursor()
    messages, after = member.buffer.read(topics, cursor)
    assert [(each.position, each.topic, each.data) for each in messages] == expected
    rest = owed(model.kept, topics, after.position)
    assert expected + rest == owed(model.kept, topics, cursor.position)
    assert rest or len(messages) == BATCH or after == member.cursor()
    return after


@pytest.mark.parametrize("may_forget", [False, True])
@pytest.mark.parametrize("seed", seeds(1, 10))
def test_reads_equal_those_of_the_model(seed, may_forget, monkeypatch):
    """A read has the next messages, and a gap only if one is lost.  A batch wakes only its subscribers (Q9)."""
    monkeypatch.setattr(message_buffer, "BATCH_MESSAGES", BATCH)
    monkeypatch.setattr(message_buffer, "QUICK_RESULT_BYTES", BATCH_BYTES)
    monkeypatch.setattr(message_buffer, "SPARE_TOPICS", 1 if may_forget else 1000)
    draws = random.Random(seed)
    member = Member()
    model = Model(0)
    cursors = dict.fromkeys(map(tuple, ["a", "b", "ba", "c", "de", "n"]), member.cursor())
    for index in range(1, 400):
        woken = {topics: member.wait(topics) for topics in draws.sample(list(cursors), 2)}
        messages = [each for step in range(3) for each in run_step(member, draws, index, step)]
        if draws.random() < 0.02:
            member.begin_after(index)
            model = Model(index)
            messages = []
        member.end_batch(index)
        model.add(messages)
        for topics, calls in woken.items():
            assert bool(calls) == bool(owed(messages, topics, end_of(0)))
        member.waiters.wake_all()
        member.buffer.has_news([f"visitor {index}"], member.cursor())
        for topics in draws.sample(list(cursors), 2):
            cursors[topics] = read_and_compare(member, model, topics, cursors[topics], may_forget=may_forget)


@pytest.mark.parametrize("cause", ["publish", "has_news", "read"])
def test_only_unused_topics_are_forgotten(cause, monkeypatch):
    monkeypatch.setattr(message_buffer, "SPARE_TOPICS", 8)
    member = Member()
    cursor = member.cursor()
    assert member.read(["quiet"], cursor) == []
    member.wait(("quiet",))
    member.publish(1, COMMAND, [("lost", b"x"), *[("busy", b"x")] * 30])
    member.end_batch(1)
    for index in range(2, 60):
        if cause == "publish":
            member.publish(index, COMMAND, [(f"job {index}", b"x")])
            member.end_batch(index)
        else:
            getattr(member.buffer, cause)([f"job {index}"], cursor)
    assert len(member.buffer._topics) < 30
    assert (member.read(["quiet"], cursor), member.read(["lost"], cursor)) == ([], None)


@pytest.mark.parametrize(("excess", "expected"), [(0, [b"x"]), (1, None)])
def test_buffer_uses_all_its_room(excess, expected):
    member = Member()
    cursor = member.cursor()
    size = ROOM - 2 * (MESSAGE_OVERHEAD + TOPIC_OVERHEAD) - len("axb") + excess
    member.publish(1, COMMAND, [("a", b"x"), ("b", bytes(size))])
    member.end_batch(1)
    assert member.read(["a"], cursor) == expected


@pytest.mark.parametrize(("other", "expected"), [({}, []), ({"code": "new"}, None), ({"incarnation": 2}, None)])
def test_cursor_is_valid_only_for_its_code_and_cluster(other, expected):
    assert Member(**other).read(["a"], Member().cursor()) == expected


def test_cursor_from_a_member_that_is_ahead_stays():
    member = Member()
    cursor = member.cursor()._replace(position=end_of(9))
    assert member.buffer.read(["a"], cursor).cursor == cursor


def test_stored_state_may_include_the_next_expiry():
    """So its own entry's end is a gap, until a read has shown that no later entry was committed."""
    member = Member()
    cursor = member.cursor()._replace(position=end_of(5))
    member.begin_after(5, is_stored=True)
    assert member.read(["a"], cursor) is None
    assert member.read(["a"], cursor._replace(position=end_of(6, EXPIRY_BEFORE))) == []
    member.buffer.cursor_of(ReadView(6))
    assert member.read(["a"], cursor) is None
    assert member.cursor() == cursor
    assert member.read(["a"], cursor) == []


def test_snapshot_and_storage_at_the_start():
    """The later of the two counts, and the storage if they are equal."""
    for snapshot, expected in [(4, None), (5, None), (6, [])]:
        member = Member()
        cursor = member.cursor()._replace(position=end_of(max(snapshot, 5)))
        member.begin_after(snapshot)
        member.buffer.begin_after(5, is_stored=True)
        assert member.read(["a"], cursor) == expected
        assert member.read(["a"], cursor._replace(position=end_of(snapshot, COMMAND))) is None


def test_replayed_messages_leave_the_gap_of_the_start():
    member = Member()
    cursor = member.cursor()._replace(position=end_of(5, COMMAND))
    member.begin_after(5)
    for index in (4, 5):
        member.publish(index, COMMAND, [(ALL_TOPICS, b""), *[("a", b"x")] * 30])
        member.end_batch(index)
        assert member.read(["a"], cursor) is None


class ReadView(MachineKind):
    """A read of a database that begins now, and finds this stored index."""

    def __init__(self, index):
        self.transaction = index, next_moment()

    @staticmethod
    def _raft_read_transaction_of(view):
        return view.transaction


@pytest.mark.parametrize(("index", "step"), [(5, EXPIRY_AFTER), (6, EXPIRY_BEFORE)])
def test_read_beside_an_expiry_waits_unless_it_knows_its_position(index, step):
    member = Member()
    cursor_of = member.buffer.cursor_of
    member.publish(5, COMMAND, [("a", b"x")])
    assert cursor_of(ReadView(5)).position == end_of(5, COMMAND)
    with member.outbox.expiring(index, is_after_command=step == EXPIRY_AFTER):
        member.outbox.add(Committed(5, 1, None), "a", b"x")
        during = ReadView(5)
        with pytest.raises(NotYet):
            cursor_of(during)
    after = ReadView(5)
    member.publish(7, EXPIRY_BEFORE, [])
    assert cursor_of(after).position == end_of(index, step)
    assert cursor_of(ReadView(6)).position == end_of(6, COMMAND)
    for unclear in (during, ReadView(4)):
        with pytest.raises(NotYet) as raised:
            cursor_of(unclear)
    woken = member.wait(raised.value.topics)
    member.end_batch(7)
    assert woken


def test_read_beside_a_restore_waits():
    member = Member()
    assert member.buffer.cursor_of(ReadView(0)).position == end_of(0)
    assert member.buffer.cursor_of(ReadView(1)).position == end_of(1, COMMAND)
    member.snapshots.restore_due = True
    with pytest.raises(NotYet):
        member.buffer.cursor_of(ReadView(5))
    member.begin_after(5)
    member.snapshots.restore_due = False
    assert member.buffer.cursor_of(ReadView(5)).position == end_of(5)


@pytest.mark.parametrize("before", ["nothing", "batch", "rollback", "restore"])
def test_batch_may_publish_as_much_as_the_buffer_keeps(before):
    member = Member()
    if before != "nothing":
        member.publish(1, COMMAND, [("a", b"earlier")], fails=before == "rollback")
    if before == "batch":
        member.outbox.take(1)
    if before == "restore":
        member.outbox.begin_after(1)
    member.publish(2, COMMAND, [("a", bytes(size)) for size in (ROOM - 1, 2, 1, 1)])
    assert [len(each.data) for each in member.outbox.take(2)] == [ROOM - 1, 0, 1, 0]


def test_outbox_keeps_later_entries_and_nothing_of_a_trial():
    member = Member()
    for index in (1, 2, 3):
        member.publish(index, EXPIRY_AFTER, [("a", b"%d" % index)])
    trial = Committed(3, 1, None)
    member.outbox.add(trial, "a", b"trial")
    member.outbox.withdraw(trial, keeps_changes=True)
    assert [[each.data for each in member.outbox.take(index)] for index in (2, 3)] == [[b"1", b"2"], [b"3"]]


@pytest.mark.parametrize("count", [3, 4, 9])
def test_step_with_too_many_messages_is_a_gap_for_all(count, monkeypatch):
    monkeypatch.setattr("trio_raft._server.applying.outbox.MAX_MESSAGES", 5)
    member = Member()
    member.publish(1, COMMAND, [("a", b"x")] * count)
    assert [each.topic for each in member.outbox.take(1)] == ([ALL_TOPICS] if count > 3 else ["a", "a", "a"])
