"""Forwarding: every call works on every member, and no command is ever sent twice."""

import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import pytest
import trio

import trio_raft
from tests.support.extent import extent, seeds
from tests.support.scenario import Journal, Scenario, limits_with, running_scenario
from trio_raft import Node, NoLeader, OutcomeUnknown, Rejected
from trio_raft._calls.tickets import ADMITTED_AT_ONCE
from trio_raft._server import peer_service
from trio_raft._transport.channel import Channel
from trio_raft._types.messages import ForwardedCall, ForwardedCommands, Hello, Message
from trio_raft.testing import Latency

TIMEOUTS = trio_raft.Timeouts()

CALLS: dict[str, Callable[[Node], Awaitable[object]]] = {
    "propose": lambda node: node.propose(b"a"),
    "submit": lambda node: node.submit(b"a"),
    "read": lambda node: node.read(lambda machine: len(machine.commands)),
    "read_index": lambda node: node.read_index(),
    "verify_leader": lambda node: node.verify_leader(),
    "barrier": lambda node: node.barrier(),
}


async def leader_and_follower(cluster: Scenario) -> tuple[Node, Node]:
    leader = await cluster.elected()
    return leader, cluster.nodes[cluster.others(leader)[0]]


def count_messages(cluster: Scenario) -> Counter[type[Message]]:
    """The messages that are sent from now on, by type."""
    sent: Counter[type[Message]] = Counter()
    cluster.checker.watchers.append(lambda _sender, _receiver, message: sent.update([type(message)]))
    return sent


# ---------------------------------------------------------------------------------------------- every call


@pytest.mark.parametrize("name", extent(["propose", "read"], CALLS))
async def test_call_on_a_follower(autojump_clock: object, name: str) -> None:
    """Every call works on a follower, and takes one round trip more than on the leader (X3)."""
    async with running_scenario() as cluster:
        _, follower = await leader_and_follower(cluster)
        await follower.verify_leader()  # Connects to the leader.
        began = trio.current_time()
        await CALLS[name](follower)
        # A message takes half a millisecond, and a write to disk 0.2 ms.
        assert trio.current_time() - began < 0.0025


async def test_calls_on_a_learner(autojump_clock: object) -> None:
    """A learner passes calls on, too."""
    async with running_scenario(4, start=False) as cluster:
        await cluster.start("n1", "n2", "n3", members=["n1", "n2", "n3"])
        leader = await cluster.elected()
        await cluster.start("n4", members=())
        await leader.add_member("n4", "n4:1", voter=False)
        learner = cluster.nodes["n4"]
        for call in CALLS.values():
            await call(learner)
        assert await learner.propose(b"b") == len(cluster.commands("n4"))
        await cluster.converged()


async def test_result_and_rejection_are_those_of_the_leader(autojump_clock: object) -> None:
    """A caller on a follower gets the result of its own command, and a refusal with all its fields."""
    async with running_scenario(machine=Strict) as cluster:
        leader, follower = await leader_and_follower(cluster)
        assert [await follower.propose(b"a"), await leader.propose(b"b"), await follower.propose(b"c")] == [1, 2, 3]
        with pytest.raises(Refused) as caught:
            await follower.propose(b"refused")
        assert (caught.value.limit, caught.value.owner) == (7, {"any": object})


class Refused(Rejected):
    """A refusal with fields of its own."""

    def __init__(self, limit: int, owner: object) -> None:
        super().__init__(f"the limit is {limit}")
        self.limit = limit
        self.owner = owner


class Strict(Journal):
    """Refuses one command."""

    def apply(self, entry: trio_raft.Committed[bytes]) -> int:
        if entry.command == b"refused":
            raise Refused(7, owner={"any": object})
        return super().apply(entry)


async def test_follower_answers_after_it_has_applied(autojump_clock: object) -> None:
    """When a follower acknowledges a write, its own state machine contains it, also if its disk is slow."""
    async with running_scenario() as cluster:
        _, follower = await leader_and_follower(cluster)
        for number in range(20):
            cluster.workers[follower.node_id].latency = Latency(cluster.random.uniform(0, 0.01))
            command = b"%d" % number
            ticket = await follower.submit(command)
            await ticket.wait()
            assert follower.machine.commands[-1] == command
            assert (ticket.index, ticket.term) == follower.machine.applied[-1][:2]


