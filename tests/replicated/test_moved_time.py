"""A unit test that moves the time gets the answers of a node."""

from types import SimpleNamespace

import attrs
import pytest

import trio_raft
from trio_raft.testing import published


class Holds:
    """Its hooks call commands and queries."""

    def next_expiry(self):
        return min(self.ends(), default=None)

    def expire(self, time, index):
        for end in self.ends():
            if end <= time:
                self.release(end)
                self.publish("ended", [end, index])

    @trio_raft.command
    def hold(self, seconds: int) -> int:
        self.store([*self.ends(), int(self.entry.time) + seconds])
        return len(self.ends())

    @trio_raft.command
    def release(self, end: int) -> None:
        ends = self.ends()
        ends.remove(end)
        self.store(ends)


class InMemory(Holds, trio_raft.Replicated):
    held: list[int] = []

    def store(self, ends):
        self.held = ends

    @trio_raft.query
    def ends(self) -> list[int]:
        return list(self.held)


class InDatabase(Holds, trio_raft.ReplicatedSQLite):
    migrations = ["create table holds (ends)"]

    def store(self, ends):
        self.db.execute("delete from holds")
        self.db.executemany("insert into holds values (?)", zip(ends))

    @trio_raft.query
    def ends(self) -> list[int]:
        return [each for (each,) in self.db.execute("select ends from holds")]


@pytest.fixture(params=[InMemory, lambda: InDatabase(":memory:")], ids=["class", "database"])
def office(request):
    office = request.param()
    office.hold(5)
    office.hold(20)
    yield office
    office.node_closed()


def move(office, time):
    office.entry = attrs.evolve(office.entry, time=time, index=7)


def ended(office):
    return [each.value for each in published(office)]


@pytest.mark.parametrize(("time", "count"), [(4.9, 3), (5.0, 2), (60.0, 1)])
def test_what_is_due_expires_before_a_command(office, time, count):
    hold = office.hold
    move(office, time)
    assert hold(100) == count


def test_a_query_sees_the_expiry_once(office):
    move(office, 10.0)
    assert [office.ends(), office.ends(), ended(office)] == [[20], [20], [[5, 7]]]


def test_a_failed_command_does_not_undo_the_expiry(office):
    move(office, 10.0)
    with pytest.raises(ValueError, match="not in list"):
        office.release(5)
    move(office, 0.0)
    assert (office.ends(), ended(office)) == ([20], [[5, 7]])


def test_nothing_expires_inside_a_command(office):
    move(office, 1.0)
    assert (office.hold(-1), office.ends()) == (3, [5, 20])


def test_a_test_may_call_the_hooks_itself(office):
    move(office, 10.0)
    assert office.next_expiry() == 5
    office.expire(10.0, 3)
    assert (office.ends(), ended(office)) == ([20], [[5, 3]])


class Clock(trio_raft.Replicated):
    ticks: list[float] = [0.0]

    def next_expiry(self):
        return self.ticks[-1] + 1

    def expire(self, time):
        assert self.entry.time == time
        self.ticks.append(time)

    @trio_raft.command
    def now(self) -> float:
        return self.entry.time


@pytest.mark.parametrize(("time", "ticks"), [(3.5, [0, 1, 2, 3]), (1.8e9, [*range(1000), 1.8e9])])
def test_expire_runs_at_each_time_that_has_fallen_due_within_a_bound(time, ticks):
    clock = Clock()
    move(clock, time)
    assert (clock.now(), clock.ticks) == (time, ticks)


def test_a_stand_in_for_the_entry_moves_the_time_too():
    office = InMemory()
    office.hold(5)
    office.entry = SimpleNamespace(time=5)
    assert office.ends() == []
