"""Clients: programs outside the cluster write exactly once and read what is current, whichever member fails."""

import contextlib
import math
from contextlib import AbstractAsyncContextManager

import pytest
import trio

import trio_raft
from tests.support.extent import extent, seeds
from tests.support.scenario import Journal, Scenario, limits_with, running_scenario
from trio_raft import Client, DiskFull, NoLeader, Rejected
from trio_raft._client import link
from trio_raft._server.requests import client_connection
from trio_raft._types.messages import CLIENT
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.member import CLUSTER_ID

LARGE = limits_with(max_command_bytes="1MiB", max_frame_body="1100KiB", segment_bytes="2MiB")
"""For commands of a million bytes."""


class Refused(Rejected):
    """A refusal with a field of its own."""

    def __init__(self, limit: int) -> None:
        super().__init__(f"the limit is {limit}")
        self.limit = limit


class Store(Journal):
    """Answers questions about its commands, and refuses one of them."""

    def apply(self, entry: trio_raft.Committed[bytes]) -> int:
        if entry.command == b"refused":
            raise Refused(7)
        return super().apply(entry)

    def query(self, command: str) -> list[int]:
        """The indexes of this command; for "long", many numbers."""
        if command == "long":
            return [0] * 1_000_000
        if command == "refused":
            raise Refused(8)
        return [index for index, _, data in self.applied if data == command.encode()]


def client_of(cluster: Scenario, *members: str) -> AbstractAsyncContextManager[Client[Store]]:
    """A client on the host "client" that knows these members (default: all)."""
    return cluster.open_client("client", members=members)


def running_stores(size: int = 3, **settings: object) -> AbstractAsyncContextManager[Scenario]:
    return running_scenario(size, machine=Store, **settings)


@pytest.mark.soak
@pytest.mark.parametrize("forwarding", [True, False])
async def test_every_member_serves_clients(autojump_clock: object, forwarding: bool) -> None:
    """A client gets results, answers and refusals with their fields through every member, or finds the leader."""
    async with running_stores(forwarding=forwarding) as cluster:
        for number, name in enumerate(cluster.ids if forwarding else ["", ""], start=1):
            async with client_of(cluster, *([name] if name else [])) as client:
                command = b"%d" % number
                assert await client.propose(command) == number
                assert len(await client.query(command.decode())) == 1
                with pytest.raises(Refused) as caught:
                    await client.propose(b"refused")
                assert caught.value.limit == 7
                with pytest.raises(Refused) as caught:
                    await client.query("refused")
                assert caught.value.limit == 8
        await cluster.converged()
        assert [len(node._server.sessions) for node in cluster.running()] == [0, 0, 0]


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 3))
async def test_no_write_is_lost_or_applied_twice(autojump_clock: object, seed: int) -> None:
    """While members crash and the network fails, every write of a client is applied exactly once (C1)."""
    count = extent(10, 20)
    async with running_stores(seed=seed) as cluster, client_of(cluster) as client:
        answered: list[bytes] = []

        async def write(writer: int) -> None:
            for number in range(count):
                command = b"%d.%d" % (writer, number)
                position = await client.propose(command)
                assert position > len(answered) - 8
                answered.append(command)
                await trio.sleep(cluster.random.uniform(0, 0.1))

        async def disturb() -> None:
            while len(answered) < 8 * count:
                leader = await cluster.elected()
                await trio.sleep(cluster.random.uniform(0, 0.3))
                match cluster.random.randrange(3):
                    case 0:
                        await cluster.restart(leader.node_id)
                    case 1:
                        cluster.partition([leader.node_id], [*cluster.others(leader), "client"])
                        await trio.sleep(2)
                    case _:
                        cluster.partition(["client"], cluster.ids)
                        await trio.sleep(0.1)
                cluster.heal()

        async with trio.open_nursery() as nursery:
            for writer in range(8):
                nursery.start_soon(write, writer)
            nursery.start_soon(disturb)
        leader = await cluster.converged()
        assert sorted(leader.machine.commands) == sorted(answered)
        assert len(answered) == len(set(answered)) == 8 * count


async def test_client_leaves_a_member_without_a_leader(autojump_clock: object) -> None:
    """If the member that a client uses is cut off from the others, the client's calls go to another one (X3)."""
    async with running_stores() as cluster:
        leader = await cluster.elected()
        alone, other = cluster.others(leader)
        async with client_of(cluster, alone) as client:
            assert await client.propose(b"a") == 1
            cluster.partition([alone], [leader.node_id, other])
            began = trio.current_time()
            # The member has told where the others are.
            assert await client.propose(b"b") == 2
            assert len(await client.query("b")) == 1
            assert trio.current_time() - began < 10
            await cluster.kill(leader.node_id)
            cluster.heal()
            assert await client.propose(b"c") == 3


