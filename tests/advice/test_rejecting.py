"""An operator obeys the messages that offer ``reject``, ``accept_replay``, ``recover`` or an empty directory."""

import math
import re
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import attrs
import pytest
import trio

import trio_raft
from tests.replicated.conftest import SMALL_LOG, short_first_start, until_released
from tests.replicated.doubts import WITH_LOG, income, lead, ledger, left_in_doubt, pay, problems
from tests.scenarios.test_cluster_identity import grow_and_wipe, wipe
from tests.sqlite.test_guards import Old, Unguarded
from tests.support.formats import held_at
from tests.support.ports import held_ports
from tests.support.scenario import running_scenario
from trio_raft import ConfigurationError, MachineStalled, RecoveryRefused
from trio_raft.__main__ import main
from trio_raft._recovery.rejecting import set_mark
from trio_raft._runtime.environment import Worker
from trio_raft._server.machine.reject_command import reject_command
from trio_raft._sqlite.file import runtimes
from trio_raft._transport.frames import MAX_TEXT
from trio_raft._types.reject_advice import advice_for_hang
from trio_raft.events import Fenced, Quarantined
from trio_raft.testing._cluster import DIRECTORY

__all__ = ["short_first_start"]

ROOT = Path(__file__).parents[2]
Ledger = ledger()

HANG = str(MachineStalled("apply", 10.0, reject_command="trio-raft reject"))
"""What a hung member logs.  A simulation has no watchdog thread, which finds the command."""


def says(text, *steps):
    """Require these steps in this order, and that each section of the manual which the text names exists."""
    assert re.search(".*".join(map(re.escape, steps)), str(text), re.DOTALL), text
    for page, section in re.findall(r"(docs/\S+\.md), '([^']+)'", str(text)):
        assert f"# {section}\n" in (ROOT / page).read_text()


def mark(cluster, name, ticket, *, undo=False):
    """Unlike ``cluster.reject``, this does not tell the simulator that no member may apply the entry."""
    set_mark(DIRECTORY, index=ticket.index, term=ticket.term, undo=undo, files=cluster.disks[name])


async def hang(cluster, *names):
    """After a payment of 1, a payment of 10 hangs on these members.  n1 leads."""
    leader = await lead(cluster, "n1")
    await pay(leader, 1)
    await trio.sleep(1)
    for name in names:
        cluster.workers[name].stall(math.inf, Worker.MACHINE)
    ticket = await leader.submit(Ledger.pay(10))
    await trio.sleep(15)
    assert set(await problems(leader, "machine_stalled")) == set(names)
    return ticket


async def kill(cluster, *names):
    await cluster.kill(*names)
    for name in names:
        cluster.workers[name].mend()


async def assert_all_have(cluster, amount):
    leader = await cluster.wait_leader()
    assert [await income(node) for node in cluster.nodes.values()] == [amount] * 3
    assert not (await leader.verify()).diverged


# ------------------------------------------------------------------------------------------------ a hung command


@held_at(6)
async def test_a_call_that_is_slow_on_all_members_is_awaited(raft_cluster):
    async with raft_cluster(Ledger, WITH_LOG) as cluster:
        await hang(cluster, *cluster.ids)
        says(HANG, "Wait if the call is only slow", "restart", "reject the entry")
        for workers in cluster.workers.values():
            workers.mend()
        await assert_all_have(cluster, 11)


async def test_a_member_that_hangs_alone_is_only_restarted(raft_cluster):
    async with raft_cluster(Ledger, WITH_LOG) as cluster:
        await (await hang(cluster, "n3")).wait()
        says(HANG, "If other members still serve, restart this one", "Only if no member serves")
        await kill(cluster, "n3")
        await cluster.start()
        await assert_all_have(cluster, 11)


@held_at(6)
async def test_an_entry_that_hangs_all_members_is_rejected(raft_cluster):
    async with raft_cluster(Ledger, WITH_LOG) as cluster:
        ticket = await hang(cluster, *cluster.ids)
        says(HANG, "Only if no member serves, kill all members, and reject the entry on each")
        await kill(cluster, *cluster.ids)
        for name in cluster.ids:
            cluster.reject(name, index=ticket.index, term=ticket.term)
        await cluster.start()
        await assert_all_have(cluster, 1)


