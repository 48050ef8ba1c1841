"""What a deploy's migration makes writes wait for: the members' versions, and the page cache."""

import sqlite3
import subprocess
import sys
from contextlib import closing

import attrs
import pytest
import trio

import trio_raft
from tests.sqlite.machines import Sql, with_migrations
from trio_raft._server.deploys.version_switch import VersionSwitch
from trio_raft.testing import ClusterSettings

ORDERS = "create table orders (item)"
NOTE = "alter table orders add column note"
REAL = ClusterSettings(snapshots=trio_raft.Snapshots(), limits=trio_raft.Limits(), heals=False)


class Shop(Sql):
    migrations = [ORDERS]

    @trio_raft.command
    def order(self) -> None:
        self.db.execute("insert into orders (item) values ('tea')")


class NewShop(Shop):
    migrations = [ORDERS, NOTE]

    @trio_raft.command
    def order(self) -> None:
        self.db.execute("insert into orders (item, note) values ('tea', '')")


@pytest.mark.soak
@pytest.mark.slow
async def test_a_new_leader_awaits_no_version_from_the_member_that_has_closed(raft_cluster):
    later = with_migrations(ORDERS, f"{NOTE}; update orders set note = ''")
    async with raft_cluster(with_migrations(ORDERS), REAL) as cluster:
        old = await cluster.wait_leader()
        await old.propose(Sql.run("select 1"))
        others = [member for member in cluster.ids if member != old.node_id]
        for member in others:
            await cluster.deploy(later, member)
        await trio.sleep(2)
        began = trio.current_time()
        await old.aclose()
        await cluster.nodes[others[0]].propose(Sql.run("insert into orders values ('tea')"))
        assert trio.current_time() - began < 0.3
        await cluster.deploy(later, old.node_id)
        await cluster.start(old.node_id)
        assert await (await cluster.wait_leader()).migrate() == 3


@pytest.mark.soak
@pytest.mark.slow
async def test_a_handover_after_a_full_restart_still_awaits_the_migration(raft_cluster):
    """Otherwise the new command would run before its column exists, and halt every member."""
    async with raft_cluster(Shop, REAL) as cluster:
        await (await cluster.wait_leader()).propose(Shop.order())
        await trio.sleep(2)
        for member in cluster.ids:
            await cluster.nodes[member].aclose()
        for member in cluster.ids:
            await cluster.deploy(NewShop, member)
        for member in cluster.ids:
            await cluster.start(member)
        async with trio.open_nursery() as nursery:
            for node in cluster.nodes.values():
                nursery.start_soon(node.propose, NewShop.order())
            await (await cluster.wait_leader()).transfer_leadership()
        assert await (await cluster.wait_leader()).query(Sql.rows("select count(note) from orders")) == [(3,)]


@pytest.mark.gate_cases(4)
@pytest.mark.slow
@pytest.mark.parametrize(
    "difference", ["no handover", "a handover in an earlier term", "no member", "no failure", "a known version"]
)
async def test_a_predecessor_has_left_only_if_every_sign_says_so(raft_cluster, monkeypatch, difference):
    """A leader that takes it for gone too early lets a command run before its migration."""
    async with raft_cluster(Shop, REAL) as cluster:
        old = await cluster.wait_leader()
        await old.propose(Shop.order())
        await old.aclose()
        await trio.sleep(2)
        server = (await cluster.wait_leader())._server
        leadership = server.leadership
        predecessor = leadership.followers[old.node_id]
        switch = VersionSwitch(server, leadership, nursery=None)
        assert switch._has_predecessor_left()
        with monkeypatch.context() as patch:
            match difference:
                case "no handover":
                    patch.setattr(server.candidacy, "ordered_by", None)
                case "a handover in an earlier term":
                    patch.setattr(server.candidacy, "ordered_term", leadership.term - 1)
                case "no member":
                    patch.delitem(leadership.followers, old.node_id)
                case "no failure":
                    patch.setattr(predecessor, "failures", 0)
                case "a known version":
                    patch.setattr(predecessor, "reply", attrs.evolve(predecessor.reply, state_version=2))
            assert not switch._has_predecessor_left()


def cache_sizes(opening):
    """The size of the commands' page cache during a migration, and after it."""
    sizes = []

    class Watching(Shop):
        def connection_opened(self, db):
            db.executescript(opening)

        def switch_version(self, entry):
            sizes.extend(self.db.run("pragma cache_size"))

    machine = Watching(":memory:")
    host = machine._raft_host()
    machine._raft_open().take_format(4, trio_raft.Committed(1, 1, None, version=1))
    host.switch_version(trio_raft.Committed(2, 1, None, version=2))
    sizes.extend(machine._raft_open().writer.db.run("pragma cache_size"))
    return [size for (size,) in sizes]


def test_a_migration_borrows_a_larger_cache():
    with closing(sqlite3.connect(":memory:")) as db:
        [usual] = db.execute("pragma cache_size").fetchone()
    assert cache_sizes("pragma cache_size") == [-32 * 1024, usual]


@pytest.mark.parametrize("size", [-2000, 50, -100_000])
def test_a_migration_keeps_the_programs_cache(size):
    assert cache_sizes(f"PRAGMA main.Cache_Size = {size}") == [size, size]


@pytest.mark.soak
@pytest.mark.real_clock
@pytest.mark.slow
def test_a_migration_keeps_its_cache_under_a_heap_limit():
    """The limit holds for the whole process, and cannot be lifted."""
    program = f"from {__name__} import cache_sizes; print(len(set(cache_sizes('pragma hard_heap_limit = {16 << 20}'))))"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, check=True).stdout == b"1\n"
