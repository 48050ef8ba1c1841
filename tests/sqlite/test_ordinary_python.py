"""The checks around a database's methods and hooks leave them ordinary Python, as they were in release 0.6.0."""

import sqlite3
import sys
import weakref
from unittest import mock

import pytest

import trio_raft


class Numbers(trio_raft.ReplicatedSQLite):
    migrations = ("create table t (n)",)

    def connection_opened(self, db):
        db.create_function("half", 1, self.half)

    @trio_raft.query
    def half(self, n: int) -> int:
        return n / 2

    @trio_raft.command
    def add_half(self, n: int) -> float:
        return self.db.execute("insert into t values (half(?)) returning n", [n]).fetchone()[0]

    @trio_raft.query
    def depth(self, n: int) -> int:
        return self.depth(n - 1) + 1 if n else 0

    def expire(self, time):
        return "base"

    def next_expiry(self):
        return self.db.execute("select min(n) from t").fetchone()[0] and None


@pytest.mark.real_clock
async def test_a_node_does_not_check_a_query_that_was_bound_before_it_opened(one_node, path):
    async with one_node(Numbers(path)) as node:
        assert await node.propose(Numbers.add_half(3)) == 1.5


def test_a_query_of_an_instance_is_a_bound_method():
    machine = Numbers(":memory:")
    assert machine.depth == machine.depth
    assert weakref.WeakMethod(machine.depth)()(1) == 1


def test_a_query_that_calls_itself_needs_one_frame_for_each_level():
    levels = sys.getrecursionlimit() * 2 // 3
    assert Numbers(":memory:").depth(levels) == levels


def test_an_inherited_hook_does_not_hide_the_override_of_a_sibling():
    class Plain(Numbers):
        pass

    class Overriding(Numbers):
        def expire(self, time):
            return "override"

    class Both(Plain, Overriding):
        pass

    assert Both(":memory:").expire(0.0) == "override"
    with mock.patch.object(Numbers, "expire", return_value="mock"):
        assert Plain(":memory:").expire(0.0) == "mock"


def test_the_hook_of_a_mixin_is_unchecked_inside_and_can_be_overridden():
    class Mixin:
        def expire(self, time):
            return self.half(1)

    class Overriding(Mixin):
        def expire(self, time):
            return "override"

    class Mixed(Mixin, Numbers):
        pass

    class Both(Mixed, Overriding):
        pass

    assert Mixed(":memory:").expire(0.0) == 0.5
    assert Both(":memory:").expire(0.0) == "override"


def test_next_expiry_leaves_the_cursor_and_the_row_factory_of_a_unit_test_alone():
    machine = Numbers(":memory:")
    machine.db.row_factory = sqlite3.Row
    cursor = machine.db.execute("values (1), (2)")
    machine.next_expiry()
    assert [row[0] for row in cursor] == [1, 2]
    assert machine.db.row_factory is sqlite3.Row


@pytest.mark.parametrize("create", ["create_aggregate", "create_window_function"])
def test_any_error_of_an_aggregate_is_one_of_sql_in_the_first_format(create):
    """Otherwise a log of release 0.6.0 that has such an entry would stop each member that replays it."""

    class Aggregate:
        def step(self, value):
            raise TimeoutError

        def finalize(self):
            return 0

    class Summing(Numbers):
        def connection_opened(self, db):
            getattr(db, create)("mine", 1, Aggregate)

        @trio_raft.command
        def total(self) -> None:
            self.db.execute("select mine(1)")

    machine = Summing(":memory:")
    machine.db.format = 1
    with pytest.raises(sqlite3.OperationalError, match="step"):
        machine.total()
