"""One cluster under one name: lost founders, a repeated init, logs that diverge, and servers that come back."""

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import running_scenario
from trio_raft import IncarnationRefused
from trio_raft.abc import SaveBootstrap
from trio_raft.events import Quarantined


async def grow_and_wipe(cluster, count):
    """The first servers found the cluster, add the others, and lose their disks."""
    founders, others = cluster.ids[:count], cluster.ids[count:]
    await cluster.start(*founders, members=founders)
    leader = await cluster.elected()
    await cluster.start(*others, members=[])
    await leader.change_members({name: f"{name}:1" for name in cluster.ids})
    await cluster.write(leader, b"kept")
    await cluster.converged()
    await wipe(cluster, *founders)
    await cluster.elected()
    return founders, others


async def wipe(cluster, *names):
    await cluster.kill(*names)
    for name in names:
        cluster.replace_disk(name)


async def assert_serves_nothing(node):
    for call in (node.wait_leader, lambda: node.propose(b"x"), lambda: node.read(id, consistency="stale")):
        with pytest.raises(IncarnationRefused, match="is quarantined"):
            await call()


def admit_automatically(cluster):
    cluster.adjust_config = lambda config: attrs.evolve(config, admission="automatic")


@pytest.mark.soak
@pytest.mark.parametrize(
    ("count", "has_leader"),
    [(1, False), pytest.param(2, True, marks=pytest.mark.soak), *extent([], [(1, True), (2, False), (3, True)])],
)
async def test_wiped_founders_rejoin(autojump_clock, count, has_leader):
    """Founders are warned when the cluster outgrows them, and rejoin it after all have lost their disks (O3)."""
    async with running_scenario(2 * count + 1, start=False) as cluster:
        founders, others = await grow_and_wipe(cluster, count)
        assert [name for name in cluster.ids if cluster.seen(name, trio_raft.CannotReturn)] == list(founders)
        if not has_leader:
            await cluster.kill(others[0])
            await trio.sleep(5)
        await cluster.start(*founders, members=founders)
        if not has_leader:
            with pytest.raises(trio_raft.NoLeader, match="knows no leader"):
                await cluster.nodes["n1"].propose(b"refused")
            await cluster.start(others[0], members=[])
        await cluster.converged()
        assert cluster.commands("n1") == [b"kept"]


@pytest.mark.soak
@pytest.mark.parametrize("count", extent([1], [1, 2]))
async def test_second_cluster_gives_way(autojump_clock, count):
    """A second cluster ends when the first reaches it, and cannot stop the first by adding its members (O3)."""
    async with running_scenario(2 * count + 1, start=False) as cluster:
        founders, others = await grow_and_wipe(cluster, count)
        cluster.other_cluster = founders
        cluster.partition(founders, others)
        await cluster.start(*founders, members=founders)
        second = await cluster.elected(*founders)
        cluster.heal()
        with pytest.raises(trio_raft.RaftError):
            await second.add_member(others[0], f"{others[0]}:1")
        await trio.sleep(2)
        leader = await cluster.elected(*others)
        await cluster.write(leader, b"goes on")
        assert {event.member for event in cluster.seen(leader.node_id, Quarantined)} == set(founders)
        for name in founders:
            await assert_serves_nothing(cluster.nodes[name])


@pytest.mark.soak
async def test_lone_founder_finds_the_cluster_that_removed_it(autojump_clock):
    """Nobody dials a removed founder, but it asks the servers in ``join`` (O3)."""
    async with running_scenario(start=False) as cluster:
        await grow_and_wipe(cluster, 1)
        await cluster.nodes["n2"].remove_member("n1")
        await trio.sleep(3)
        cluster.other_cluster = ["n1"]
        await cluster.start("n1", members=["n1"])
        await cluster.elected("n1")
        await cluster.kill("n1")
        await cluster.start("n1", members=[])
        await trio.sleep(2)
        await assert_serves_nothing(cluster.nodes["n1"])