async def test_members_are_changed_from_a_follower(autojump_clock: object) -> None:
    """A follower adds and removes members, and gets the leader's refusals as they are."""
    async with running_scenario(4, start=False) as cluster:
        await cluster.start("n1", "n2", "n3", members=["n1", "n2", "n3"])
        leader, follower = await leader_and_follower(cluster)
        await cluster.start("n4", members=())
        await follower.add_member("n4", "n4:1")
        assert leader.members["n4"].role == "voter"
        with pytest.raises(
            trio_raft.MembershipRefused, match="two members have the same address: n1:1, n1:1"
        ) as caught:
            await follower.change_members({"n1": "n1:1", "n2": "n1:1"})
        assert str(caught.value).startswith(caught.value.reason)
        with pytest.raises(trio_raft.ConfigurationChangeInProgress, match="expected the configuration of entry 1"):
            await follower.remove_member("n4", expected_index=1)
        await follower.remove_member("n4")
        assert "n4" not in leader.members


async def test_call_that_is_too_long(autojump_clock: object) -> None:
    """A call that fits into no message fails at its caller.  The other calls on the connection go on (X3)."""
    async with running_scenario() as cluster:
        _, follower = await leader_and_follower(cluster)
        await follower.verify_leader()
        ticket = await follower.submit(b"a")
        with pytest.raises(ValueError, match="has 60072 bytes, but the limit is"):
            await follower.add_member("n4", f"{'x' * 60_000}.example:7000")
        assert await ticket.wait() == 1


async def test_leadership_is_transferred_from_a_follower(autojump_clock: object) -> None:
    """A follower lets itself or another server lead, and learns who does (T1)."""
    async with running_scenario() as cluster:
        leader, follower = await leader_and_follower(cluster)
        third = next(name for name in cluster.others(leader) if name != follower.node_id)
        assert await follower.transfer_leadership(third) == third
        assert await follower.transfer_leadership(follower.node_id) == follower.node_id
        assert await leader.transfer_leadership() == (await cluster.elected()).node_id
        with pytest.raises(trio_raft.TransferFailed, match="n9 is no member") as caught:
            await leader.transfer_leadership("n9")
        assert caught.value.to == "n9"


# ---------------------------------------------------------------------------------------------- few messages


@pytest.mark.soak
@pytest.mark.parametrize("callers", extent([1024], [64, 1024]))
async def test_concurrent_commands_share_frames(autojump_clock: object, callers: int) -> None:
    """The commands of many callers leave in few frames, and all get their own results."""
    # All commands fit into one frame, and into one write.
    limits = limits_with(max_batch_bytes=48 * 1024, journal_batch_bytes=48 * 1024)
    async with running_scenario(limits=limits) as cluster:
        leader, follower = await leader_and_follower(cluster)
        await follower.verify_leader()
        sent = count_messages(cluster)
        results: list[int] = []

        async def propose(number: int) -> None:
            result = await follower.propose(b"%d" % number)
            assert follower.machine.commands[result - 1] == b"%d" % number
            results.append(result)

        async with trio.open_nursery() as nursery:
            for number in range(callers):
                nursery.start_soon(propose, number)
        assert sorted(results) == list(range(1, callers + 1))
        assert sent[ForwardedCommands] <= 2
        assert follower._server.links.current.pending_bytes == 0  # type: ignore[union-attr]
        assert leader.statistics().pending_bytes == 0


async def test_concurrent_reads_share_a_request(autojump_clock: object) -> None:
    """Reads that come together ask the leader once; reads that come later wait for an answer of their own (Q4)."""
    async with running_scenario() as cluster:
        leader, follower = await leader_and_follower(cluster)
        await follower.verify_leader()
        sent = count_messages(cluster)
        async with trio.open_nursery() as nursery:
            for _ in range(100):
                nursery.start_soon(follower.read, len_of)
            await trio.sleep(0.0007)
            # The request has left.  The leader acknowledges another write before it answers.
            await leader.propose(b"a")
            for _ in range(100):
                nursery.start_soon(read_one, follower)
        assert sent[ForwardedCall] == 2


