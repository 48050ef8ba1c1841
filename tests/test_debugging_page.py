"""docs/debugging.md: the recipes run as printed, on the directories of real nodes."""

import re
import sys
from collections import Counter
from contextlib import suppress
from types import SimpleNamespace

import pytest

import trio_raft
import trio_raft.sync
from tests.support.manual import blocks
from tests.support.ports import held_ports
from trio_raft._replay import steps
from trio_raft.recovery import replay

pytestmark = pytest.mark.real_clock

elapsed = []


class Shop(trio_raft.Replicated):
    stock: dict[str, list[int]] = {}

    @trio_raft.command
    def deliver(self, item: str, grams: int) -> None:
        self.stock.setdefault(item, []).append(grams)

    @trio_raft.command
    def sell(self, item: str) -> int:
        return self.stock[item].pop()

    @trio_raft.command
    def count(self) -> None:
        elapsed.append(5)


class Bank(trio_raft.ReplicatedSQLite):
    migrations = ["create table accounts (name, cents)"]

    @trio_raft.command
    def open(self, name: str) -> None:
        self.db.execute("insert into accounts (name, cents) values (?, 0)", [name])


class ChangedBank(Bank):
    @trio_raft.command
    def open(self, name: str) -> None:
        self.db.execute("insert into accounts (name, cents) values (?, 100)", [name])


def record(directory, machine, commands):
    with held_ports() as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id="c", members=members, data_directory=directory)
        with trio_raft.sync.open_node(config, machine) as node:
            node.wait_leader()
            for command in commands:
                with suppress(trio_raft.MethodFailed):
                    node.propose(command)


@pytest.fixture(scope="module")
def production(tmp_path_factory):
    home = tmp_path_factory.mktemp("production")
    (home / "data").mkdir()
    deliveries = [Shop.deliver("tea", 100), Shop.deliver("jam", 1), Shop.deliver("tea", 250)]
    record(home / "data/shop", Shop(), [*deliveries, Shop.sell("rice"), Shop.count(), Shop.sell("tea")])
    record(home / "data/bank", Bank(home / "bank.db"), [Bank.open("ada"), Bank.open("bob")])
    return home


@pytest.fixture
def recipe(production, monkeypatch, capsys):
    """Runs the recipe under a heading, and returns the lines that it prints."""
    monkeypatch.chdir(production)

    def run(title, bank=Bank):
        monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(Shop=Shop))
        monkeypatch.setitem(sys.modules, "bank", SimpleNamespace(Bank=bank))
        [program] = blocks("debugging", title)
        exec(program, {})
        return capsys.readouterr().out.splitlines()

    return run


def with_migration(script):
    return type("Bank", (Bank,), {"migrations": [*Bank.migrations, script]})


def test_who_changed_a_value_in_place(recipe):
    assert [line.partition("Shop.")[2] for line in recipe("Who changed this value?")] == [
        "deliver(item='tea', grams=100) False [100]",
        "deliver(item='tea', grams=250) False [100, 250]",
        "sell(item='tea') False [100]",
    ]


def test_who_changed_a_row(recipe):
    assert [line.partition("Bank.")[2] for line in recipe("Who changed this row?")] == ["open(name='ada') [('ada', 0)]"]


def test_the_debugger_opens_in_the_failed_method(recipe, monkeypatch):
    tracebacks = []
    monkeypatch.setattr("pdb.post_mortem", tracebacks.append)
    [line] = recipe("A failure under pdb")
    assert "Shop.sell(item='rice') MethodFailed" in line
    [traceback] = tracebacks
    assert traceback.tb_next is None
    assert (traceback.tb_frame.f_code.co_name, traceback.tb_frame.f_locals["item"]) == ("sell", "rice")


def test_the_slow_method_comes_first(production, monkeypatch):
    monkeypatch.setattr(steps, "real_seconds", lambda: sum(elapsed))
    seconds = Counter()
    with replay(production / "data/shop", Shop()) as replayed:
        for step in replayed:
            seconds[type(step.command)] += step.seconds
    assert seconds.most_common(1) == [(Shop.count, 5)]


class TidyBank(Bank):
    migrations = [*Bank.migrations, "alter table accounts add column until default 1"]

    def next_expiry(self):
        return self.db.execute("select min(until) from accounts").fetchone()[0] if self.state_version > 2 else None

    def expire(self, time):
        self.db.execute("update accounts set until = null")


@pytest.mark.parametrize("bank", [with_migration("alter table accounts add column note"), TidyBank])
def test_a_rehearsal_times_the_migration_and_counts_what_it_has_checked(recipe, bank):
    """Also if the migration makes something expire at once."""
    *_, migration, summary = recipe("Rehearse a deploy", bank)
    assert re.fullmatch(r"version 3: \d+\.\d\d s", migration)
    assert summary == "checked 2 of 2 commands"


@pytest.mark.parametrize(
    ("bank", "cause"),
    [(with_migration("create unique index one on accounts (cents)"), "UNIQUE"), (ChangedBank, "another outcome")],
)
def test_a_rehearsal_raises_for_a_wrong_deploy(recipe, bank, cause):
    with pytest.raises(trio_raft.StateMachineError, match=cause):
        recipe("Rehearse a deploy", bank)