@pytest.mark.soak
async def test_leftover_does_not_stop_a_rebuilt_cluster(autojump_clock):
    """A member of a cluster that was given up cannot be elected, so nobody gives way to it (O3)."""
    async with running_scenario(start=False) as cluster:
        cluster.other_cluster = cluster.ids
        await cluster.start()
        await cluster.converged()
        await cluster.kill("n3")
        await wipe(cluster, "n1", "n2")
        cluster.other_cluster = ["n3"]
        await cluster.start("n1", "n2", members=["n1", "n2"])
        leader = await cluster.elected()
        await cluster.start("n3")
        await trio.sleep(5)
        assert cluster.seen("n1", trio_raft.PeerRefused)
        await cluster.write(leader, b"goes on")


@pytest.mark.soak
async def test_second_cluster_that_has_grown(autojump_clock):
    """Members that the first cluster does not know give way with their founder, which can then return (O3)."""
    async with running_scenario(5, start=False) as cluster:

        async def begin_with(*others):
            await cluster.start("n1", members=["n1"])
            leader = await cluster.elected("n1")
            await cluster.start(*others, members=[])
            await leader.change_members({name: f"{name}:1" for name in ("n1", *others)})
            await trio.sleep(1)

        await begin_with("n2", "n3")
        await cluster.kill("n2", "n3")
        await wipe(cluster, "n1")
        cluster.other_cluster = ["n1", "n4", "n5"]
        await begin_with("n4", "n5")
        await cluster.start("n2", "n3", members=[])
        await trio.sleep(8)
        for name in ("n1", "n4", "n5"):
            await assert_serves_nothing(cluster.nodes[name])
        await wipe(cluster, "n1")
        cluster.other_cluster = ["n4", "n5"]
        await cluster.start("n1", members=[])
        await cluster.write(await cluster.elected("n2", "n3"), b"goes on")
        await cluster.until(lambda: cluster.commands("n1") == [b"goes on"])


@pytest.mark.parametrize(
    ("living", "is_cut_off"),
    extent([(["n1"], False), (["n1", "n2"], True)], [(["n1"], False), (["n1", "n2"], False), (["n1", "n2"], True)]),
)
async def test_init_on_a_new_server(autojump_clock, living, is_cut_off):
    """After ``init``, a server gives way to the cluster in ``join`` also if that has never heard of it (O3)."""
    async with running_scenario(start=False) as cluster:
        await cluster.start(*living, members=living)
        await cluster.elected()
        await cluster.kill(*living)
        await cluster.start(*living, members=[])
        leader = await cluster.elected()
        cluster.write_to_disk("n3", [SaveBootstrap({"n3": "first"}, True)], incarnation="first")
        cluster.other_cluster = ["n3"]
        if is_cut_off:
            cluster.partition(living, ["n3"])
        await cluster.start("n3", members=[])
        if is_cut_off:
            await cluster.elected("n3")
            cluster.heal()
            await trio.sleep(5)
        await assert_serves_nothing(cluster.nodes["n3"])
        await trio.sleep(3)
        await cluster.write(leader, b"goes on")


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(
    "then",
    extent(["snapshot", "it is elected"], ["same leader", "next leader", "snapshot", "it is elected"]),
)
async def test_member_whose_log_diverged(autojump_clock, then):
    """After a restored directory has cost a write, the member that has it serves nothing, even if restarted (O4)."""
    async with running_scenario(start=False, snapshots=trio_raft.Snapshots(trailing_entries=0)) as cluster:

        async def run_only(*names, commands=()):
            await cluster.kill(*cluster.ids)
            await cluster.start(*names)
            leader = await cluster.elected()
            await cluster.write_many(leader, commands)
            await trio.sleep(1)
            return leader

        cluster.other_cluster = cluster.ids
        await cluster.start()
        await cluster.converged()
        backup = cluster.disks["n2"].snapshot()
        await run_only("n1", "n2", commands=[b"lost"])
        if then == "it is elected":
            await run_only("n1", "n2")
        await cluster.kill("n1", "n2")
        cluster.replace_disk("n2", backup)
        # The history splits here: n2 and n3 go on without the write.
        cluster.other_cluster = ["n1"]
        for member in cluster.members.values():
            member.is_wrong = True
        cluster.acknowledged.clear()
        # The checker of their history has seen no commit yet, so they must not start with a saved commit index.
        n2, n3 = cluster.members["n2"], cluster.members["n3"]
        n2.drops_commit_index = n3.drops_commit_index = True
        leader = await run_only("n2", "n3", commands=[b"a", b"b", b"c"])
        n2.drops_commit_index = n3.drops_commit_index = False
        if then == "next leader":
            leader = await run_only("n2", "n3")
        elif then == "snapshot":
            await leader.snapshot()
        cluster.favoured = "n1"
        await cluster.start("n1")
        if then == "it is elected":
            # It gets their votes across the split.
            cluster.other_checker.invariants.truth.voters = cluster.invariants.truth.voters
            await cluster.restart("n2", "n3")
        await trio.sleep(6)
        await assert_serves_nothing(cluster.nodes["n1"])
        leader = await cluster.elected("n2", "n3")
        await cluster.write(leader, b"goes on")
        assert {event.member for event in cluster.seen(leader.node_id, Quarantined)} == {"n1"}
        await cluster.kill(*cluster.ids)
        await cluster.start("n1")
        await assert_serves_nothing(cluster.nodes["n1"])
        assert b"lost" in [command for _, command in cluster.stored("n1")]


