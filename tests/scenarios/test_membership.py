"""Members are added, removed and replaced, and return with an empty disk, while the cluster serves."""

import math
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import Scenario, running_scenario
from trio_raft import Node
from trio_raft._runtime.environment import Worker
from trio_raft._server.raft.membership import reconfiguration
from trio_raft._types.entry import Term
from trio_raft._types.messages import Heartbeat
from trio_raft.abc import Append, SaveVote
from trio_raft.testing import Latency

THREE = ["n1", "n2", "n3"]


async def start_three(cluster: Scenario) -> Node:
    """Start a cluster of three; the other servers are not started yet."""
    await cluster.start(*THREE, members=THREE)
    return await cluster.elected(*THREE)


async def join(cluster: Scenario, *names: str) -> None:
    """Start these servers with an empty disk, so that they ask to be members."""
    await cluster.start(*names, members=[])


def voters(node: Node) -> list[str]:
    return [member for member, known in node.members.items() if known.role == "voter"]


async def wait_until(cluster: Scenario, condition: Callable[[], bool]) -> None:
    await cluster.until(condition, within=30)


@pytest.mark.soak
async def test_add_a_voter(autojump_clock: object) -> None:
    """A new server receives the log, and then counts for majorities (M1, M2, M4)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        await cluster.write(leader, b"before")
        await join(cluster, "n4")
        await leader.add_member("n4", "n4:1")
        assert voters(leader) == ["n1", "n2", "n3", "n4"]
        await cluster.write(leader, b"after")
        await cluster.converged()
        assert voters(cluster.nodes["n4"]) == ["n1", "n2", "n3", "n4"]
        # Three of four are a majority, two are not.
        followers = [name for name in THREE if name != leader.node_id]
        await cluster.kill(*followers)
        with pytest.raises(trio_raft.RaftError):
            await leader.propose(b"no majority")
        await cluster.start(*followers, members=THREE)


@pytest.mark.soak
async def test_founder_with_join_loses_its_disk(autojump_clock: object) -> None:
    """A server that began a cluster alone, and now has the setting ``join``, leads it and later returns to it (O1)."""
    async with running_scenario(3, start=False) as cluster:
        await cluster.start("n1", members=["n1"])
        await cluster.elected()
        await cluster.kill("n1")
        await join(cluster, "n1")
        founder = await cluster.elected()
        await join(cluster, "n2", "n3")
        for name in ("n2", "n3"):
            await founder.add_member(name, f"{name}:1")
        assert not cluster.seen("n1", trio_raft.CannotReturn)
        assert [member.address for member in founder.members.values()] == ["n1:1", "n2:1", "n3:1"]
        await cluster.write(founder, b"a")
        await cluster.kill("n1")
        cluster.replace_disk("n1")
        await join(cluster, "n1")
        await wait_until(cluster, lambda: all(voters(node) == THREE for node in cluster.running()))
        await cluster.write(await cluster.elected(), b"b")
        await cluster.converged()


async def test_founder_that_names_only_itself(autojump_clock: object) -> None:
    """When a cluster of one grows, its founder warns once that its own settings do not name the others (O1)."""
    async with running_scenario(3, start=False) as cluster:
        await cluster.start("n1", members=["n1"])
        founder = await cluster.elected()
        await join(cluster, "n2", "n3")
        for name in ("n2", "n3"):
            await founder.add_member(name, f"{name}:1")
        [event] = [event for name in THREE for event in cluster.seen(name, trio_raft.CannotReturn)]
        assert event == trio_raft.CannotReturn((trio_raft.ServerId("n2"),))
        assert "Set address to its own host:port, and list the addresses of n2" in str(event)


@pytest.mark.soak
async def test_founder_that_joins_only_itself(autojump_clock: object) -> None:
    """A founder whose ``join`` names only itself is warned, and without its data it says what is missing (O1)."""
    async with running_scenario(start=False) as cluster:

        def only_itself(config: trio_raft.Config) -> trio_raft.Config:
            return attrs.evolve(config, join=["N1:1"] if config.node_id == "n1" else ["n1:1"])

        await cluster.start("n1", members=["n1"])
        await cluster.elected()
        await cluster.kill("n1")
        cluster.adjust_config = only_itself
        await join(cluster, "n1")
        founder = await cluster.elected()
        await join(cluster, "n2", "n3")
        for name in ("n2", "n3"):
            await founder.add_member(name, f"{name}:1")
        assert cluster.seen("n1", trio_raft.CannotReturn) == [trio_raft.CannotReturn((trio_raft.ServerId("n2"),))]
        await cluster.kill("n1")
        cluster.replace_disk("n1")
        cluster.partition(["n1"])  # It would ask a member that dials it.
        await join(cluster, "n1")
        await wait_until(cluster, lambda: bool(cluster.seen("n1", trio_raft.WaitsForAdmission)))
        [waits] = cluster.seen("n1", trio_raft.WaitsForAdmission)
        assert "the setting join names no other node. Add the address of a member" in str(waits)
        cluster.adjust_config = lambda config: config
        await cluster.kill("n1")
        cluster.heal()
        await join(cluster, "n1")
        await wait_until(cluster, lambda: all(voters(node) == THREE for node in cluster.running()))


@pytest.mark.soak
async def test_members_on_the_server_that_was_called(autojump_clock: object) -> None:
    """When a change of the members returns, the server that was called knows it, also if it has just started."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        name = next(name for name in THREE if name != leader.node_id)
        await cluster.kill(name)
        await trio.sleep(extent(8, 20))
        await join(cluster, "n4")
        await cluster.start(name, members=THREE)
        await cluster.nodes[name].add_member("n4", "n4:1")
        assert voters(cluster.nodes[name]) == ["n1", "n2", "n3", "n4"]


