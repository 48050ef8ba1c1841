"""A leader's SQL goes otherwise on its followers, and an operator obeys the messages (V7)."""

import re
from contextlib import ExitStack

import pytest
import trio

import trio_raft
from tests.replicated.doubts import SHORT_LOG, WITH_LOG, kept_files, lead, problems, rebuild
from tests.simulation.repair_operator import Command, first_command, run_command
from tests.sqlite.machines import plain_rows
from tests.support.formats import held_at
from trio_raft import command, query
from trio_raft.__main__ import main

pytestmark = pytest.mark.slow


def shop(*, has_function=True):
    """Without the function, it stands for a member with an older SQLite."""

    class Shop(trio_raft.ReplicatedSQLite):
        migrations = ["create table sales (number integer primary key, price)"]

        def connection_opened(self, db):
            if has_function:
                db.create_function("rounded", 1, round, deterministic=True)

        @command
        def sell(self, number: int) -> None:
            self.db.execute("insert into sales values (?, 1)", (number,))

        @command
        def sell_rounded(self, number: int) -> None:
            self.db.execute("insert into sales values (?, rounded(1.2)) -- private words", (number,))

        @command
        def raise_prices(self) -> None:
            self.db.execute("update sales set price = price + 1")

        @query
        def sales(self) -> list[int]:
            return [number for (number,) in self.db.execute("select number from sales")]

    return Shop


Shop, OlderShop = shop(), shop(has_function=False)


async def halt(cluster, *names):
    """These members halt at sale 2, of three.  Returns n1, which leads."""
    cluster.expect_divergence()
    await cluster.wait_leader()
    for name in names:
        await cluster.deploy(OlderShop, name, orderly=True)
    leader = await lead(cluster, "n1")
    for call in (Shop.sell(1), Shop.sell_rounded(2), Shop.sell(3)):
        await leader.propose(call)
    await trio.sleep(1)
    assert sorted(await problems(leader, "fenced")) == [*names]
    return leader


def damage(cluster, name):
    """On the node's own connection, because a write of another one would stop the node."""
    cluster.machines[name]._raft_database.writer.db.run("delete from sales where number = 1")


async def remedy_of(node):
    [remedy] = {each.remedy for each in (await problems(node, "fenced")).values()}
    return remedy


async def repair_as_told(node):
    """Returns the outcome of each command."""
    outcomes = []
    step = first_command(await remedy_of(node))
    while step:
        outcomes.append(await run_command(node, step))
        step = first_command(outcomes[-1].error)
        assert len(outcomes) <= 2, "the messages lead in a circle"
    return outcomes


async def check_serves(cluster, sales):
    await trio.sleep(2)
    await cluster.nodes["n3"].propose(Shop.sell(99))
    for node in cluster.nodes.values():
        assert await node.query(Shop.sales()) == [*sales, 99]
    assert len({*(await cluster.nodes["n2"].verify()).digests.values()}) == 1
    assert not await problems(cluster.nodes["n1"], "fenced")


def sales_in_kept_state(cluster, name, tmp_path):
    [data] = kept_files(cluster, name).values()
    (tmp_path / "kept").write_bytes(data)
    assert not main(["export", str(tmp_path / "kept"), str(tmp_path / "kept.db")])
    return [number for (number,) in plain_rows(tmp_path / "kept.db", "select number from sales")]


@pytest.mark.parametrize("director", ["n1", "n2"])
async def test_if_only_the_leader_accepts_a_statement_a_repair_keeps_all_writes(raft_cluster, director):
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        await halt(cluster, "n2", "n3")
        node = cluster.nodes[director]
        text = (await problems(node, "fenced"))["n3"].text
        assert re.search(r"sell_rounded in entry \d+ .*no such function: rounded", text)
        assert "private words" not in text
        with pytest.raises(ValueError, match="cannot be lifted"):
            await cluster.nodes["n2"].unfence()
        assert "n2 cannot be kept" in (await run_command(node, Command("n2", yes=True))).error

        question, done = await repair_as_told(node)
        assert not question.replaced
        assert (done.error, done.replaced) == ("", ["n2", "n3"])
        await check_serves(cluster, [1, 2, 3])


async def test_with_the_leaders_functions_the_followers_go_on(raft_cluster):
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        leader = await halt(cluster, "n2", "n3")
        assert re.search(
            "n2, n3 can use the leader's version of SQLite.*restart one member at", await remedy_of(leader)
        )
        for name in ("n2", "n3"):
            await cluster.kill(name)
            await cluster.deploy(Shop, name)
            await cluster.start(name)
            await trio.sleep(2)
        await check_serves(cluster, [1, 2, 3])


@pytest.mark.real_clock
async def test_the_rows_that_a_damaged_leader_has_lost_are_in_the_saved_states(raft_cluster, tmp_path):
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        cluster.expect_divergence()
        leader = await lead(cluster, "n1")
        await leader.propose(Shop.sell(1))
        damage(cluster, "n1")
        await leader.propose(Shop.raise_prices())
        await leader.propose(Shop.sell(2))
        await trio.sleep(1)
        assert "has changed 1 rows instead of 0" in (await problems(leader, "fenced"))["n2"].text

        question, done = await repair_as_told(leader)
        assert "copy any lost rows from there" in question.error
        assert "n2 keeps an earlier state" in done.output
        for number in await trio.to_thread.run_sync(sales_in_kept_state, cluster, "n2", tmp_path):
            await leader.propose(Shop.sell(number))
        await check_serves(cluster, [1, 2])