@pytest.mark.soak
async def test_scale_up_with_empty_volumes(autojump_clock):
    """Removed servers that start with empty directories and the first list of members ask to join (O1)."""
    async with running_scenario(start=False) as cluster:
        admit_automatically(cluster)
        await cluster.start()
        leader = await cluster.elected()
        for name in cluster.others(leader):
            await leader.remove_member(name)
            await wipe(cluster, name)
        await trio.sleep(3)
        await cluster.start(*cluster.others(leader))
        await cluster.until(lambda: [member.role for member in leader.members.values()] == ["voter"] * 3)


@pytest.mark.soak
@pytest.mark.parametrize("was_down", extent([True], [False, True]))
async def test_scale_up_with_a_kept_volume(autojump_clock, was_down):
    """A removed server that is started again and again comes back by ``add_member``, and only by that (M6)."""
    async with running_scenario(start=False) as cluster, trio.open_nursery() as nursery:

        async def supervise():
            while True:
                await cluster.stopped(name)
                await trio.sleep(1)
                await cluster.start(name)

        admit_automatically(cluster)
        await cluster.start()
        leader = await cluster.converged()
        name = cluster.others(leader)[0]
        if was_down:
            await cluster.kill(name)
        await leader.remove_member(name)
        await cluster.write(leader, b"meanwhile")
        await trio.sleep(3)
        nursery.start_soon(supervise)
        await trio.sleep(8)
        assert name not in leader.members
        await leader.add_member(name, f"{name}:1")
        nursery.cancel_scope.cancel()
        assert (leader.members[name].role, cluster.commands(name)) == ("voter", [b"meanwhile"])


@pytest.mark.soak
async def test_wait_that_has_begun_learns_of_a_refusal(autojump_clock):
    """``wait_leader`` raises IncarnationRefused also if it was called before the refusal (O1)."""
    async with running_scenario(heals=False) as cluster:
        await cluster.elected()
        await wipe(cluster, "n2", "n3")
        await cluster.start("n2", "n3")
        with pytest.raises(IncarnationRefused):
            await cluster.nodes["n3"].wait_leader()


async def test_founder_does_not_dial_itself(autojump_clock, monkeypatch):
    """Its own address in ``join`` is no rival, however it is spelled (O3)."""
    dialled = []

    async def look_at(_server, address):
        dialled.append(address)

    monkeypatch.setattr("trio_raft._server.members.rivals._look_at", look_at)
    async with running_scenario(1, start=False) as cluster:
        await cluster.start()
        await cluster.elected()
        cluster.adjust_config = lambda config: attrs.evolve(config, join=["N1:1", "n2:1"])
        await cluster.restart("n1")
        await cluster.until(lambda: dialled)
        assert set(dialled) == {"n2:1"}