@pytest.mark.soak
async def test_add_before_it_is_started(autojump_clock: object) -> None:
    """``add_member`` waits for a server that is not started yet, and says so once."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.add_member, "n4", "n4:1")
            await trio.sleep(extent(8, 20))
            assert len(cluster.seen(leader.node_id, trio_raft.MemberAwaited)) == 1
            await join(cluster, "n4")
        assert voters(leader) == ["n1", "n2", "n3", "n4"]


@pytest.mark.soak
async def test_remove_a_follower(autojump_clock: object) -> None:
    """A removed server stops with Removed, also when it is started again; the others go on (M6)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        gone = next(name for name in THREE if name != leader.node_id)
        await leader.remove_member(gone)
        await leader.remove_member(gone)
        await cluster.stopped(gone)
        assert isinstance(cluster.failures[gone], trio_raft.Removed)
        assert len(voters(leader)) == 2
        await cluster.write(leader, b"two are enough")
        await cluster.start(gone)
        assert cluster.nodes[gone] is None
        assert isinstance(cluster.failures[gone], trio_raft.Removed)
        await trio.sleep(extent(5, 30))
        assert leader.role == "leader"


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_remove_member_returns_whether_there_was_such_a_member(autojump_clock: object, role: str) -> None:
    """A misspelt id gives False.  So does a repeated removal, also after a restart, and neither is an error."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        follower, leaving = (each for each in cluster.running() if each is not leader)
        node = leader if role == "leader" else follower
        assert await node.remove_member("n03") is False
        assert len(node.members) == 3
        await cluster.kill(leaving.node_id)
        assert await node.remove_member(leaving.node_id) is True
        assert [await each.remove_member(leaving.node_id) for each in (leader, follower)] == [False, False]
        await cluster.restart(node.node_id)
        assert await cluster.nodes[node.node_id].remove_member(leaving.node_id) is False


@pytest.mark.soak
async def test_remove_member_returns_true_if_the_next_leader_finds_the_work_done(autojump_clock: object) -> None:
    async with running_scenario(size=5) as cluster:
        leader = await cluster.elected()
        node, leaving, *_ = (each for each in cluster.running() if each is not leader)
        await cluster.kill(leaving.node_id)

        async def kill_leader() -> None:
            while leaving.node_id in leader._server.committed_configuration.members:
                await leader._server.change_lot.park()
            await cluster.kill(leader.node_id)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill_leader)
            assert await node.remove_member(leaving.node_id) is True


async def test_removed_server_does_not_ask_to_be_added(autojump_clock: object) -> None:
    """Until its removal is on its disk, a server still runs, but does not warn that it waits to be a member (M6)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        gone = cluster.others(leader)[0]
        cluster.workers[gone].latency = Latency(0.02)
        await leader.remove_member(gone)
        await cluster.stopped(gone)
        assert cluster.seen(gone, trio_raft.WaitsForAdmission) == []


async def test_leader_removes_itself(autojump_clock: object) -> None:
    """It leads until the change is committed, without counting itself; another server follows it (M4)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        await cluster.write(leader, b"a")
        await leader.remove_member(leader.node_id)
        removed_at = trio.current_time()
        await cluster.stopped(leader.node_id)
        assert isinstance(cluster.failures[leader.node_id], trio_raft.Removed)
        new = await cluster.elected()
        # The old leader has asked it to take over, so no timeout had to pass.
        assert trio.current_time() - removed_at < 0.2
        assert any(
            "asked it to take over" in event.reason for event in cluster.seen(new.node_id, trio_raft.RoleChanged)
        )
        await cluster.write(new, b"b")
        assert leader.node_id not in new.members


async def test_replace_a_member(autojump_clock: object) -> None:
    """The new server catches up first, and then one joint change swaps the two (M5)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        old = next(name for name in THREE if name != leader.node_id)
        await join(cluster, "n4")
        await leader.replace_member(old, "n4", "n4:1")
        assert voters(leader) == sorted({*THREE, "n4"} - {old})
        await cluster.stopped(old)
        changes = cluster.seen(leader.node_id, trio_raft.ConfigurationChanged)
        assert [len(change.voters) for change in changes] == [3, 3, 3]
        assert [bool(change.old_voters) for change in changes] == [False, True, False]
        await cluster.write(leader, b"after")


@pytest.mark.soak
async def test_replace_every_member(autojump_clock: object) -> None:
    """Three new servers take the places of the old ones, one after the other; no write is lost."""
    async with running_scenario(6, start=False) as cluster:
        leader = await start_three(cluster)
        for number, old in enumerate(THREE, start=4):
            new = f"n{number}"
            await join(cluster, new)
            await cluster.write(leader, new.encode())
            await leader.replace_member(old, new, f"{new}:1")
            await cluster.stopped(old)
            leader = await cluster.elected()
        assert voters(leader) == ["n4", "n5", "n6"]
        await cluster.write(leader, b"after")
        await cluster.converged()


