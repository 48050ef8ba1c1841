"""A program that never publishes sees its commands, and its own uses of the name ``publish``, as before."""

import inspect
from types import SimpleNamespace
from unittest import mock

import pytest

import trio_raft
from tests.corpus.programs.publish_switch import Blog
from tests.subscriptions.machines import LedgerDatabase
from trio_raft import Message, command
from trio_raft.testing import published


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


def test_getattr_of_the_class_comes_first():
    class Flags(trio_raft.Replicated):
        flags: dict[str, bool] = {}

        def __getattr__(self, name):
            if name not in self.flags:
                raise AttributeError(name)
            return self.flags[name]

    machine = Flags()
    machine.publish("a", 1)
    assert published(machine) == [Message("a", 1)]
    machine.flags["publish"] = False
    assert machine.publish is False


def test_setter_of_a_later_mixin():
    blog = Blog()
    assert (blog.switch(True), vars(blog)) == ("public", {"status": "public"})
