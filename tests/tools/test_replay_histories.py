"""``recovery.replay`` gives what the callers of real nodes have got, and changes nothing in their directories."""

import json
import os
import random
import threading
from itertools import pairwise
from pathlib import Path

import pytest
import trio

import trio_raft
from tests.replicated.conftest import few_placeholders, short_first_start
from tests.sqlite.test_operator_sql import sql
from tests.support.extent import seeds
from tests.support.formats import held_at
from tests.tools.replays import (
    Bank,
    BankWithNotes,
    Shop,
    ShopInGrams,
    call,
    cluster,
    contents,
    outcomes,
    record_shop,
    run,
    state,
    until,
)
from trio_raft import Snapshots
from trio_raft.__main__ import main
from trio_raft._storage.log_segments import segment_path
from trio_raft.recovery import recover, reject_entry, replay

__all__ = ["few_placeholders", "short_first_start"]

pytestmark = [pytest.mark.usefixtures("short_first_start"), pytest.mark.real_clock]


KEEP_ALL = Snapshots(keep=9)


def shop_command(draws):
    item = draws.choice(["tea", "jam", "rice"])
    seconds = draws.choice([-1.0, 0.0, 0.002])
    return draws.choice([Shop.put(item, [draws.randrange(9)]), Shop.take(item, 5), Shop.hold(item, seconds)])


def bank_command(draws):
    name = draws.choice(["ann", "bob"])
    return draws.choice([Bank.put(name, draws.randrange(-9, 9)), Bank.hold(name)])


async def drawn_calls(node, draws, draw_command):
    """Make calls with and without a session, and repeat some keys.  Returns the outcome of each command that ran."""
    got = []
    async with node.session() as session:
        for _ in range(25):
            command = draw_command(draws)
            if draws.random() < 0.3:
                key = await session.new_key()
                got.append(await call(session, command, key=key))
                assert got[-1] == await call(session, command, key=key)
            else:
                got.append(await call(draws.choice([node, session]), command))
    return got


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 20))
async def test_a_class_with_sessions_expiry_a_switch_and_a_follower(tmp_path, seed):
    draws = random.Random(seed)
    async with cluster(tmp_path, lambda _: Shop(), snapshots=KEEP_ALL) as [node]:
        got = await drawn_calls(node, draws, shop_command)
    async with cluster(tmp_path, lambda _: ShopInGrams(), learners=1, snapshots=KEEP_ALL) as [node, follower]:
        await node.migrate()
        of_follower = await drawn_calls(follower, draws, shop_command)
        await until(node, lambda shop: not shop.holds)
        await follower.barrier()
        final = state(node.machine)
    got += of_follower
    before = contents(tmp_path)
    shop = ShopInGrams()
    steps, checked = run(tmp_path / "n1", shop)
    assert got == outcomes(steps)
    assert (final, len(got)) == (state(shop), checked)
    assert {step.index for step in steps if step.has_expired}
    assert [later.command for earlier, later in pairwise(steps) if later.version > earlier.version] == [None]
    shop = ShopInGrams()
    steps, _ = run(tmp_path / "n2", shop)
    assert (of_follower, final) == (outcomes(steps)[-len(of_follower) :], state(shop))
    assert before == contents(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 20))
async def test_a_database_with_a_rejected_entry_a_migration_and_an_operators_sql(tmp_path, seed):
    draws = random.Random(seed)
    directory = tmp_path / "n1"
    with held_at(6), pytest.raises(trio_raft.StateMachineError) as stop:  # Later, no such command is logged.
        async with cluster(tmp_path, lambda _: Bank(tmp_path / "bank.db")) as [node]:
            earlier = await drawn_calls(node, draws, bank_command)
            await node.propose(Bank.crash())
    with pytest.raises(trio_raft.StateMachineError, match=r"the replay has ended.*MemoryError"):
        run(directory, Bank(tmp_path / "stops.db"))
    reject_entry(directory, index=stop.value.index, term=stop.value.term)
    async with cluster(tmp_path, lambda _: BankWithNotes(tmp_path / "bank.db"), snapshots=KEEP_ALL) as [node]:
        await node.migrate()
        await sql(node, "write", "update accounts set cents = 77, luck = random()")
        later = await drawn_calls(node, draws, bank_command)
        await until(node, lambda bank: bank.next_expiry() is None)
        rows = await node.query(Bank.rows())
    before = contents(directory)
    bank = BankWithNotes(tmp_path / "copy.db")
    steps, checked = run(directory, bank)
    rejected, operators, *rest = outcomes(steps)[len(earlier) :]
    assert (earlier, later, rows) == (outcomes(steps)[: len(earlier)], rest, bank.rows())
    assert "RejectedByOperator" in rejected[2]
    assert "cents = 77" in operators[0]
    assert checked > len(later)
    assert before == contents(directory)