@pytest.mark.parametrize("leads", [False, True])
async def test_client_leaves_a_member_with_a_hung_disk(autojump_clock: object, leads: bool) -> None:
    """A member that is alive but can apply nothing keeps no call for long: another one serves it (X3)."""
    async with running_stores() as cluster:
        leader = await cluster.elected()
        hung = leader.node_id if leads else cluster.others(leader)[0]
        async with client_of(cluster, hung) as client:
            assert await client.propose(b"a") == 1
            cluster.workers[hung].stall(math.inf)
            with trio.fail_after(10):
                assert await client.propose(b"b") == 2
        async with client_of(cluster) as client:
            for _ in range(4):
                with trio.fail_after(10):
                    assert len(await client.query("b")) == 1
        cluster.workers[hung].mend()
        await cluster.converged()


@pytest.mark.soak
async def test_client_leaves_a_member_with_a_full_disk(autojump_clock: object) -> None:
    """If only the member that a client uses has no room, the others take its commands (X3)."""
    async with running_stores() as cluster:
        leader = await cluster.elected()
        full = cluster.others(leader)[0]
        async with client_of(cluster, full) as client:
            assert await client.propose(b"0") == 1
            cluster.disks[full].capacity = cluster.disks[full].used
            # More than the segments hold that the member has prepared.
            for number in range(1, 60):
                assert await client.propose(bytes(16_000)) == number + 1
        assert cluster.seen(full, DiskFull)
        cluster.disks[full].capacity = None
        await cluster.converged()


@pytest.mark.soak
async def test_large_messages_on_a_slow_link(autojump_clock: object) -> None:
    """A command and an answer may take longer than ``request_timeout`` to arrive, in which nothing else does (R15)."""
    async with running_stores(limits=LARGE) as cluster, client_of(cluster) as client:
        assert await client.propose(b"a") == 1
        for name in cluster.ids:
            cluster.network.set_bandwidth("client", name, 50_000)
            cluster.network.set_bandwidth(name, "client", 50_000)
        with trio.fail_after(25):
            assert await client.propose(bytes(1_000_000)) == 2
        with trio.fail_after(25):
            assert len(await client.query("long")) == 1_000_000


@pytest.mark.soak
async def test_every_call_ends(autojump_clock: object) -> None:
    """Without a cluster, calls end after ten seconds, and say why each member does not serve (X3)."""
    async with running_stores() as cluster:
        await cluster.elected()
        async with client_of(cluster) as client:
            await cluster.kill("n1", "n2")
            began = trio.current_time()
            with pytest.raises(NoLeader, match=r"needs 2 votes.*\(at n3\); .*refused \(at n1, n2\)"):
                await client.propose(b"a")
            assert trio.current_time() - began < 20
            with pytest.raises(NoLeader):
                await client.query("a")
            await cluster.start("n1", "n2")
            assert await client.propose(b"a") == 1
            assert client.why_not_connected == ""


async def test_calls_without_a_cluster_end_together(autojump_clock: object) -> None:
    """If no member answers, many calls of one client fail at the same time, not one after the other."""
    async with running_scenario(start=False) as cluster, client_of(cluster) as client:
        began = trio.current_time()

        async def propose() -> None:
            with pytest.raises(NoLeader):
                await client.propose(b"no")

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(propose)
        assert trio.current_time() - began < 2 * trio_raft.Timeouts().replication_stall_timeout
        assert "refused" in client.why_not_connected


@pytest.mark.soak
@pytest.mark.parametrize(
    ("has_certificates", "reason"),
    [
        (False, r"the node refuses clients\. Set max_clients"),
        (True, r"n\d has 4 clients\. To serve more"),
    ],
)
async def test_number_of_clients_is_bounded(autojump_clock: object, has_certificates: bool, reason: str) -> None:
    """A member serves as many clients as its settings say, and tells the others so; members are not affected (A2)."""
    async with running_stores() as cluster, contextlib.AsyncExitStack() as clients:
        cluster.network.has_certificates = has_certificates
        # Clients of a follower would move to the leader.
        name = (await cluster.elected()).node_id
        for number in range(4):
            client = await clients.enter_async_context(cluster.open_client(members=[name]))
            assert await client.propose(b"%d" % number) == number + 1
        async with client_of(cluster, name) as fifth:
            with pytest.raises(NoLeader, match=rf"{reason}[^;]* \(at {name}\)"):
                await fifth.propose(b"4")
        assert cluster.nodes[name].statistics().clients == 4
        await clients.aclose()
        async with client_of(cluster, name) as fifth:
            assert await fifth.propose(b"4") == 5
        await cluster.restart(name)
        await cluster.converged()