def len_of(machine: trio_raft.StateMachine[bytes, int]) -> int:
    return len(machine.commands)  # type: ignore[attr-defined]


async def read_one(node: Node) -> None:
    assert await node.read(len_of) == 1


@pytest.mark.soak
async def test_local_and_forwarded_commands_take_turns(autojump_clock: object) -> None:
    """Without room, the leader serves its own callers and those of a follower in the order in which they came (X5)."""
    async with running_scenario(limits=limits_with(pending_bytes=1000)) as cluster:
        leader, follower = await leader_and_follower(cluster)
        turns: Counter[str] = Counter()

        async def write_on(node: Node) -> None:
            while turns.total() < extent(600, 2000):
                await node.propose(bytes(100))
                turns[node.node_id] += 1

        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(write_on, leader)
                nursery.start_soon(write_on, follower)
        # A forwarded command takes one round trip more, and waits at the follower for room, too.
        assert turns[follower.node_id] > turns[leader.node_id] / 4


# ---------------------------------------------------------------------------------------------- failures


async def test_leader_dies_with_forwarded_commands(autojump_clock: object) -> None:
    """When the leader dies, callers on followers learn it at once, and no command is applied twice (C3)."""
    unknown, runs = 0, seeds(1, 10)
    for seed in runs:
        async with running_scenario(seed=seed) as cluster:
            leader, follower = await leader_and_follower(cluster)
            await follower.verify_leader()
            outcomes: list[object] = []

            async def propose(follower: Node, command: bytes, outcomes: list[object]) -> None:
                try:
                    outcomes.append(await follower.propose(command))
                except OutcomeUnknown as error:
                    outcomes.append(error)

            async with trio.open_nursery() as nursery:
                for number in range(10):
                    nursery.start_soon(propose, follower, b"%d" % number, outcomes)
                    await trio.sleep(0.0002)
                await cluster.kill(leader.node_id)
                await trio.sleep(0.002)
                assert len(outcomes) == 10
            unknown += sum(isinstance(outcome, OutcomeUnknown) for outcome in outcomes)
            await cluster.start(leader.node_id)
            await cluster.converged()
            applied = Counter(cluster.commands(follower.node_id))
            assert max(applied.values(), default=1) == 1
    assert unknown > len(runs)


async def next_leader_known(cluster: Scenario, follower: Node, old: Node) -> float:
    """When this follower learns that another server leads."""
    await cluster.until(lambda: follower.leader not in (None, old.node_id))
    return trio.current_time()


async def test_leader_loses_power(autojump_clock: object) -> None:
    """If the leader falls silent, and no connection ends, its callers learn it when the others replace it (X1)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            leader, follower = await leader_and_follower(cluster)
            await follower.verify_leader()
            cluster.partition([leader.node_id], cluster.others(leader))

            async def propose(follower: Node) -> None:
                with pytest.raises(OutcomeUnknown):
                    await follower.propose(b"a")

            async with trio.open_nursery() as nursery:
                for _ in range(10):
                    nursery.start_soon(propose, follower)
                    await trio.sleep(0.1)
                known = await next_leader_known(cluster, follower, leader)
            assert trio.current_time() - known <= TIMEOUTS.heartbeat_interval + 0.01
            await cluster.converged()


async def test_next_leader_while_the_old_one_is_dialled(autojump_clock: object) -> None:
    """A call that cannot reach the old leader goes to the next one as soon as that is elected (X3)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            leader, follower = await leader_and_follower(cluster)
            cluster.partition([leader.node_id], cluster.others(leader))
            # Connecting takes a second until it fails, and is tried again then.
            await trio.sleep(0.4)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follower.propose, b"a")
                known = await next_leader_known(cluster, follower, leader)
            assert trio.current_time() - known < 0.05
            await cluster.converged()


@pytest.mark.soak
async def test_command_without_a_leader_goes_to_the_next(autojump_clock: object) -> None:
    """A command that no leader has taken waits for the next one, within the same call (C3)."""
    async with running_scenario(5) as cluster:
        leader, follower = await leader_and_follower(cluster)
        await cluster.kill(leader.node_id)
        assert await cluster.write(follower, b"a") == 1
        await cluster.start(leader.node_id)
        await cluster.converged()


