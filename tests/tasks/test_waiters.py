"""The waiters of a server against a model, and the task that keeps the server current for them (Q6)."""

import random
from functools import partial

import pytest
import trio

from tests.support.extent import seeds
from tests.tasks.calling import WAITING, Call
from tests.tasks.parts import about, make_server, settle
from trio_raft import NoLeader
from trio_raft._calls.machine_types import PROBE_INTERVAL
from trio_raft._runtime.read_turns import ReadTurns
from trio_raft._runtime.topics import EVERY_TOPIC
from trio_raft._server.requests import waiting
from trio_raft._server.requests.waiters import WOKEN_AT_ONCE, Waiter, Waiters
from trio_raft.testing._world import environment

TOPICS = "abcd"


class Model:
    def __init__(self, draws):
        self.draws = draws
        self.waiters = Waiters()
        self.waiters.keeps_every_topic = draws.random() < 0.5
        self.made = []
        self.waiting = []
        self.notified = []
        self.woken = []
        self.expected = []

    def note_woken(self, number, problem):
        self.woken.append((self.made[number], problem))

    def waiting_for(self, topic):
        return [waiter for waiter in self.waiting if topic is EVERY_TOPIC or topic in waiter.topics]

    def expect(self, topic, problem=None):
        for waiter in self.waiting_for(topic):
            self.waiting.remove(waiter)
            self.expected.append((waiter, problem))

    def add(self):
        waiter = Waiter(tuple(self.draws.choices(TOPICS, k=2)), partial(self.note_woken, len(self.made)))
        self.made.append(waiter)
        self.waiting.append(waiter)
        self.waiters.add(waiter)

    def remove(self):
        waiter = self.draws.choice(self.made[-4:])
        assert (waiter in self.waiting) == self.waiters.remove(waiter)
        self.waiting = [each for each in self.waiting if each is not waiter]

    def notify(self):
        keeps_all = self.waiters.keeps_every_topic
        topic = self.draws.choice([*TOPICS, EVERY_TOPIC] if keeps_all else TOPICS)
        self.waiters.notify(topic)
        if keeps_all or self.waiting_for(topic):
            self.notified.append(topic)

    def apply(self):
        self.waiters.note_applied()
        while self.notified:
            self.expect(self.notified.pop(0))

    def wake_all(self):
        problem = self.draws.choice([None, NoLeader(1, "cut off")])
        self.waiters.wake_all(problem)
        self.expect(EVERY_TOPIC, problem)

    def check(self):
        assert (self.expected, len(self.waiting)) == (self.woken, len(self.waiters))
        waiter = self.draws.choice(self.made[-4:])
        for topic in TOPICS:
            assert bool(self.waiting_for(topic)) == self.waiters.waits_for(topic)
            assert (waiter in self.waiting_for(topic)) == self.waiters.is_quiet(waiter, [topic])


@pytest.mark.parametrize("seed", seeds(1, 20))
def test_a_waiter_is_woken_once_after_the_batch_that_notifies_its_topic(seed):
    draws = random.Random(seed)
    for _ in range(10):
        model = Model(draws)
        model.add()
        steps = [model.add, model.remove, model.notify, model.apply, model.wake_all]
        for step in draws.choices(steps, [8, 2, 4, 3, 1], k=60):
            step()
            model.check()


@pytest.mark.parametrize("weight", [1, 4, 5])
@pytest.mark.parametrize("closes", [False, True])
async def test_a_crowd_is_woken_in_turns_and_the_server_is_not_current_before(autojump_clock, nursery, weight, closes):
    waiters = Waiters()
    nursery.start_soon(waiters.run, ReadTurns(environment.test_environment(1).clock, 1), trio.lowlevel.checkpoint)
    await settle()
    in_a_turn = len(range(0, WOKEN_AT_ONCE, weight))
    woken = []
    crowd = [Waiter(("a",), woken.append, weight) for _ in range(3 * in_a_turn + 1)]
    for waiter in crowd:
        waiters.add(waiter)
    waiters.note_confirmed(5.0)
    waiters.notify("a")
    waiters.note_applied()
    assert (in_a_turn, None, False) == (len(woken), waiters.current_at, waiters.is_quiet(crowd[-1], "a"))
    if closes:
        waiters.close(NoLeader(0, "closed"))
    else:
        await trio.sleep(1)
    assert ([None] * len(crowd), 5.0) == (woken, waiters.current_at)


@pytest.mark.real_clock
async def test_a_wait_tells_whether_commands_may_have_been_missed(nursery):
    waiters = Waiters()
    nursery.start_soon(waiters.run, ReadTurns(environment.test_environment(1).clock, 1), trio.lowlevel.checkpoint)
    notified, cancelled, closed = (Call(nursery, waiters.wait, (topic,)) for topic in "abc")
    assert await notified.settled() == WAITING
    assert await Call(nursery, partial(waiters.wait, ("d",), is_due=True)).settled() is True
    cancelled.scope.cancel()
    waiters.notify("a")
    waiters.note_applied()
    assert (await notified.settled(), len(waiters)) == (True, 1)
    waiters.close(NoLeader(0, "closed"))
    assert await closed.settled() is False


async def test_the_leader_is_asked_only_while_there_are_waiters(autojump_clock, nursery, monkeypatch):
    """The state is current as of the question, not of the answer."""
    server = await make_server()
    asked = []

    async def wait_until_current(_):
        asked.append(server.environment.clock.now())
        await trio.sleep(0.01)
        if len(asked) % 2 == 0:
            raise NoLeader(0, "cut off")

    monkeypatch.setattr(waiting, "wait_until_current", wait_until_current)
    nursery.start_soon(waiting.serve_waiters, server)
    for count in (2, 4):
        began = server.environment.clock.now()
        call = Call(nursery, server.waiters.wait, ("a",))
        await trio.sleep(PROBE_INTERVAL / 2)
        assert server.links.seekers == 1
        await trio.sleep(4 * PROBE_INTERVAL)
        assert (False, count, 0) == (call.outcome, len(asked), server.links.seekers)
        assert about(began + PROBE_INTERVAL) == server.waiters.current_at


@pytest.mark.real_clock
async def test_other_tasks_run_while_a_crowd_is_woken(nursery):
    waiters = Waiters()
    for _ in range(10):
        waiters.add(Waiter(("a",), id, WOKEN_AT_ONCE))
    waiters.wake_all()
    nursery.start_soon(waiters.run, ReadTurns(environment.test_environment(1).clock, 1), trio.lowlevel.checkpoint)
    await settle(4)
    assert 0 < len(waiters) < 9