async def test_the_refusal_of_one_member_saves_an_entry_that_hangs_the_majority(raft_cluster):
    async with raft_cluster(Ledger, WITH_LOG) as cluster:
        ticket = await hang(cluster, "n2", "n3")
        await ticket.wait()
        says(HANG, "kill all members, and reject the entry on each", "If one refuses, start none", "docs/runbook.md")
        await kill(cluster, *cluster.ids)
        mark(cluster, "n3", ticket)
        mark(cluster, "n2", ticket)
        with pytest.raises(RecoveryRefused) as refusal:
            mark(cluster, "n1", ticket)
        says(refusal.value, "n1 has applied", "'If a member has applied the entry'")
        says((ROOT / "docs/runbook.md").read_text(), "# If a member has applied the entry", "`--undo`")
        for name in "n2", "n3":
            mark(cluster, name, ticket, undo=True)
        await cluster.start()
        await assert_all_have(cluster, 11)


def test_the_advice_fits_into_the_status_with_a_long_path():
    assert len(advice_for_hang(reject_command(Path("/" + "d" * 150), 10**12, 10**6))) <= MAX_TEXT


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("passed", [["n3"], ["n2", "n3"]])
async def test_members_that_cannot_undo_a_rejection_are_replaced_one_at_a_time(raft_cluster, passed):
    async with raft_cluster(Ledger, left_in_doubt(WITH_LOG)) as cluster:
        cluster.expect_divergence()
        ticket = await hang(cluster, *passed)
        await ticket.wait()
        await kill(cluster, *passed)
        for name in passed:
            cluster.reject(name, index=ticket.index, term=ticket.term)
        await cluster.start()
        await trio.sleep(10)
        await pay(await cluster.wait_leader(), 100)
        await cluster.kill(*passed)
        for name in passed:
            with pytest.raises(RecoveryRefused) as refusal:
                mark(cluster, name, ticket, undo=True)
            says(refusal.value, "Keep the data directory", "start all members", "verify", "repair --keep")
            says(refusal.value, "with a member that has applied the entry, even against a majority")
        await cluster.start()
        await trio.sleep(10)
        assert (await (await cluster.wait_leader()).verify()).diverged
        await trio.sleep(5)
        if "n1" in await problems(cluster.nodes["n1"], "fenced"):
            await cluster.nodes["n1"].unfence()
            await trio.sleep(1)  # The leader learns of it with its next heartbeat.
        await lead(cluster, "n1")
        for name in passed:
            await cluster.restart(name, disk="wiped")
            await trio.sleep(10)
        await assert_all_have(cluster, 111)


# ------------------------------------------------------------------------------------------------ a halted member


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("halted", [["n1"], ["n1", "n2", "n3"]])
@held_at(6)
async def test_only_status_offers_to_reject_the_entry_of_a_halted_member(raft_cluster, halted):
    async with raft_cluster(Old, left_in_doubt(WITH_LOG)) as cluster:
        cluster.expect_divergence()
        await (await cluster.wait_leader()).propose(Old.add("before"))
        await trio.sleep(1)
        await cluster.kill("n3")  # This holds the migration back.
        await cluster.deploy(Unguarded, *halted)
        ticket = await (await cluster.wait_leader()).submit(Old.add("during"))
        await trio.sleep(3)
        await cluster.start("n3")
        await trio.sleep(10)
        node = cluster.nodes["n1"]
        [logged] = [event for _, event in node.recent_events() if isinstance(event, Fenced)]
        says(logged, "Add the guard", "go back to the earlier code", "'A missing guard'")
        assert "accept_replay" not in str(logged)
        fenced = await problems(node, "fenced")
        assert sorted(fenced) == halted
        await cluster.kill(*halted)
        if len(fenced) == 3:
            assert fenced["n1"].remedy.endswith(f"restart all with accept_replay={ticket.index}")
            config_of = cluster._config_of
            cluster._config_of = lambda each: attrs.evolve(config_of(each), accept_replay=ticket.index)
        else:
            await cluster.deploy(Old, *halted)
        await cluster.start()
        await cluster.wait_leader()
        kept = [] if len(fenced) == 3 else ["during"]
        for node in cluster.nodes.values():
            assert await node.query(Old.titles()) == ["first", "before", *kept]