@pytest.mark.soak
@pytest.mark.parametrize("restarts", extent([True], [False, True]))
async def test_return_with_an_empty_disk(autojump_clock: object, restarts: bool) -> None:
    """A member that lost its disk is readmitted by itself, as a learner first (M6, O1)."""
    async with running_scenario(3, snapshots=trio_raft.Snapshots(threshold_entries=5, trailing_entries=1)) as cluster:
        leader = await cluster.elected()
        for number in range(20):
            await cluster.write(leader, b"%d" % number)
        lost = next(name for name in THREE if name != leader.node_id)
        await cluster.kill(lost)
        cluster.replace_disk(lost)
        if restarts:
            # All members know each other by their settings, as at the first start.
            await cluster.kill(*(name for name in THREE if name != lost))
            await cluster.start()
        else:
            await cluster.start(lost)
        returned = cluster.nodes[lost]
        await returned.wait_leader()
        await returned.wait_for(lambda _: lost in voters(returned))
        assert returned.statistics().configuration_index > 20, "it must not take its lost directory for itself"
        await wait_until(cluster, lambda: all(voters(node) == THREE for node in cluster.running()))
        await cluster.write(await cluster.elected(), b"after")
        await cluster.converged()


@pytest.mark.soak
async def test_return_when_the_settings_are_outdated(autojump_clock: object) -> None:
    """A member that lost its disk returns although its settings name only members that have left since (O1, W2)."""
    async with running_scenario(5, start=False) as cluster:
        leader = await start_three(cluster)
        kept, *others = [leader.node_id, *(name for name in THREE if name != leader.node_id)]
        for old, new in zip(others, ["n4", "n5"], strict=True):
            await join(cluster, new)
            await leader.replace_member(old, new, f"{new}:1")
            await cluster.stopped(old)
        await cluster.kill(kept)
        cluster.replace_disk(kept)
        await cluster.start(kept, members=THREE)
        await wait_until(cluster, lambda: all(voters(node) == sorted([kept, "n4", "n5"]) for node in cluster.running()))
        await cluster.write(await cluster.elected(), b"after")
        await cluster.converged()


@pytest.mark.soak
async def test_return_without_a_majority(autojump_clock: object) -> None:
    """If most members have lost their disks, nobody returns, and the refusal names the way out (O1)."""
    async with running_scenario(3, heals=False) as cluster:
        await cluster.write(await cluster.elected(), b"a")
        await cluster.kill(*THREE)
        for name in ("n2", "n3"):
            cluster.replace_disk(name)
        await cluster.start()
        await trio.sleep(extent(15, 60))
        assert [node.leader for node in cluster.running()] == [None] * 3
        with pytest.raises(trio_raft.IncarnationRefused, match="trio-raft recover"):
            await cluster.nodes["n2"].wait_leader()


