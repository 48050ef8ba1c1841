"""A recovered database still knows its switches, the commands of its earlier classes, and its failed statements."""

from contextlib import asynccontextmanager

import pytest

import trio_raft
from tests.support.ports import held_ports
from trio_raft import MethodFailed, recovery

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]

REVIEWS = "create table reviews (stars)"
FAILS_WITH_ORDERS = "create table copies (id check (id < 0)); insert into copies select id from orders"


def release(*scripts, table="reviews"):
    class Shop(trio_raft.ReplicatedSQLite):
        migrations = ["create table orders (id)", *scripts]

        @trio_raft.command
        def add(self) -> None:
            self.db.execute(f"insert into {table} values (5)")

        @trio_raft.query
        def count(self) -> int:
            return self.db.execute(f"select count(*) from {table}").fetchone()[0]

    return Shop


@asynccontextmanager
async def opened(code, directory):
    with held_ports(1) as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id=directory.name, members=members, data_directory=directory)
        async with trio_raft.open_node(config, code(f"{directory}.db")) as node:
            await node.wait_leader()
            yield node


def recover(directory, **options):
    target = directory.with_name(f"{directory.name}-recovered")
    recovery.recover([directory], to=target, node_id="n1", cluster_id=target.name, accept_data_loss=True, **options)
    return target


async def fail_to_add(code, directory):
    """Run a command whose table is missing, and return its index."""
    async with opened(code, directory) as node:
        with pytest.raises(MethodFailed, match="no such table"):
            await node.propose(code.add())
        return node.statistics().commit_index


async def add_and_count(code, directory):
    async with opened(code, directory) as node:
        await node.propose(code.add())
        return await node.query(code.count())


@pytest.mark.parametrize("rewinds", [False, True])
async def test_a_failed_command_stays_failed_with_the_migration_that_mends_it(tmp_path, rewinds):
    index = await fail_to_add(release(), tmp_path / "shop")
    recovered = recover(tmp_path / "shop", as_of=index if rewinds else None)
    assert await add_and_count(release(REVIEWS), recovered) == 1


async def test_a_command_that_came_with_its_migration_is_rejected_again(tmp_path):
    class Shop(release(f"{REVIEWS}; {FAILS_WITH_ORDERS}", table="orders")):
        @trio_raft.command
        def review(self) -> None:
            self.db.execute("insert into reviews values (5)")

    await add_and_count(release(table="orders"), tmp_path / "shop")
    async with opened(Shop, tmp_path / "shop") as node:
        with pytest.raises(trio_raft.Rejected):
            await node.propose(Shop.review())
    (tmp_path / "shop" / "failures.notes").unlink(missing_ok=True)  # They would excuse the command, too.
    assert await add_and_count(Shop, recover(tmp_path / "shop")) == 2


async def test_the_note_of_a_lost_failure_rejects_no_later_command(tmp_path):
    index = await fail_to_add(release(), tmp_path / "shop")
    assert await add_and_count(release(REVIEWS), recover(tmp_path / "shop", as_of=index - 1)) == 1


@pytest.mark.usefixtures("in_format_6")
async def test_a_missing_guard_is_still_found(tmp_path):
    await add_and_count(release(table="orders"), tmp_path / "shop")
    await fail_to_add(release(table="misspelt"), tmp_path / "shop")
    with pytest.raises(trio_raft.RaftError, match="Add the guard"):
        await add_and_count(release(REVIEWS), recover(tmp_path / "shop"))


async def test_damaged_notes_do_not_stop_a_recovery(tmp_path):
    await fail_to_add(release(), tmp_path / "shop")
    for name in ("commands.notes", "failures.notes", "versions.notes"):
        (tmp_path / "shop" / name).write_bytes(b"damaged")
    await fail_to_add(release(), recover(tmp_path / "shop"))


async def add_order(code, directory):
    """Return the index of a new order."""
    async with opened(code, directory) as node:
        await node.propose(code.add())
        return node.statistics().commit_index


@pytest.mark.parametrize("rewinds", [False, True])
async def test_a_failing_migration_is_tried_first_and_stops_no_recovered_node(tmp_path, rewinds):
    index = await add_order(release(table="orders"), tmp_path / "shop")
    recovered = recover(tmp_path / "shop", as_of=index if rewinds else None)
    assert await add_and_count(release(FAILS_WITH_ORDERS, table="orders"), recovered) == 2


async def test_a_lost_switch_does_not_rule_out_the_earlier_class(tmp_path):
    earlier = release(table="orders")
    index = await add_order(earlier, tmp_path / "shop")
    await add_order(release(REVIEWS, table="orders"), tmp_path / "shop")
    assert await add_and_count(earlier, recover(tmp_path / "shop", as_of=index)) == 2