# ------------------------------------------------------------------------------------------------ quarantine


async def test_a_quarantined_member_is_emptied_once_another_serves_the_right_data(autojump_clock):
    async with running_scenario(3, start=False) as cluster:
        founders, others = await grow_and_wipe(cluster, 1)
        cluster.other_cluster = founders
        cluster.partition(founders, others)
        await cluster.start("n1", members=founders)
        await cluster.elected("n1")
        cluster.heal()
        await trio.sleep(10)
        [event] = cluster.seen("n1", Quarantined)
        says(event, "Keep its data directory", "Check with trio-raft status", "and then follow", "'Quarantine'")
        assert (await cluster.nodes["n2"].status()).leader in others
        assert cluster.commands("n2") == [b"kept"]
        await wipe(cluster, "n1")
        cluster.other_cluster = ()
        await cluster.start("n1", members=[])
        await cluster.converged()
        assert [cluster.commands(name) for name in cluster.ids] == [[b"kept"]] * 3


# ------------------------------------------------------------------------------------------------ real directories


class UnguardedLedger(Ledger):
    """Its members stop at a refused rebuild, as a single node does, and are not fenced."""

    guards_state = False


@pytest.fixture
def configs(tmp_path, short_first_start):
    with held_ports(3) as ports:
        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
        shared = {"cluster_id": "test", "members": members, "limits": SMALL_LOG}
        yield [trio_raft.Config(node_id=name, data_directory=tmp_path / name, **shared) for name in members]


def volume(config):
    """The directory of the member's database."""
    return config.data_directory.with_suffix(".volume")


@asynccontextmanager
async def opened(configs):
    async with AsyncExitStack() as stack:
        nodes = []
        for config in configs:
            volume(config).mkdir(exist_ok=True)
            machine = UnguardedLedger(volume(config) / "ledger.db")
            nodes.append(await stack.enter_async_context(trio_raft.open_node(config, machine)))
        yield nodes
    for config in configs:
        await until_released(config)


async def pay_on_all(configs):
    async with opened(configs) as nodes:
        await nodes[0].wait_leader()
        await pay(nodes[0], 10)
        for node in nodes:
            await node.barrier()


async def assert_all_start_with_the_payment(configs):
    async with opened(configs) as nodes:
        await nodes[0].wait_leader()
        assert [await income(node) for node in nodes] == [10] * 3
        assert not (await nodes[0].verify()).diverged


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_lost", [False, True])
async def test_all_members_rebuild_a_missing_database_by_each_way_of_the_error(configs, monkeypatch, is_lost):
    await pay_on_all(configs)
    earlier_versions = runtimes.present_runtime
    monkeypatch.setattr(runtimes, "present_runtime", lambda: "SQLite 9.0.0 and Python 3.99")
    accepted = []
    for config in configs:
        away = volume(config).rename(config.data_directory.with_suffix(".away"))
        with pytest.raises(ConfigurationError) as refusal:
            await pay_on_all([config])
        await until_released(config)
        says(refusal.value, "mount it", "earlier versions", "accept_replay", "'A refused rebuild'")
        if is_lost:
            accepted.append(int(re.search(r"accept_replay=(\d+)", str(refusal.value))[1]))
        else:
            volume(config).rename(config.data_directory.with_suffix(".hidden"))
            away.rename(volume(config))
    if is_lost:
        configs = [attrs.evolve(each, accept_replay=index) for each, index in zip(configs, accepted, strict=True)]
    else:
        monkeypatch.setattr(runtimes, "present_runtime", earlier_versions)
    await assert_all_start_with_the_payment(configs)


@pytest.mark.real_clock
async def test_recover_asks_for_the_volumes_of_the_other_members_first(configs, capsys):
    await pay_on_all(configs)
    assert main(["recover", str(configs[0].data_directory)]) == 0
    says(
        capsys.readouterr().out, "volumes are mounted", "start those members", "Only if no majority can ever run again"
    )
    await assert_all_start_with_the_payment(configs)
