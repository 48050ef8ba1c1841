"""A program that never publishes sees its commands as plain methods, and may use the name ``publish`` itself."""

import inspect
from types import SimpleNamespace
from unittest import mock

import pytest

import trio_raft
from tests.corpus.programs.publish_switch import Blog, Visibility
from tests.subscriptions.machines import LedgerDatabase
from trio_raft import Message, command
from trio_raft.testing import check_machine, published


class Counter(trio_raft.Replicated):
    value: int = 0

    @command
    def add(self, amount: int = 1) -> int:
        self.value += amount
        return self.value


def test_command_shows_its_parameters():
    assert inspect.getfullargspec(Counter().add).args == ["self", "amount"]
    assert list(inspect.signature(Counter().add).parameters) == ["amount"]
    assert list(inspect.signature(LedgerDatabase(":memory:").pay).parameters) == ["account", "amount"]


@pytest.mark.parametrize("make", [SimpleNamespace, lambda: mock.Mock(spec=Counter), lambda: object.__new__(Counter)])
def test_command_runs_on_a_stand_in(make):
    stand_in = make()
    stand_in.value = 1
    assert Counter().add.__func__(stand_in, 2) == 3


def test_command_that_a_test_adds_to_the_class(monkeypatch):
    def peek(self) -> int:
        return self.value

    monkeypatch.setattr(Counter, "peek", command(peek), raising=False)
    assert Counter().peek() == 0


class Flags(Counter):
    flags: dict[str, bool] = {}

    def __getattr__(self, name):
        if name not in self.flags:
            raise AttributeError(name)
        return self.flags[name]


class Hidden(Flags):
    flags: dict[str, bool] = {"publish": False}


class OwnFlag(Hidden):
    publish = property(lambda self: self.flags["publish"])


class Publishing(Hidden):
    publish = trio_raft.Replicated.publish


def test_a_hidden_value_of_getattr_is_refused():
    with pytest.raises(trio_raft.ConfigurationError, match="define a property publish"):
        check_machine(Hidden, [Hidden.add()])
    assert OwnFlag().publish is False
    machine = Publishing()
    machine.publish("a", 1)
    assert published(machine) == [Message("a", 1)]


class ReadsFlag:
    @trio_raft.query
    def is_public(self) -> bool:
        return bool(self.publish)


class LaterFlag(Flags, ReadsFlag):
    """Has no such flag in its first state."""


class SettingsDatabase(trio_raft.ReplicatedSQLite):
    migrations = ["create table settings (name, value)"]

    def __getattr__(self, name):
        if name != "publish":
            raise AttributeError(name)
        return self.db.execute("select max(value) from settings where name = ?", [name]).fetchone()[0]

    @command
    def add(self) -> None:
        if not self.publish:
            raise trio_raft.Rejected("publishing is off")


class PublishingFlags(Flags):
    @command
    def announce(self) -> None:
        self.publish("news", 1)


@pytest.mark.parametrize("program", [LaterFlag, SettingsDatabase])
def test_a_value_that_getattr_may_get_later_is_refused_if_a_method_reads_it(program):
    with pytest.raises(trio_raft.ConfigurationError, match="define a property publish"):
        check_machine(program, [program.add()])


@pytest.mark.parametrize("program", [Flags, OwnFlag, Publishing, PublishingFlags])
async def test_other_classes_with_getattr_start(raft_cluster, program):
    async with raft_cluster(program, size=1) as cluster:
        await (await cluster.wait_leader()).propose(program.add())


@pytest.mark.parametrize("base", [trio_raft.Replicated, trio_raft.ReplicatedSQLite])
def test_a_hidden_member_of_a_later_mixin_is_refused(base):
    with pytest.raises(TypeError, match=r"hides Visibility\.publish\. List Visibility first"):
        type("Later", (base, Visibility), {})


def test_setter_of_a_mixin():
    blog = Blog()
    assert (blog.switch(True), vars(blog)) == ("public", {"status": "public"})