@pytest.mark.soak
async def test_writes_on_all_members_during_transfers(autojump_clock: object) -> None:
    """Leaders change between many writes on all members, and each write has a result (C3, T1)."""
    count, transfers = (300, 5)
    async with running_scenario() as cluster:
        await cluster.elected()

        async def write(name: str, caller: int) -> None:
            for number in range(count):
                await cluster.write(cluster.nodes[name], b"%s %d %d" % (name.encode(), caller, number))

        async with trio.open_nursery() as nursery:
            for name in cluster.ids:
                for caller in range(3):
                    nursery.start_soon(write, name, caller)
            for _ in range(transfers):
                await trio.sleep(0.05)
                await (await cluster.elected()).transfer_leadership()
        assert len(cluster.leaders_by_term()) > transfers
        await cluster.converged()
        assert len(cluster.commands("n1")) == 9 * count


async def test_deposed_leader_asks_the_new_one(autojump_clock: object) -> None:
    """A read on a leader that is cut off returns what the next leader has written, once it hears that one (Q1)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            old = await cluster.elected()
            cluster.partition([old.node_id], cluster.others(old))
            found: list[object] = []

            async def read(old: Node, found: list[object]) -> None:
                with suppress(NoLeader):
                    found.append(await old.read(lambda machine: list(machine.commands)))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(read, old, found)
                new = await cluster.elected(*cluster.others(old))
                await cluster.write(new, b"after")
                cluster.heal()
                nursery.start_soon(read, old, found)
            assert found[-1] == [b"after"]
            assert found.count([b"after"]) == len(found)


@pytest.mark.soak
async def test_leader_that_is_found_too_late(autojump_clock: object) -> None:
    """NoLeader always has a reason, also if the caller's time ends just when the leader is found (X3)."""
    async with running_scenario() as cluster:
        reasons: list[str] = []
        for tenths in range(extent(15, 10), 20):
            _leader, follower = await leader_and_follower(cluster)
            others = cluster.others(follower)
            for name in others:
                cluster.network.set_delay(follower.node_id, name, 0.1)
            cluster.partition([follower.node_id], others)
            await follower.wait_for(lambda node: node.leader is None)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.sleep, 3)
                nursery.start_soon(heal_after, cluster, tenths / 10)
                try:
                    await follower.propose(b"a")
                except NoLeader as error:
                    reasons.append(error.why)
        assert all(reasons)
        assert any(why.endswith(" leads, but this node is not connected to it yet") for why in reasons)


async def heal_after(cluster: Scenario, seconds: float) -> None:
    await trio.sleep(seconds)
    cluster.heal()


async def test_leader_that_cannot_be_reached(autojump_clock: object) -> None:
    """A follower that hears the leader, but cannot connect to it, raises NoLeader with the reason in time (X3)."""
    async with running_scenario() as cluster:
        leader, follower = await leader_and_follower(cluster)
        cluster.network.refuse(leader.node_id, source=follower.node_id)
        began = trio.current_time()
        with pytest.raises(NoLeader, match=f"{leader.node_id} leads, but it cannot be reached: .* refused"):
            await follower.propose(b"a")
        assert trio.current_time() - began == pytest.approx(2 * TIMEOUTS.election_timeout)
        cluster.heal()
        assert await follower.propose(b"a") == 1