@pytest.mark.soak
async def test_end_of_a_client(autojump_clock: object) -> None:
    """An exception leaves the block as it is; afterwards every call of the client ends at once (X1)."""
    async with running_stores() as cluster:
        error = KeyError("mine")
        clients: list[Client[Store]] = []
        with pytest.raises(KeyError) as caught:
            async with client_of(cluster) as client:
                clients.append(client)
                await client.propose(b"a")
                raise error
        assert caught.value is error
        for call in (clients[0].propose(b"b"), clients[0].query("a")):
            with pytest.raises(trio.ClosedResourceError):
                await call
        with trio.move_on_after(1) as scope:
            async with client_of(cluster) as client:
                await trio.sleep_forever()
        assert scope.cancelled_caught
        await trio.sleep(0.1)
        assert [node.statistics().clients for node in cluster.running()] == [0, 0, 0]


@pytest.mark.soak
async def test_client_learns_the_voters(autojump_clock: object) -> None:
    """A client that knows only the first members learns of new ones, but not of learners, which may be far behind."""
    async with running_stores(5, start=False) as cluster:
        await cluster.start("n1", "n2", "n3", members=["n1", "n2", "n3"])
        leader = await cluster.elected()
        async with client_of(cluster, "n1", "n2", "n3") as client:
            assert await client.propose(b"a") == 1
            await cluster.start("n4", "n5", members=())
            await leader.add_member("n4", "n4:1")
            await leader.add_member("n5", "n5:1", voter=False)
            await trio.sleep(3)
            assert client._members.link is not None
            assert sorted(client._members.link.members) == ["n1", "n2", "n3", "n4"]
            await cluster.kill("n1")
            assert await client.propose(b"b") == 2


async def test_client_sends_nothing_to_a_learner_that_is_cut_off(autojump_clock: object) -> None:
    """A learner never campaigns, so it keeps its last leader.  Yet its client finds a member that has one (X6)."""
    async with running_stores(4, start=False) as cluster:
        await cluster.start("n1", "n2", "n3", members=["n1", "n2", "n3"])
        leader = await cluster.elected()
        await cluster.start("n4", members=())
        await leader.add_member("n4", "n4:1", voter=False)
        await cluster.converged()
        async with client_of(cluster, "n4") as client:
            cluster.partition(["client"], [leader.node_id])
            assert await client.propose(b"a") == 1
            cluster.partition(["n4"])
            await trio.sleep(3)
            with trio.fail_after(0.1):
                assert await client.propose(b"b") == 2


@pytest.mark.soak
async def test_refusal_by_apply_survives_a_lost_answer(autojump_clock: object) -> None:
    """A refusal that is in the log is final, so the repeated copy gets it, and not an unknown outcome (C1)."""
    async with running_stores() as cluster, client_of(cluster) as client, trio.open_nursery() as nursery:
        await client.propose(b"a")
        leader = await cluster.converged()
        before = leader.last_applied

        async def heal_later() -> None:
            await trio.sleep(trio_raft.Timeouts().request_timeout + 0.5)
            cluster.heal()

        for name in cluster.ids:
            cluster.network.cut(name, "client")
        nursery.start_soon(heal_later)
        with pytest.raises(Refused):
            await client.propose(b"refused")
        assert leader.last_applied == before + 2


async def test_calls_travel_together(autojump_clock: object, monkeypatch: pytest.MonkeyPatch) -> None:
    """The calls of one turn share a frame, and so do their replies.  Queries share a round of heartbeats."""
    frames: list[tuple[str, int]] = []
    for module in (link, client_connection):

        def encode(message, real=module.encode_frame, **arguments):
            if items := getattr(message, "replies", None) or getattr(message, "asks", None):
                frames.extend([(type(message).__name__, len(items))] if isinstance(items, list | bytes) else [])
            return real(message, **arguments)

        monkeypatch.setattr(module, "encode_frame", encode)
    async with running_stores() as cluster:
        leader = await cluster.elected()
        async with client_of(cluster, leader.node_id) as client:
            await client.propose(b"first")
            for call, argument in ((client.propose, b"a"), (client.query, "first")):
                frames.clear()
                rounds = leader._server.leadership.reads.current
                async with trio.open_nursery() as nursery:
                    for _ in range(50):
                        nursery.start_soon(call, argument)
                assert frames == [("ClientCalls", 50), ("ClientReplies", 50)]
                assert leader._server.leadership.reads.current <= rounds + 1


