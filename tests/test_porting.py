"""A ported class: its helper classes, and the wrapper of examples/remote.py, on real nodes."""

import sqlite3
from dataclasses import dataclass
from typing import ClassVar

import pytest
from remote import Remote

import trio_raft
import trio_raft.sync
from tests.support.manual import blocks, opening
from tests.support.ports import held_ports

pytestmark = pytest.mark.real_clock

[ORDER] = blocks("replicated-classes", "Helper classes")
ADVICE = r"@query.*node\.read.*@command"


class Full(ValueError, trio_raft.Rejected):
    pass


class Shelf(trio_raft.Replicated):
    NAMES: ClassVar = ["tea"]
    items: list[str] = []
    _errors: int = 0

    @dataclass
    class Label:
        text: str

    @property
    def size(self) -> int:
        return len(self.items)

    def undecorated(self) -> None:
        self.items.clear()

    @trio_raft.command
    def put(self, method: str, timeout: int = 1) -> int:
        """The parameters have names that the wrapper also uses."""
        self.items = [method] * timeout
        return self.size

    @trio_raft.command
    def fail(self, kind: str) -> None:
        raise {"listed": ValueError("tea: stale"), "subclass": UnicodeError("tea"), "own": Full("tea", 3)}[kind]

    @trio_raft.query
    def listing(self) -> list[str]:
        return self.items


class WideShelf(Shelf):
    """Inherits every method."""


def running(machine, directory):
    config = trio_raft.Config(
        node_id="n1", cluster_id="test", members={"n1": "127.0.0.1:1"}, listen="127.0.0.1:0", data_directory=directory
    )
    return trio_raft.sync.open_node(config, machine)


@pytest.fixture(scope="module")
def shelf(tmp_path_factory):
    with running(WideShelf(), tmp_path_factory.mktemp("shelf")) as node:
        node.wait_leader()
        yield Remote(WideShelf, node, [KeyError, ValueError])


def test_calls_keep_their_form(shelf):
    assert shelf.put("tea") == 1
    assert shelf.put(method="rum", timeout=2) == 2
    assert shelf.listing() == ["rum", "rum"]


def test_results_are_copies(shelf):
    shelf.put("tea")
    shelf.listing().clear()
    assert shelf.listing() == ["tea"]


@pytest.mark.parametrize("name", ["items", "_errors", "size", "NAMES", "Label", "undecorated", "entry", "unknown"])
def test_all_but_commands_and_queries_is_refused(shelf, name):
    """Reading, assigning and deleting fail with the name and the remedies."""
    message = f"{name}.*{ADVICE}"
    with pytest.raises(AttributeError, match=message):
        getattr(shelf, name)
    with pytest.raises(AttributeError, match=message):
        setattr(shelf, name, [])
    with pytest.raises(AttributeError, match=message):
        delattr(shelf, name)


def test_a_query_cannot_be_assigned(shelf):
    """It may have been a property with a setter."""
    with pytest.raises(AttributeError, match=ADVICE):
        shelf.listing = []


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("listed", ValueError("tea: stale")),
        ("missing", KeyError("'missing'")),
        ("subclass", trio_raft.MethodFailed("fail", "UnicodeError", "tea")),
        ("own", Full("tea", 3)),
    ],
)
def test_errors_arrive_as_the_docstring_says(shelf, kind, expected):
    with pytest.raises(type(expected)) as caught:
        shelf.fail(kind)
    assert (caught.type, caught.value.args) == (type(expected), expected.args)


def test_wrapper_takes_a_client(tmp_path):
    with held_ports(1) as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id="c", members=members, data_directory=tmp_path, max_clients=9)
        with trio_raft.sync.open_node(config, Shelf()), trio_raft.SyncClient(members, "c", Shelf) as client:
            shelf = Remote(Shelf, client, [ValueError])
            assert shelf.put("tea") == 1
            assert shelf.listing() == ["tea"]
            with pytest.raises(ValueError, match=r"^tea: stale$"):
                shelf.fail("listed")


@pytest.mark.slow
def test_a_database_restarts(tmp_path):
    exec(opening("sqlite"), names := {"__name__": "bank"})
    for balances in ({"ada": 5, "bob": 3}, {"ada": 2, "bob": 6}):
        with running(names["Bank"](tmp_path / "bank.db"), tmp_path) as node:
            bank = Remote(names["Bank"], node, [sqlite3.IntegrityError])
            bank.open("ada", 8)
            bank.open("bob", 0)
            bank.transfer("ada", "bob", 3)
            with pytest.raises(sqlite3.IntegrityError, match=r"^CHECK"):
                bank.transfer("ada", "bob", 9)
            with pytest.raises(AttributeError, match=ADVICE):
                bank.db.execute("delete from transfers")
            assert bank.balances() == balances
            assert node.read(lambda state: dict(state.db.execute("select * from accounts"))) == balances


@pytest.mark.parametrize("has_equality", [False, True])
def test_a_copy_is_found_only_without_eq_false(tmp_path, has_equality):
    names = {"__name__": __name__}
    exec(ORDER.replace(", eq=False", "") if has_equality else ORDER, names)
    order_class = names["Order"]

    class Kitchen(trio_raft.Replicated):
        orders: list[order_class] = []

        @trio_raft.command
        def place(self, order: order_class) -> list[order_class]:
            self.orders.append(order)
            return self.orders

        @trio_raft.query
        def has(self, order: order_class) -> bool:
            return order in self.orders

    with running(Kitchen(), tmp_path) as node:
        kitchen = Remote(Kitchen, node)
        order = order_class("soup")
        assert (order in kitchen.place(order)) == has_equality
        assert kitchen.has(order) == has_equality