async def test_leader_that_ends_every_connection(autojump_clock: object, monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader that accepts connections and answers no call is dialled after pauses, and the caller gets an error."""

    async def drop(_: object, channel: Channel) -> None:
        await channel.drop()

    monkeypatch.setattr(peer_service, "serve_calls", drop)
    async with running_scenario() as cluster:
        _, follower = await leader_and_follower(cluster)
        sent = count_messages(cluster)
        with trio.fail_after(60), pytest.raises(NoLeader, match="cannot be reached"):
            await follower.read_index()
        assert 2 < sent[Hello] < 30


async def test_idle_connection_to_the_leader(autojump_clock: object) -> None:
    """A middlebox that forgets idle connections does not break the one to the leader, which is never idle (R12)."""
    async with running_scenario() as cluster:
        leader, follower = await leader_and_follower(cluster)
        cluster.network.forget_idle(leader.node_id, follower.node_id, after=TIMEOUTS.request_timeout)
        assert await cluster.write(follower, b"0") == 1
        for number in range(1, extent(2, 3)):
            await trio.sleep(extent(15, 60))
            assert await cluster.write(follower, b"%d" % number) == number + 1


@pytest.mark.parametrize("call", ["propose", "read"])
async def test_follower_that_cannot_apply(autojump_clock: object, call: str) -> None:
    """A call on a follower whose disk hangs ends in bounded time (X1, X3)."""
    async with running_scenario() as cluster:
        leader, follower = await leader_and_follower(cluster)
        cluster.workers[follower.node_id].stall(math.inf)
        await leader.propose(b"a")
        with trio.fail_after(1.2 * TIMEOUTS.replication_stall_timeout):
            with pytest.raises((OutcomeUnknown, trio_raft.NotLeader)):
                await CALLS[call](follower)
        cluster.workers[follower.node_id].mend()
        await cluster.converged()


@pytest.mark.soak
async def test_cancelled_callers_leave_nothing_behind(autojump_clock: object) -> None:
    """After a cancel, neither the follower nor the leader goes on with the call."""
    async with running_scenario() as cluster:
        leader, follower = await leader_and_follower(cluster)
        await follower.verify_leader()
        sent = count_messages(cluster)
        # No server answers there, so the leader asks again and again.
        calls = [partial(follower.add_member, "n4", "n4:1")] * 100 + [follower.barrier] * 10
        async with trio.open_nursery() as nursery:
            for call in calls:
                nursery.start_soon(call)
            await trio.sleep(0.5)
            nursery.cancel_scope.cancel()
        await trio.sleep(0.01)
        link = follower._server.links.current
        assert link is not None
        assert (link._calls, link._calls_allowed.borrowed_tokens, link._unsent_calls) == ({}, 0, deque())
        assert sent[ForwardedCall] < 100
        before = len(cluster.seen(leader.node_id, trio_raft.MemberAwaited))
        await trio.sleep(10)
        assert len(cluster.seen(leader.node_id, trio_raft.MemberAwaited)) == before


async def test_close_waits_for_forwarded_commands(autojump_clock: object) -> None:
    """A follower that closes first gives its callers the results of commands that the leader has, and takes no more."""
    async with running_scenario() as cluster:
        _, follower = await leader_and_follower(cluster)
        await follower.verify_leader()
        results: list[int] = []

        async def propose() -> None:
            results.append(await follower.propose(b"a"))

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(propose)
            await trio.sleep(0.0003)
            await follower.aclose()
        assert sorted(results) == list(range(1, 21))
        with pytest.raises(trio.ClosedResourceError):
            await follower.propose(b"late")
        await cluster.start(follower.node_id)
        await cluster.converged()


async def test_close_with_forwarded_calls(autojump_clock: object) -> None:
    """Closing a follower ends all calls on it, and each outcome is true (X1, X2)."""
    async with running_scenario() as cluster:
        leader, follower = await leader_and_follower(cluster)
        await follower.verify_leader()
        for name in cluster.others(leader):
            cluster.workers[name].stall(math.inf)
        outcomes: Counter[str] = Counter()

        async def note(call: Callable[[Node], Awaitable[object]]) -> None:
            try:
                await call(follower)
                outcomes["answered"] += 1
            except (OutcomeUnknown, trio.ClosedResourceError) as error:
                outcomes[type(error).__name__] += 1

        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(note, CALLS["propose"])
                nursery.start_soon(note, CALLS["barrier"])
            await trio.sleep(0.1)
            nursery.start_soon(note, CALLS["propose"])
            nursery.start_soon(follower.aclose)
        assert outcomes.total() == 21
        assert outcomes["OutcomeUnknown"] >= 10
        cluster.workers[next(name for name in cluster.others(leader) if name != follower.node_id)].mend()
        await cluster.elected()


class Checked(Journal):
    """Refuses commands before they are in the log."""

    def check(self, command: bytes) -> None:
        if command == b"refused":
            raise Rejected("not now", 7)
        if command == b"bad":
            raise KeyError("bad")


async def test_check_of_a_forwarded_command(autojump_clock: object) -> None:
    """A refusal by the leader's ``check`` reaches the caller on a follower, and nothing is logged."""
    async with running_scenario(machine=Checked) as cluster:
        leader, follower = await leader_and_follower(cluster)
        await follower.propose(b"a")
        with pytest.raises(Rejected) as caught:
            await follower.propose(b"refused")
        assert caught.value.args == ("not now", 7)
        with pytest.raises(ValueError, match="the leader refused the command: KeyError: 'bad'"):
            await follower.propose(b"bad")
        assert cluster.stored(leader.node_id) == [(1, b"a")]


@pytest.mark.parametrize("on_leader", extent([False], [True, False]))
async def test_many_refused_commands(autojump_clock: object, on_leader: bool) -> None:
    """If more commands wait than one turn admits, and ``check`` refuses them all, the next ones still follow (X5)."""
    async with running_scenario(machine=Checked) as cluster:
        leader, follower = await leader_and_follower(cluster)
        node = leader if on_leader else follower
        await follower.verify_leader()
        third = next(name for name in cluster.others(leader) if name != follower.node_id)
        cluster.partition([third], [leader.node_id, follower.node_id])

        async def propose_refused() -> None:
            with pytest.raises(Rejected):
                await node.propose(b"refused")

        async def transfer() -> None:
            with pytest.raises(trio_raft.TransferFailed):
                await leader.transfer_leadership(third)

        async with trio.open_nursery() as nursery:
            # Commands wait until the leader gives this up.
            nursery.start_soon(transfer)
            await trio.sleep(0.0001)
            for _ in range(ADMITTED_AT_ONCE + 1):
                nursery.start_soon(propose_refused)
            await trio.sleep(0.1)
            with trio.fail_after(2):
                assert await node.propose(b"a") == 1
        await cluster.converged()


@pytest.mark.parametrize("command", extent([b"refused"], [b"refused", b"bad"]))
async def test_check_of_a_returned_command(autojump_clock: object, command: bytes) -> None:
    """If a leader returns a command, and its member leads next and refuses it, only the caller gets the error (A5)."""
    async with running_scenario(machine=Checked) as cluster:
        leader, follower = await leader_and_follower(cluster)
        await follower.verify_leader()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.transfer_leadership, follower.node_id)
            await trio.sleep(0.0001)
            # The old leader accepts no commands now, and has not appended this one when its leadership ends.
            with pytest.raises((Rejected, KeyError)):
                await follower.propose(command)
        assert await follower.propose(b"a") == 1
        assert (await cluster.converged()).node_id == follower.node_id


