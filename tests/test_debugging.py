"""What docs/testing.md advises for a replay works on the directories of real nodes."""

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
    migrations = ["create table accounts (name, balance)"]
    logs_arguments = True

    @trio_raft.command
    def open(self, name: str) -> None:
        self.db.execute("insert into accounts (name, balance) values (?, 0)", [name])


class ChangedBank(Bank):
    @trio_raft.command
    def open(self, name: str) -> None:
        self.db.execute("insert into accounts (name, balance) values (?, 100)", [name])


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
def rehearse(production, tmp_path):
    """Returns the steps of a replay with this class, and how many commands it has checked."""

    def run(bank):
        with replay(production / "data/bank", bank(tmp_path / "bank.db"), migrate=True) as replayed:
            return list(replayed), replayed.checked

    return run


def with_migration(script):
    return type("Bank", (Bank,), {"migrations": [*Bank.migrations, script]})


def test_the_state_can_be_read_between_steps(production):
    shop = Shop()
    with replay(production / "data/shop", shop) as replayed:
        tea = [list(shop.stock["tea"]) for step in replayed if step.command]
    assert tea == [[100], [100], [100, 250], [100, 250], [100, 250], [100]]


def test_who_changed_a_row(production, monkeypatch, capsys):
    monkeypatch.chdir(production)
    monkeypatch.setitem(sys.modules, "bank", SimpleNamespace(Bank=Bank))
    exec(*blocks("testing", "Debug with production's history"), {})
    assert capsys.readouterr().out.partition("Bank.")[2] == "open(name='ada') [(0,)]\n"


def test_the_traceback_leads_into_the_failed_method(production):
    with replay(production / "data/shop", Shop()) as replayed:
        [step] = [step for step in replayed if step.error]
    traceback = step.error.__traceback__
    assert traceback.tb_next is None
    assert (traceback.tb_frame.f_code.co_name, traceback.tb_frame.f_locals["item"]) == ("sell", "rice")


def test_the_slow_method_comes_first(production, monkeypatch):
    monkeypatch.setattr(steps, "real_seconds", lambda: sum(elapsed))
    seconds = Counter()
    with replay(production / "data/shop", Shop()) as replayed:
        for step in replayed:
            seconds[type(step.command)] += step.seconds
    assert seconds.most_common(1) == [(Shop.count, 5)]


def test_a_rehearsal_times_the_migration(rehearse, monkeypatch):
    class SlowBank(with_migration("alter table accounts add column note")):
        def switch_version(self, entry):
            if entry.version == 3:
                elapsed.append(5)
                self.db.execute("update accounts set note = ''")

    monkeypatch.setattr(steps, "real_seconds", lambda: sum(elapsed))
    (*_, last), _ = rehearse(SlowBank)
    assert (last.version, last.seconds) == (3, 5)


class TidyBank(Bank):
    migrations = [*Bank.migrations, "alter table accounts add column until default 1"]

    def next_expiry(self):
        return self.db.execute("select min(until) from accounts").fetchone()[0] if self.state_version > 2 else None

    def expire(self, time):
        self.db.execute("update accounts set until = null")


@pytest.mark.parametrize("bank", [with_migration("alter table accounts add column note"), TidyBank])
def test_a_rehearsal_ends_with_the_migration_and_counts_what_it_has_checked(rehearse, bank):
    """Also if the migration makes something expire at once."""
    (*_, last), checked = rehearse(bank)
    assert (last.command, last.error, last.version, checked) == (None, None, 3, 2)


def test_a_rehearsal_raises_for_a_migration_that_fails(rehearse):
    with pytest.raises(trio_raft.StateMachineError, match="UNIQUE"):
        rehearse(with_migration("create unique index one on accounts (balance)"))


def test_a_rehearsal_says_where_a_changed_command_differs(rehearse):
    replayed, checked = rehearse(ChangedBank)
    first, _ = (step.difference for step in replayed if step.difference)
    assert re.search(r"the log has .*\(\?, 0\).* but the replay has .*\(\?, 100\)", first)
    assert checked == 0