@pytest.mark.soak
async def test_lone_caller_on_a_slow_link(autojump_clock: object) -> None:
    """Its calls leave without the sending task, which still sends what the connection does not take at once."""
    async with running_stores(limits=LARGE) as cluster, client_of(cluster, (await cluster.elected()).node_id) as client:
        for number in range(1, 2 * link.LONE_CALLS):
            with trio.fail_after(0.3):
                assert await client.propose(bytes(1_000_000 if number > link.LONE_CALLS + 3 else 1)) == number


@pytest.mark.soak
async def test_client_moves_to_the_leader(autojump_clock: object) -> None:
    """A client follows the leadership while it writes, and stays where it is while it cannot reach the leader."""
    async with running_stores() as cluster:
        leader = await cluster.elected()
        first, second = cluster.others(leader)
        written = 0

        def served_by() -> list[str]:
            return [node.node_id for node in cluster.running() if node.statistics().clients]

        cluster.network.cut("client", leader.node_id)
        async with client_of(cluster, first) as client:
            for target, expected in ((None, first), (second, second), (first, first)):
                if target:
                    await leader.transfer_leadership(target)
                ends = trio.current_time() + 2
                while trio.current_time() < ends:
                    with trio.fail_after(0.2):
                        written += 1
                        assert await client.propose(b"a") == written
                    await trio.sleep(0.02)
                assert served_by() == [expected]


class Unique(Store):
    """Its ``check`` refuses a command that was applied, so a copy that is sent again has an unknown outcome."""

    def check(self, command: bytes) -> None:
        if command in self.commands:
            raise Refused(1)


@pytest.mark.soak
@pytest.mark.parametrize("transfers", extent([True], [False, True]))
async def test_move_to_the_leader_repeats_no_command(autojump_clock: object, transfers: bool) -> None:
    """The client waits for the replies that are due before it moves (C1, C4)."""
    async with running_scenario(machine=Unique) as cluster:
        leader = await cluster.elected()
        first, second = cluster.others(leader)
        for name in cluster.ids:
            cluster.network.set_delay(name, "client", 0.02)

        async def write(writer: int) -> None:
            await trio.sleep(writer / 200)
            for number in range(60):
                await client.propose(b"%d.%d" % (writer, number))

        async with client_of(cluster, leader.node_id if transfers else first) as client:
            async with trio.open_nursery() as nursery:
                for writer in range(8):
                    nursery.start_soon(write, writer)
                if transfers:
                    await trio.sleep(0.3)
                    await leader.transfer_leadership(second)
            assert cluster.nodes[second if transfers else leader.node_id].statistics().clients == 1
        await cluster.converged()
        assert len(leader.machine.commands) == 8 * 60


@pytest.mark.soak
@pytest.mark.parametrize("seed", extent([2], range(3)))
async def test_silent_member_is_left_within_two_seconds(autojump_clock: object, seed: int) -> None:
    """Also by a client that has no call under way (W3)."""
    async with running_stores(seed=seed) as cluster, client_of(cluster) as client:
        leader = await cluster.elected()
        await client.propose(b"a")
        await trio.sleep(1 + seed / 7)
        cluster.partition(["client"], [leader.node_id])
        await trio.sleep(seed / 2)
        with trio.fail_after(2 - seed / 2):
            assert await client.propose(b"b") == 2


async def test_addresses_without_ids(autojump_clock: object) -> None:
    """Whichever member answers at an address serves the client, and tells where the others are."""
    async with running_stores() as cluster:
        await cluster.elected()
        transport = cluster.network.transport("client")
        cluster.network.certificates["client"] = CLIENT
        for number, members in enumerate(("n2:1", ["nowhere:1", "n3:1"], ("n1:1",)), start=1):
            opening = trio_raft.open_client(
                members, CLUSTER_ID, Store, transport=transport, environment=make_environment(number)
            )
            async with opening as client:
                assert await client.propose(b"a") == number
                if number == 3:
                    await cluster.kill("n1")
                    assert await client.propose(b"b") == 4


async def test_command_that_is_cancelled_before_it_leaves(autojump_clock: object) -> None:
    """It is never applied, and later commands of the session are (C1)."""
    async with running_stores() as cluster, client_of(cluster) as client:
        await client.propose(b"a")
        await trio.sleep(1)
        in_use = client._members.link
        real = in_use.call

        def call_and_cancel(*arguments):
            scope.cancel()
            return real(*arguments)

        in_use.call = call_and_cancel
        with trio.CancelScope() as scope:
            await client.propose(b"cancelled")
        del in_use.call
        assert await client.propose(b"b") == 2