async def test_session_on_a_follower(autojump_clock: object) -> None:
    """Commands in a session on a follower are applied once, also if their leader dies (C1, C3)."""
    async with running_scenario() as cluster:
        leader, follower = await leader_and_follower(cluster)
        async with follower.session() as session, trio.open_nursery() as nursery:
            results: list[int] = []

            async def propose(number: int) -> None:
                results.append(await session.propose(b"%d" % number))

            for number in range(50):
                nursery.start_soon(propose, number)
                if number == 25:
                    await trio.sleep(0.0011)
                    await cluster.kill(leader.node_id)
        assert sorted(results) == list(range(1, 51))
        assert max(Counter(follower.machine.commands).values()) == 1
        await cluster.start(leader.node_id)
        await cluster.converged()


@pytest.mark.soak
async def test_large_command_on_a_slow_link(autojump_clock: object) -> None:
    """A command may take longer than ``request_timeout`` to reach the leader, in which nothing else does (R15)."""
    seconds = 20
    async with running_scenario(limits=trio_raft.Limits()) as cluster:
        leader = await cluster.elected()
        follower = cluster.nodes[cluster.others(leader)[0]]
        cluster.network.set_bandwidth(follower.node_id, leader.node_id, 50_000)
        with trio.fail_after(1.25 * seconds):
            assert await follower.propose(bytes(50_000 * seconds)) == 1