@pytest.mark.slow
async def test_replay_compacted_log_and_backup(tmp_path):
    """It starts at the oldest snapshot that the log continues, or at the one that is given."""
    settings = Snapshots(keep=3, trailing_entries=60)
    async with cluster(tmp_path, lambda _: Shop(), snapshots=settings) as [node]:
        got = []
        for _ in range(4):
            got += [await call(node, Shop.put("tea", [1000] * 2000 + [1])) for _ in range(50)]
            newest = await node.snapshot()
        got += [await call(node, Shop.put("tea", [1])) for _ in range(3)]
    shop = Shop()
    with replay(tmp_path / "n1", shop) as steps:
        before = shop.stock["tea"]
        assert got[before:] == outcomes(list(steps))
    assert before in (50, 100, 150)
    assert got[200:] == outcomes(run(tmp_path / "n1", Shop(), backup=newest.name)[0])


@pytest.mark.soak
@pytest.mark.slow
async def test_replays_and_listings_beside_a_node_that_writes_and_compacts(tmp_path, capsys):
    """Each replay is a part of what the callers got, although the node removes its files meanwhile."""
    directory = tmp_path / "n1"
    got = []
    replayed = []

    def read():
        steps, _ = run(directory, Shop())
        assert main(["log", "inspect", str(directory), "--find", "amounts=[1]", "--json"]) == 0
        return steps

    async def write(node):
        while True:
            got.append(await call(node, Shop.put("tea" * 1000, [1])))

    settings = Snapshots(threshold_entries=40, trailing_entries=20)
    async with cluster(tmp_path, lambda _: Shop(), snapshots=settings) as [node], trio.open_nursery() as nursery:
        nursery.start_soon(write, node)
        for number in range(1, 51):
            await until(node, lambda _, wanted=10 * number: len(got) >= wanted)
            replayed += await trio.to_thread.run_sync(read)
            assert json.loads(capsys.readouterr().out)["log"] is None
        await until(node, lambda _: len(got) >= replayed[-1].result[0])
        nursery.cancel_scope.cancel()
    assert [got[step.result[0] - 1] for step in replayed] == outcomes(replayed)
    assert not segment_path(directory, 1).exists()
    threads = set(threading.enumerate())
    read()  # Once more without the node, which starts threads of its own.
    assert set(threading.enumerate()) <= threads
    assert [each.name for each in tmp_path.iterdir()] == ["n1"]
    if os.path.isdir("/proc/self/fd"):
        assert [each for each in Path("/proc/self/fd").iterdir() if each.resolve().is_relative_to(tmp_path)] == []


async def test_an_entry_without_a_quorum_has_no_step(tmp_path):
    async with cluster(tmp_path, lambda _: Shop(), learners=1) as [leader, follower]:
        await leader.add_member(follower.node_id, follower._server.config.own_address)
        got = [await call(leader, Shop.put("tea", [1]))]
        await leader.snapshot()  # So the directory shows that entry to be committed.
        await follower.aclose()
        ticket = await leader.submit(Shop.put("lost", [1]))
        while leader._server.journal.durable_index < ticket.index:  # noqa: ASYNC110
            await trio.sleep(0.005)
        assert got == outcomes(run(tmp_path / "n1", Shop())[0])


@pytest.mark.usefixtures("few_placeholders")
async def test_a_recovered_directory_has_the_random_values_of_the_old_cluster(tmp_path):
    got = await record_shop(tmp_path)
    recover([tmp_path / "n1"], to=tmp_path / "new", node_id="m", cluster_id="d", accept_data_loss=True)
    assert got == outcomes(run(tmp_path / "new", Shop())[0])