async def test_one_damaged_follower_is_repaired_without_a_question(raft_cluster):
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        cluster.expect_divergence()
        leader = await lead(cluster, "n1")
        await cluster.nodes["n3"].propose(Shop.sell(1))
        damage(cluster, "n3")
        await leader.propose(Shop.raise_prices())
        await leader.propose(Shop.sell(2))
        await trio.sleep(1)
        [done] = await repair_as_told(cluster.nodes["n3"])
        assert (done.error, done.replaced) == ("", ["n3"])
        await check_serves(cluster, [1, 2])


class NewerShop(Shop):
    migrations = [*Shop.migrations, "create table refunds (number)"]

    @command
    def raise_prices(self) -> None:
        self.db.execute("update sales set price = price + 2")


async def test_a_repair_in_a_deploy_needs_neither_equal_commands_nor_a_pause(raft_cluster):
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        cluster.expect_divergence()
        await cluster.wait_leader()
        await cluster.deploy(NewerShop, "n1", orderly=True)
        await cluster.nodes["n3"].propose(Shop.sell(1))
        damage(cluster, "n3")
        await cluster.nodes["n1"].propose(Shop.raise_prices())
        await trio.sleep(1)
        assert "code of" not in (await problems(cluster.nodes["n1"], "fenced"))["n3"].text
        [done] = await repair_as_told(cluster.nodes["n3"])
        assert (done.error, done.replaced, cluster.nodes["n1"].writes_paused) == ("", ["n3"], False)
        await check_serves(cluster, [1])


async def test_a_repair_ends_if_its_member_halts_again(raft_cluster):
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        leader = await halt(cluster, "n3")
        sales = [1, 2, 3]

        async def sell():
            while True:
                with trio.CancelScope(shield=True):
                    await leader.propose(Shop.sell_rounded(len(sales) + 1))
                    sales.append(len(sales) + 1)
                await trio.sleep(0.3)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(sell)
            [refused] = await repair_as_told(leader)
            nursery.cancel_scope.cancel()
        assert re.search("n3 has taken the right state, but .* Restart it with the leader's", refused.error)
        await cluster.kill("n3")
        await cluster.deploy(Shop, "n3")
        await cluster.start("n3")
        await check_serves(cluster, sales)


async def test_a_halted_member_that_falls_behind_the_log_saves_its_state_and_goes_on(raft_cluster):
    async with raft_cluster(Shop, SHORT_LOG) as cluster:
        leader = await halt(cluster, "n3")
        cluster.partition(["n3"])
        await trio.sleep(3)
        await leader.propose(Shop.sell(4))
        await leader.snapshot()
        await trio.sleep(1)
        cluster.heal()
        await trio.sleep(3)
        await check_serves(cluster, [1, 2, 3, 4])
        assert kept_files(cluster, "n3")


async def test_a_leader_that_is_down_is_brought_back_before_any_write_is_given_up(raft_cluster):
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        await halt(cluster, "n2", "n3")
        await cluster.kill("n1")
        await trio.sleep(5)
        remedy = await remedy_of(cluster.nodes["n2"])
        assert re.search("First bring back n1.*trio-raft repair.*Only if no member can ever apply", remedy)
        assert "unfence" not in remedy
        await cluster.start("n1")
        await trio.sleep(10)
        await repair_as_told(cluster.nodes["n2"])
        await check_serves(cluster, [1, 2, 3])


async def test_if_the_only_state_with_the_entry_is_lost_the_entry_is_rejected(raft_cluster):
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        cluster.expect_divergence()
        leader = await lead(cluster, "n1")
        await leader.propose(Shop.sell(1))
        damage(cluster, "n1")
        await leader.propose(Shop.raise_prices())
        await trio.sleep(1)
        await cluster.kill("n1")
        cluster._drop_storage(cluster.members["n1"])
        await cluster.start("n1")
        await trio.sleep(10)
        fenced = await problems(cluster.nodes["n1"], "fenced")
        assert sorted(fenced) == ["n1", "n2", "n3"]
        assert "repair" not in fenced["n1"].remedy
        for advice in (fenced["n1"].remedy, (await run_command(cluster.nodes["n2"], Command())).error):
            assert "stop all members, and run trio-raft reject on each but the entry's leader" in advice

        index, term = map(int, re.search(r"entry (\d+) of term (\d+)", fenced["n1"].text).groups())
        await cluster.kill(*cluster.ids)
        for name in ("n2", "n3"):
            cluster.reject(name, index=index, term=term)
        await cluster.start()
        await trio.sleep(10)
        await repair_as_told(cluster.nodes["n2"])
        await check_serves(cluster, [1])


async def test_a_member_whose_only_snapshot_is_from_before_format_7_is_rebuilt_and_repaired(raft_cluster):
    with ExitStack() as in_format_6:
        in_format_6.enter_context(held_at(6))
        async with raft_cluster(Shop, WITH_LOG) as cluster:
            cluster.expect_divergence()
            leader = await lead(cluster, "n1")
            await leader.propose(Shop.sell(1))
            for node in cluster.nodes.values():
                await node.barrier()
                await node.snapshot()
            await leader.propose(Shop.sell(2))
            in_format_6.close()
            await cluster.until(lambda: all(each.host.records_effects for each in cluster.servers()), "format 7")
            await leader.propose(Shop.sell(3))
            await rebuild(cluster, Shop, "n2", "n3")
            assert await cluster.nodes["n3"].query(Shop.sales()) == [1, 2, 3]

            leader = await lead(cluster, "n1")
            damage(cluster, "n3")
            await leader.propose(Shop.raise_prices())
            await trio.sleep(1)
            [done] = await repair_as_told(leader)
            assert done.replaced == ["n3"]
            await rebuild(cluster, Shop, "n3")
            await check_serves(cluster, [1, 2, 3])