@pytest.mark.soak
async def test_changes_survive_a_restart_of_all(autojump_clock: object) -> None:
    """The configuration is in the log, whatever the settings say (M3)."""
    async with running_scenario(5, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4", "n5")
        await leader.change_members({name: f"{name}:1" for name in cluster.ids})
        await cluster.converged()
        await cluster.kill(*cluster.ids)
        await cluster.start(*THREE, members=THREE)
        await join(cluster, "n4", "n5")
        leader = await cluster.elected()
        assert voters(leader) == list(cluster.ids)
        await cluster.write(leader, b"five")


async def test_next_leader_finishes_the_change(autojump_clock: object) -> None:
    """The leader fails while a new member catches up; the next one promotes it (M5)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        with trio.move_on_after(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(leader.add_member, "n4", "n4:1")
                await wait_until(cluster, lambda: "n4" in leader.members)
                nursery.cancel_scope.cancel()
        await cluster.kill(leader.node_id)
        await wait_until(cluster, lambda: all("n4" in voters(node) for node in cluster.running()))
        await cluster.write(await cluster.elected(), b"after")
        await cluster.start(leader.node_id, members=THREE)


async def test_add_a_server_of_another_cluster(autojump_clock: object) -> None:
    """A server that began a cluster of its own, with the same id, cannot be added: its log has another beginning."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        cluster.other_cluster = ["n4"]
        await cluster.start("n4", members=["n4"])
        await cluster.nodes["n4"].propose(b"alone")
        with pytest.raises(trio_raft.MembershipRefused, match="another cluster with the same cluster id"):
            await leader.add_member("n4", "n4:1")
        assert voters(leader) == THREE
        await cluster.end_other_cluster()
        await leader.add_member("n4", "n4:1")


async def test_refused_changes(autojump_clock: object) -> None:
    """Changes that make no sense raise MembershipRefused, and change nothing."""
    async with running_scenario(4, start=False, forwarding=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        other = next(name for name in THREE if name != leader.node_id)
        index = leader.commit_index
        changes: list[Callable[[], Awaitable[None]]] = [
            lambda: leader.change_members({}),
            lambda: leader.change_members({"n1": "n1:1", "n2": "n1:1"}),
            lambda: leader.add_member("n4", f"{other}:1"),
            lambda: leader.replace_member("n9", "n4", "n4:1"),
            lambda: leader.replace_member("n1", "n1", "n1:1"),
            lambda: leader.add_member("n4", "nowhere"),
            lambda: leader.change_members({"n1": "n1:1", "n4": ""}),
        ]
        for change in changes:
            with pytest.raises(trio_raft.MembershipRefused):
                await change()
        with pytest.raises(trio_raft.ConfigurationChangeInProgress, match="expected the configuration of entry 7"):
            await leader.remove_member(other, expected_index=7)
        with pytest.raises(trio_raft.NotLeader):
            await cluster.nodes[other].remove_member("n4")
        await leader.add_member(other, f"{other}:1")
        await leader.remove_member("n4")
        assert leader.commit_index == index
        assert voters(leader) == THREE


async def test_call_that_is_repeated(autojump_clock: object) -> None:
    """The same change again, as the next leader gets it, waits for the first one, whatever its state is (M5)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        old = next(name for name in THREE if name != leader.node_id)
        index, server = leader.statistics().configuration_index, leader._server

        async def replace() -> None:
            await leader.replace_member(old, "n4", "n4:1", expected_index=index)
            assert (old in leader.members, leader.members["n4"].role) == (False, "voter")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(replace)
            await cluster.until(lambda: server.state.configuration.is_joint, step=0.0001)
            nursery.start_soon(replace)
        await replace()
        with pytest.raises(trio_raft.ConfigurationChangeInProgress, match="you expected the configuration"):
            await leader.remove_member("n4", expected_index=index)


async def test_change_that_could_never_be_committed(autojump_clock: object) -> None:
    """With one of three members down, the other follower cannot be removed: the rest would have no majority (M5)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        down, healthy = (name for name in THREE if name != leader.node_id)
        await cluster.kill(down)
        await trio.sleep(10)
        with pytest.raises(trio_raft.MembershipRefused, match=f"{down} would be needed, but do not answer"):
            await leader.remove_member(healthy)
        await cluster.write(leader, b"goes on")
        await leader.remove_member(down)
        await cluster.write(leader, b"with two")


async def isolate(cluster: Scenario, node: Node) -> None:
    cluster.partition([node.node_id], cluster.others(node))


Expected = type[Exception] | tuple[type[Exception], ...]

ENDS: dict[str, tuple[Expected, Callable[[Scenario, Node], Awaitable[object]]]] = {
    "the leader loses its majority": (trio_raft.NotLeader, isolate),
    # It may still see that another server has taken over.
    "the leader is closed": ((trio.ClosedResourceError, trio_raft.NotLeader), lambda _, leader: leader.aclose()),
    "another change takes it back": (
        trio_raft.ConfigurationChangeInProgress,
        lambda _, leader: leader.remove_member("n4"),
    ),
}


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("how", ENDS)
async def test_change_that_cannot_finish(autojump_clock: object, how: str) -> None:
    """A call that waits for a change ends when this leader cannot finish it any more (X1, X2, X3)."""
    expected, end = ENDS[how]
    async with running_scenario(4, start=False, forwarding=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        raised: list[Exception] = []

        async def add() -> None:
            with pytest.raises(expected) as caught:
                await leader.add_member("n4", "n4:1")
            raised.append(caught.value)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(add)
            await wait_until(cluster, lambda: "n4" in leader.members)
            cluster.partition(["n4"], THREE)
            await trio.sleep(extent(6, 30))
            assert (leader.members["n4"].role, raised) == ("joining", [])
            await end(cluster, leader)
            await cluster.until(lambda: raised, within=10)


# ---------------------------------------------------------------------------------------------- addresses


def recorded(node: Node) -> dict[str, str]:
    """The addresses in the committed configuration, as this node knows it."""
    return {str(member): address for member, address in node._server.committed_configuration.addresses.items()}


async def test_member_moves(autojump_clock: object) -> None:
    """A member that restarts at another address is found at once, and the configuration gets the address (M6)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        await leader.add_member("n4", "n4:1")
        moved = next(name for name in THREE if name != leader.node_id)
        await cluster.kill(moved)
        cluster.members[moved].address = f"{moved}:2"
        # Its own settings name only itself as it is now; the others still have the old address.
        await cluster.start(moved, members=THREE)
        await wait_until(cluster, lambda: all(recorded(node)[moved] == f"{moved}:2" for node in cluster.running()))
        assert leader.role == "leader"
        await cluster.write(leader, b"after")
        await cluster.converged()


@pytest.mark.parametrize("leaving", extent(["mover"], ["mover", "leader", "other"]))
async def test_member_moves_in_a_joint_configuration(autojump_clock, monkeypatch, leaving):
    """The address changes no quorum, and the change of the voters ends afterwards (M5)."""
    append_change = reconfiguration.append_change

    async def append_after_the_move(server, leadership, plan):
        if server.state.configuration.is_joint:
            await cluster.until(lambda: server.state.configuration.addresses[mover] == f"{mover}:2")
        return await append_change(server, leadership, plan)

    monkeypatch.setattr(reconfiguration, "append_change", append_after_the_move)
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        mover, other = (name for name in THREE if name != leader.node_id)
        old = {"mover": mover, "leader": leader.node_id, "other": other}[leaving]
        await join(cluster, "n4")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.replace_member, old, "n4", "n4:1")
            await cluster.until(lambda: cluster.configuration.is_joint)
            await cluster.kill(mover)
            cluster.members[mover].address = f"{mover}:2"
            await cluster.start(mover, members=THREE)
        await cluster.stopped(old)
        leader = await cluster.elected()
        await cluster.write(leader, b"after")
        assert recorded(leader) == {name: cluster.address(name) for name in cluster.ids if name != old}


@pytest.mark.soak
async def test_all_members_move(autojump_clock: object) -> None:
    """All machines get new addresses, some of them those of others: with new settings the cluster goes on (M6)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        await leader.add_member("n4", "n4:1")
        assert recorded(leader) == {name: f"{name}:1" for name in cluster.ids}
        await cluster.kill(*cluster.ids)
        moved = {"n1": "n2:1", "n2": "n3:1", "n3": "n1:1", "n4": "n4:2"}
        for name, address in moved.items():
            cluster.members[name].address = address
        await cluster.start(members=cluster.ids)
        await wait_until(cluster, lambda: all(recorded(node) == moved for node in cluster.running()))
        await cluster.write(await cluster.elected(), b"after")
        await cluster.converged()
        index = (await cluster.elected()).commit_index
        await trio.sleep(extent(8, 60))
        assert (await cluster.elected()).commit_index == index


async def test_founders_with_the_settings_of_newcomers(autojump_clock: object) -> None:
    """After a restart with ``join`` instead of ``members``, the founders find out who is at which address (M6)."""
    async with running_scenario(3) as cluster:
        await cluster.write(await cluster.elected(), b"before")
        await cluster.kill(*cluster.ids)
        await join(cluster, *cluster.ids)
        await cluster.write(await cluster.elected(), b"after")
        await cluster.converged()


# ---------------------------------------------------------------------------------------------- removed servers


async def ends_removed(cluster: Scenario, name: str) -> None:
    """Wait until this server's node has stopped with Removed."""
    with trio.fail_after(30):
        await cluster.stopped(name)
    assert isinstance(cluster.failures[name], trio_raft.Removed)


async def test_removed_while_cut_off(autojump_clock: object) -> None:
    """A member that is removed while it is cut off learns that later, and disturbs nobody (M6, E8, E14)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        gone = cluster.others(leader)[0]
        cluster.partition([gone], [name for name in THREE if name != gone])
        await leader.remove_member(gone)
        await trio.sleep(extent(12, 60))
        term = leader.term
        cluster.heal()
        await ends_removed(cluster, gone)
        assert (leader.role, leader.term) == ("leader", term)


@pytest.mark.parametrize("voter", [True, pytest.param(False, marks=pytest.mark.soak)])
async def test_removed_while_down(autojump_clock: object, voter: bool) -> None:
    """A server that was down when it was removed stops soon after its next start, also a learner (M6)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        await leader.add_member("n4", "n4:1", voter=voter)
        await cluster.converged()
        await trio.sleep(1)
        await cluster.kill("n4")
        await leader.remove_member("n4")
        await trio.sleep(10)
        await join(cluster, "n4")
        await ends_removed(cluster, "n4")
        assert list(leader.members) == THREE


async def start_automatic(cluster: Scenario) -> Node:
    """All servers join a cluster of one by themselves."""
    cluster.adjust_config = lambda config: attrs.evolve(config, admission="automatic")
    await cluster.start("n1", members=["n1"])
    for name in cluster.ids[1:]:
        await join(cluster, name)
        await cluster.nodes[name].wait_leader()
    await wait_until(cluster, lambda: len(voters(cluster.nodes["n1"])) == 3)
    return await cluster.converged()


@pytest.mark.soak
async def test_automatic_admission(autojump_clock: object) -> None:
    """With automatic admission new servers become voters up to the set number, and then learners (O1).

    A server that was removed does not come back by itself.
    """
    async with running_scenario(5, start=False) as cluster:
        leader = await start_automatic(cluster)
        assert [member.role for member in leader.members.values()] == ["voter"] * 3 + ["learner"] * 2
        await trio.sleep(1)
        await cluster.kill("n5")
        await leader.remove_member("n5")
        await trio.sleep(extent(6, 10))
        await join(cluster, "n5")
        await ends_removed(cluster, "n5")
        await trio.sleep(extent(6, 10))
        assert "n5" not in leader.members


async def test_removed_with_all_other_voters(autojump_clock: object) -> None:
    """All voters are replaced while one of them is down: a learner that it knew tells it (M6)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        await leader.add_member("n4", "n4:1", voter=False)
        await cluster.converged()
        down = cluster.others(leader)[0]
        await cluster.kill(down)
        with suppress(trio_raft.NotLeader):
            await leader.change_members({"n4": "n4:1"})
        for name in THREE:
            if name != down:
                await ends_removed(cluster, name)
        await cluster.start(down, members=THREE)
        await ends_removed(cluster, down)
        await cluster.write(await cluster.elected(), b"alone")


@pytest.mark.parametrize(
    ("gone", "moves"),
    [("n3", False), pytest.param("n5", True, marks=pytest.mark.soak), *extent([], [("n3", True), ("n5", False)])],
)
async def test_removed_server_does_not_join_again(autojump_clock: object, gone: str, moves: bool) -> None:
    """With automatic admission, too, a removed server does not ask to be a member before it stops (M6, O1)."""
    async with running_scenario(5, start=False) as cluster:
        leader = await start_automatic(cluster)
        if moves:
            await trio.sleep(1)
            await cluster.kill(gone)
            await leader.remove_member(gone)
            await trio.sleep(extent(6, 10))
            cluster.members[gone].address = f"{gone}:2"
            await join(cluster, gone)
        else:
            server, workers = cluster.nodes[gone]._server, cluster.workers[gone]
            await leader.remove_member(gone)
            await cluster.until(lambda: server.standing.bootstrap.removed, within=1, step=0.0001)
            # Its disk needs a while to note the removal.
            workers.stall(0.05, Worker.JOURNAL)
        await ends_removed(cluster, gone)
        await trio.sleep(extent(6, 10))
        assert gone not in leader.members
        assert leader._server.state.configuration.index == leader.commit_index


async def test_telling_a_removed_server(autojump_clock: object) -> None:
    """A removed server whose disk hangs gets no more heartbeats than a member, also after reads (M6)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        gone, other = cluster.others(leader)
        await leader.verify_leader()
        heartbeats = Counter[str]()
        cluster.checker.watchers.append(lambda _, to, message: heartbeats.update([to] * isinstance(message, Heartbeat)))
        cluster.workers[gone].stall(math.inf, Worker.JOURNAL)
        await leader.remove_member(gone)
        await trio.sleep(1)
        assert 0 < heartbeats[gone] <= 2 * heartbeats[other]
        cluster.workers[gone].mend()
        await ends_removed(cluster, gone)


async def test_crash_before_the_removal_is_known_to_be_committed(autojump_clock: object) -> None:
    """A server whose log ends with its own removal asks whether that is committed, and stops (M3, M6)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        gone = cluster.others(leader)[0]
        await cluster.kill(gone)
        await leader.remove_member(gone)
        # The leader has given up telling it.
        await trio.sleep(10)
        # It had received the removal, but not that this is committed.
        missed = cluster.on_disk(leader.node_id).tail[cluster.on_disk(gone).last_index :]
        cluster.write_to_disk(gone, [Append(missed, missed[-1].index, sum(len(entry.record) for entry in missed))])
        await cluster.start(gone)
        assert gone not in cluster.nodes[gone].members
        await ends_removed(cluster, gone)


async def test_original_directory_after_its_place_was_taken(autojump_clock: object) -> None:
    """A data directory that was lost and turns up again belongs to no member any more (M6, O1)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        lost = cluster.others(leader)[0]
        await cluster.write(leader, b"a")
        await cluster.kill(lost)
        original = cluster.replace_disk(lost)
        await cluster.start(lost)
        await wait_until(cluster, lambda: cluster.commands(lost) == [b"a"] and voters(leader) == THREE)
        await cluster.kill(lost)
        current = cluster.replace_disk(lost, original)
        await cluster.start(lost)
        await ends_removed(cluster, lost)
        cluster.replace_disk(lost, current)
        await cluster.start(lost)
        await cluster.write(leader, b"after")
        await cluster.converged()


# ---------------------------------------------------------------------------------------------- learners


SNAPSHOTS = trio_raft.Snapshots(threshold_entries=5, trailing_entries=1)


@pytest.mark.soak
async def test_learner(autojump_clock: object) -> None:
    """A learner receives everything, from a snapshot on, and never campaigns; once promoted it can win (M4, E7)."""
    async with running_scenario(4, start=False, snapshots=SNAPSHOTS) as cluster:
        leader = await start_three(cluster)
        for number in range(20):
            await cluster.write(leader, b"%d" % number)
        cluster.favoured = "n4"
        await join(cluster, "n4")
        await leader.add_member("n4", "n4:1", voter=False)
        await cluster.converged()
        assert cluster.lives["n4"][-1].restored
        assert leader.members["n4"].role == "learner"
        assert leader.members["n4"].match_index == leader._server.state.log.last_index
        await cluster.kill(*cluster.others(leader)[:2])
        await trio.sleep(extent(6, 30))
        assert {event.role for event in cluster.seen("n4", trio_raft.RoleChanged)} <= {"follower"}
        await cluster.start(*cluster.others(leader)[:2], members=THREE)
        leader = await cluster.elected()
        await leader.add_member("n4", "n4:1")
        await cluster.kill(leader.node_id)
        assert (await cluster.elected()).node_id == "n4"
        await cluster.start(leader.node_id, members=THREE)


async def test_remove_a_learner(autojump_clock: object) -> None:
    """A learner that leaves stops like any other member (M6)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        await leader.add_member("n4", "n4:1", voter=False)
        await cluster.converged()
        await leader.remove_member("n4")
        await ends_removed(cluster, "n4")
        assert list(leader.members) == THREE


async def test_learner_from_a_later_term(autojump_clock: object) -> None:
    """A new server that has seen a far later term does not lead, and the cluster settles in a later term (E8)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        term = leader.term + 20
        cluster.write_to_disk("n4", [SaveVote(Term(term), None)])
        await join(cluster, "n4")
        with suppress(trio_raft.NotLeader):
            # The leader learns of the later term, and steps down.
            await leader.add_member("n4", "n4:1", voter=False)
        await wait_until(cluster, lambda: all("n4" in node.members for node in cluster.running()))
        leader = await cluster.elected()
        assert (leader.node_id in THREE, leader.term >= term) == (True, True)
        await leader.add_member("n4", "n4:1")
        await cluster.write(leader, b"after")
        assert leader.role == "leader"


# ---------------------------------------------------------------------------------------------- majorities


async def test_grow_from_one(autojump_clock: object) -> None:
    """A cluster of one adds a member by itself; from then on it needs that member, but not at once (M2)."""
    async with running_scenario(2, start=False, snapshots=SNAPSHOTS) as cluster:
        await cluster.start("n1", members=["n1"])
        leader = await cluster.elected()
        for number in range(20):
            await cluster.write(leader, b"%d" % number)
        with pytest.raises(trio_raft.MembershipRefused, match="the only voter"):
            await leader.remove_member("n1")
        await join(cluster, "n2")
        await leader.add_member("n2", "n2:1")
        assert cluster.lives["n2"][-1].restored
        await cluster.converged()
        await cluster.kill("n2")
        await trio.sleep(cluster.config("n1").timeouts.leader_lease_timeout / 2)
        assert leader.role == "leader"
        await trio.sleep(2)
        assert leader.role != "leader"
        await join(cluster, "n2")
        await cluster.elected()


async def test_removal_commits_what_waited(autojump_clock: object) -> None:
    """With fewer voters, entries that waited for a majority are committed at once (M2)."""
    async with running_scenario(2) as cluster:
        leader = await cluster.elected()
        other = cluster.others(leader)[0]
        await cluster.kill(other)
        ticket = await leader.submit(b"waits")
        with trio.move_on_after(0.1) as waiting:
            await ticket.wait()
        assert waiting.cancelled_caught
        await leader.remove_member(other)
        with trio.fail_after(0.1):
            await ticket.wait()


async def test_removal_without_a_majority(autojump_clock: object) -> None:
    """Two of four cannot remove one of themselves: the change is not committed, and is taken back later (M2, M3).

    The follower never receives it, so the others need no server that has.
    """
    async with running_scenario(4, forwarding=False) as cluster:
        leader = await cluster.elected()
        follower, *cut_off = cluster.others(leader)

        async def cut_when_appended():
            while follower in leader.members:
                await leader._server.membership_lot.park()
            cluster.partition([leader.node_id, follower], cut_off)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cut_when_appended)
            with pytest.raises(trio_raft.NotLeader):
                await leader.remove_member(follower)
        assert follower not in leader.members
        cluster.favoured = cut_off[0]
        await cluster.restart(*cut_off)
        cluster.heal()
        cluster.partition([leader.node_id], cluster.others(leader))
        new = await cluster.elected(follower, *cut_off)
        await cluster.write(new, b"after")
        await cluster.converged()
        assert [voters(node) for node in cluster.running()] == [list(cluster.ids)] * 4


# ---------------------------------------------------------------------------------------------- under load


WRITE_ERRORS = (
    trio_raft.NotLeader,
    trio_raft.NoLeader,
    trio_raft.LeadershipLost,
    trio_raft.ProposalDropped,
    trio.ClosedResourceError,
)


@asynccontextmanager
async def writing(cluster: Scenario) -> AsyncIterator[Callable[[], int]]:
    """Write all the time.  Gives the number of writes that were acknowledged.

    Each write ends with a result, or with an error that says what became of it.
    """
    done = 0

    async def write() -> None:
        nonlocal done
        for number in count():
            await trio.sleep(0.01)
            for node in cluster.running():
                if node.role == "leader":
                    with suppress(*WRITE_ERRORS):
                        await cluster.write(node, b"w%d" % number)
                        done += 1
                    break

    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        yield lambda: done
        nursery.cancel_scope.cancel()


@pytest.mark.soak
async def test_grow_and_shrink_under_load(autojump_clock: object) -> None:
    """From three members to five and back, each by one joint change, while clients write (M5)."""
    async with running_scenario(5, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4", "n5")
        async with writing(cluster) as acknowledged:
            await leader.change_members({name: f"{name}:1" for name in cluster.ids})
            assert voters(leader) == list(cluster.ids)
            before = acknowledged()
            await trio.sleep(1)
            assert acknowledged() > before + 50
            gone = [name for name in THREE if name != leader.node_id]
            await leader.change_members({name: f"{name}:1" for name in cluster.ids if name not in gone})
            for name in gone:
                await ends_removed(cluster, name)
        assert leader.role == "leader"
        changes = cluster.seen(leader.node_id, trio_raft.ConfigurationChanged)
        assert [len(change.voters) for change in changes if change.old_voters] == [5, 3]
        await cluster.converged()


@pytest.mark.soak
async def test_leader_leaves_under_load(autojump_clock: object) -> None:
    """The leader of five removes itself while clients write; then one that is replaced by a newcomer (M4, M5)."""
    async with running_scenario(6, start=False) as cluster:
        five = cluster.ids[:5]
        await cluster.start(*five, members=five)
        await join(cluster, "n6")
        async with writing(cluster) as acknowledged:
            for newcomer in ("", "n6"):
                leader = await cluster.elected(*(node.node_id for node in cluster.running() if node.node_id != "n6"))
                if newcomer:
                    await leader.replace_member(leader.node_id, newcomer, f"{newcomer}:1")
                else:
                    await leader.remove_member(leader.node_id)
                await ends_removed(cluster, leader.node_id)
            last = await cluster.elected()
            before = acknowledged()
            await trio.sleep(1)
            assert acknowledged() > before + 50
        assert len(voters(last)) == 4
        assert "n6" in voters(last)
        await cluster.converged()


# ---------------------------------------------------------------------------------------------- mistakes


async def test_changes_at_the_same_time(autojump_clock: object) -> None:
    """Of several changes at the same time each is made, or refused without any effect (M1)."""
    async with running_scenario(6, start=False) as cluster:
        leader = await start_three(cluster)
        newcomers = ["n4", "n5", "n6"]
        await join(cluster, *newcomers)
        refused: list[str] = []

        async def add(name: str) -> None:
            try:
                await leader.add_member(name, f"{name}:1")
            except trio_raft.ConfigurationChangeInProgress:
                refused.append(name)

        async with trio.open_nursery() as nursery:
            for name in newcomers:
                nursery.start_soon(add, name)
        assert 0 < len(refused) < 3
        assert voters(leader) == sorted({*cluster.ids} - {*refused})
        for name in refused:
            await leader.add_member(name, f"{name}:1")
        assert voters(leader) == list(cluster.ids)


async def test_remove_and_add_again(autojump_clock: object) -> None:
    """A removed server returns with an empty data directory, and the leader stays (M6)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        name = cluster.others(leader)[0]
        await leader.remove_member(name)
        await ends_removed(cluster, name)
        cluster.replace_disk(name)
        await join(cluster, name)
        await leader.add_member(name, f"{name}:1")
        await cluster.write(leader, b"after")
        await cluster.converged()
        assert (leader.role, voters(leader)) == ("leader", THREE)


@asynccontextmanager
async def n4_as(cluster: Scenario, member: str, **settings: object) -> AsyncIterator[None]:
    """Run a second process with the id and the certificate of this member, on the machine n4."""
    cluster.network.certificates["n4"] = member
    usual, cluster.adjust_config = cluster.adjust_config, partial(attrs.evolve, node_id=member, **settings)
    await join(cluster, "n4")
    cluster.adjust_config = usual
    yield
    await cluster.kill("n4")
    cluster.replace_disk("n4")
    del cluster.network.certificates["n4"]


async def test_second_server_with_the_id_of_a_member(autojump_clock: object) -> None:
    """An empty server with the id of a member that is alive does not take its place, and is told why (M6, O1, S12)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        member = cluster.others(leader)[0]
        async with n4_as(cluster, member):
            await trio.sleep(extent(8, 20))
            [waits] = cluster.seen("n4", trio_raft.WaitsForAdmission)
            assert f"{member} is a member with another data directory, and was heard a moment ago" in waits.problem
            assert cluster.nodes[member].leader == leader.node_id
            assert leader.commit_index == cluster.nodes[member].commit_index == 1
            await cluster.write(leader, b"after")


@pytest.mark.soak
async def test_copy_of_a_member_elsewhere(autojump_clock: object) -> None:
    """A copy of a member's data at another address does not change the member's address, again and again (S12, M6)."""
    async with running_scenario(5, start=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n5")
        await leader.add_member("n5", "n5:1")
        await trio.sleep(3)
        member = cluster.others(leader)[0]
        cluster.replace_disk("n4", cluster.disks[member].snapshot())
        index = leader.commit_index
        async with n4_as(cluster, member, members={member: "n4:1", leader.node_id: f"{leader.node_id}:1"}, join=[]):
            await trio.sleep(extent(8, 20))
            assert (leader.role, leader.commit_index, recorded(leader)[member]) == ("leader", index, f"{member}:1")
            assert any(
                "runs in two processes" in each.problem for each in cluster.seen("n4", trio_raft.WaitsForAdmission)
            )


async def test_join_without_a_cluster(autojump_clock: object) -> None:
    """A server that nobody answers says whom it asked, begins no cluster, and joins when there is one (O1, X3)."""
    async with running_scenario(4, start=False) as cluster:
        await join(cluster, "n4")
        with pytest.raises(trio_raft.NoLeader, match=r"waits to be a member of the cluster: n1:1: .*refused"):
            await cluster.nodes["n4"].propose(b"too early")
        await trio.sleep(extent(10, 30))
        assert len(cluster.seen("n4", trio_raft.WaitsForAdmission)) == 1
        leader = await start_three(cluster)
        await leader.add_member("n4", "n4:1")
        await cluster.converged()


async def test_join_with_the_directory_of_another_member(autojump_clock: object) -> None:
    """A new server that is started with the data of a member is refused, and the data stays (S12)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        other = cluster.others(leader)[0]
        await cluster.kill(other)
        cluster.replace_disk("n4", cluster.disks[other])
        cluster.expect_failure("n4", trio_raft.DirectoryMismatch)
        await join(cluster, "n4")
        assert cluster.nodes["n4"] is None
        assert isinstance(cluster.failures["n4"], trio_raft.DirectoryMismatch)
        cluster.replace_disk("n4")
        await cluster.start(other, members=THREE)
        await cluster.converged()
