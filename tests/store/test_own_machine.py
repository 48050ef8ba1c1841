"""The program's own state machine and the store in one node."""

import asyncio
import contextlib
import datetime
import io
import json
import threading
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

import attrs
import msgpack
import pytest
import trio

import trio_raft
from tests.store.driving import SETTINGS, client_store
from tests.support.extent import extent
from trio_raft import (
    ConfigurationError,
    IncompatibleVersion,
    NotYet,
    Rejected,
    StateMachine,
    StateMachineError,
    aio,
    sync,
)
from trio_raft.store import Config, LeaseLost, StoreMachine, connect_store, open_store, use_store
from trio_raft.testing import InvariantViolation

pytestmark = pytest.mark.slow

T = TypeVar("T")


@dataclass
class Deposit:
    amount: int


@dataclass
class Hold:
    """Takes the amount until a time."""

    amount: int
    seconds: float


@dataclass
class AtLeast:
    amount: int


@dataclass
class Receipt:
    total: int
    day: datetime.date


class Overdrawn(Rejected):
    pass


DAY = datetime.date(2030, 1, 1)


class Bank(StateMachine[Deposit | Hold, Receipt]):
    def __init__(self):
        self.total, self.holds, self.expired_at = 0, [], []

    def check(self, command):
        if command.amount == 13:
            raise Rejected("unlucky")

    def apply(self, entry):
        change = entry.command.amount * (-1 if isinstance(entry.command, Hold) else 1)
        if self.total + change < 0:
            raise Overdrawn(self.total)
        self.total += change
        if isinstance(entry.command, Hold):
            self.holds = sorted([*self.holds, [entry.time + entry.command.seconds, -change]])
        self.notify(None)
        return Receipt(self.total, DAY)

    def query(self, question: AtLeast) -> Receipt:
        if self.total < question.amount:
            raise NotYet(None)
        return Receipt(self.total, DAY)

    def next_expiry(self):
        return self.holds[0][0] if self.holds else None

    def expire(self, time, index, term):
        while self.holds and self.holds[0][0] <= time:
            self.total += self.holds.pop(0)[1]
        self.expired_at.append([term, index])
        self.notify(None)

    def state_digest(self):
        return self.total

    def snapshot(self):
        return [json.dumps([self.total, self.holds, self.expired_at]).encode()]

    def restore(self, state):
        self.total, self.holds, self.expired_at = json.loads(b"".join(state))


class BankWithoutSnapshots(Bank):
    snapshot, restore = StateMachine.snapshot, StateMachine.restore


def with_bank():
    return StoreMachine(Bank())


def echo_of(kind):
    """A machine without optional methods, whose commands, results, queries and answers have this type."""

    class Echo(StateMachine[kind, kind]):
        def apply(self, entry):
            return entry.command

        def query(self, question: kind) -> kind:
            return question

    return Echo


@contextlib.asynccontextmanager
async def member_and_client(raft_cluster, make, size=1):
    async with (
        raft_cluster(lambda: StoreMachine(make()), SETTINGS, size=size) as cluster,
        use_store(await cluster.wait_leader()) as member,
        client_store(cluster) as client,
    ):
        yield cluster, member, client


# ---------------------------------------------------------------------------------------------- calls


async def test_commands_refusals_and_fencing(raft_cluster):
    async with member_and_client(raft_cluster, Bank, size=3) as (_, member, client):
        for total, store in enumerate((member, client), start=1):
            async with store.lock("payouts") as lock:
                assert await store.propose(Deposit(1), holding=lock) == Receipt(total, DAY)
            with pytest.raises(LeaseLost):
                await store.propose(Deposit(1), holding=lock)
            with pytest.raises(Overdrawn) as refusal:
                await store.propose(Deposit(-9))
            assert refusal.value.args == (total,)
            last = member.node.commit_index
            with pytest.raises(Rejected, match="unlucky"):
                await store.propose(Deposit(13))
            with pytest.raises(TypeError, match="amount"):
                await store.propose(Deposit("1"))
            with pytest.raises(TypeError, match="holding"):
                await store.propose(Deposit(1), holding="payouts")
            assert member.node.commit_index == last
            assert await store.query(AtLeast(0)) == Receipt(total, DAY)
        assert await member.node.read(lambda both: both.own.total) == 2


@dataclass
class StoreQuotaV1:
    text: str


@dataclass
class OwnMachineCommand:
    pass


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("kind", "values", "wrong"),
    [
        (bytes, [b"", b"\xc1ex1"], "text"),
        (int, [0, -5], None),
        (Any, [None, {"a": [1]}], b"bytes"),
        (list[int] | None, [[1], None], ["1"]),
        (Receipt, [Receipt(1, DAY)], None),
        (StoreQuotaV1 | OwnMachineCommand, [StoreQuotaV1("mine"), OwnMachineCommand()], 1),
    ],
)
async def test_types(raft_cluster, kind, values, wrong):
    async with member_and_client(raft_cluster, echo_of(kind)) as (_, member, client):
        for store in (member, client):
            assert [await store.propose(each) for each in values] == values
            assert [await store.query(each) for each in values] == values
            with pytest.raises(TypeError):
                await store.propose(wrong)
            assert (await store.get("key"), await store.delete("key")) == (None, False)


async def test_a_generic_machine_with_quoted_types(raft_cluster):
    class Last(StateMachine["list[T]", None], Generic[T]):
        def apply(self, entry):
            assert entry.command == [Deposit(1)]

    class Deposits(StateMachine["Deposit", "Receipt"]):
        def apply(self, entry):
            return Receipt(entry.command.amount, DAY)

    async with member_and_client(raft_cluster, Deposits) as (_, _, client):
        assert await client.propose(Deposit(1)) == Receipt(1, DAY)
    async with member_and_client(raft_cluster, Last[Deposit]) as (_, _, client):
        assert await client.propose([Deposit(1)]) is None


async def test_bounds_and_wrong_results(raft_cluster):
    class Wrong(StateMachine[bytes, int]):
        def apply(self, entry):
            return "text"

    async with member_and_client(raft_cluster, Wrong) as (_, member, client):
        for store in (member, client):
            with pytest.raises(ValueError, match="max_command_bytes"):
                await store.propose(bytes(SETTINGS.limits.max_command_bytes + 1))
            with pytest.raises(TypeError, match="was applied"):
                await store.propose(b"")
            with pytest.raises((TypeError, ValueError), match="Wrong defines no query"):
                await store.query(1)


@pytest.mark.soak
async def test_arguments_are_taken_when_the_call_begins(raft_cluster):
    async with member_and_client(raft_cluster, echo_of(list[int]), size=3) as (cluster, member, client):
        cluster.partition(["n1"], ["n2"], ["n3"])
        await trio.sleep(5)
        value, seen = [1], []

        async def call(method):
            seen.append(await method(value))

        async with trio.open_nursery() as nursery:
            for method in (member.propose, member.query, client.propose, client.query):
                nursery.start_soon(call, method)
            await trio.sleep(0.01)
            value.append(2)
            await trio.sleep(8)
            cluster.heal()
        assert seen == [[1]] * 4


@pytest.mark.soak
async def test_both_machines_expire_and_wake_only_their_own(raft_cluster):
    asked = []

    class Asked(Bank):
        def query(self, question: AtLeast) -> Receipt:
            asked.append(question)
            try:
                return super().query(question)
            except NotYet:
                raise NotYet(None, ("",)) from None  # Topics of the store's watches, too.

    async with member_and_client(raft_cluster, Asked) as (_, member, client):
        await client.propose(Deposit(5))
        await client.propose(Hold(5, 20))
        watch = client.watch(after=await client.put("key", 1, ttl=10))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(member.query, AtLeast(5))
            nursery.start_soon(client.query, AtLeast(5))
            nursery.start_soon(member.node.read, lambda both: both.own.query(AtLeast(5)))
            assert [change.kind for change in (await anext(watch)).changes] == ["expired"]
            await trio.sleep(1)
            assert len(asked) == 3
        assert member.node.machine.own.expired_at == [[member.node.term, member.node.last_applied]]


@pytest.mark.soak
@pytest.mark.parametrize("in_thread", [False, True])
async def test_a_machine_that_is_wrapped_by_hand_gets_its_wake_ups(raft_cluster, in_thread):
    class Wrapper(StateMachine[Deposit | Hold, Receipt]):
        runs_in_thread = in_thread

        def __init__(self):
            self.inner = Bank()

        def apply(self, entry):
            return self.inner.apply(entry)

        def next_expiry(self):
            return self.inner.next_expiry()

        def expire(self, time, index, term):
            self.inner.expire(time, index, term)

    async with raft_cluster(Wrapper, size=3) as cluster:
        leader = await cluster.wait_leader()
        for commands in ([Deposit(5)], []):
            with trio.fail_after(10):
                async with trio.open_nursery() as nursery:
                    for node in cluster.nodes.values():
                        nursery.start_soon(node.read, lambda wrapper: wrapper.inner.query(AtLeast(5)))
                    await trio.sleep(1)
                    for command in commands:
                        await leader.propose(command)
            await leader.propose(Hold(5, 3))


# ---------------------------------------------------------------------------------------------- clusters


@pytest.mark.soak
async def test_exactly_once_through_faults_and_snapshots(raft_cluster):
    async with raft_cluster(with_bank, SETTINGS, size=3) as cluster, client_store(cluster) as store:
        await store.propose(Deposit(1))

        async def work():
            for _ in range(30):
                await store.propose(Deposit(1))
                await store.propose(Hold(1, 0.1))
                await store.add("count")
                await trio.sleep(0.3)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
            for _ in range(extent(2, 3)):
                victim = (await cluster.wait_leader()).node_id
                await cluster.crash(victim)
                await trio.sleep(5)
                await cluster.start(victim)
        await cluster.restart(*cluster.ids)
        assert (await store.query(AtLeast(31))).total == 31
        assert (await store.get("count")).value == 30
        assert all(node.statistics().snapshots.index for node in cluster.nodes.values())


@pytest.mark.soak
async def test_the_simulator_finds_a_wrong_snapshot_of_the_own_machine(raft_cluster):
    class Forgetful(Bank):
        def restore(self, state):
            pass

    with pytest.raises(InvariantViolation, match=r"own\.total"):
        async with member_and_client(raft_cluster, Forgetful) as (_, member, _):
            await member.propose(Deposit(1))
            await member.node.snapshot()


async def test_members_compare_both_states(raft_cluster):
    async with member_and_client(raft_cluster, Bank, size=3) as (cluster, member, _):
        await member.propose(Deposit(1))
        assert (await member.node.verify()).diverged == ()
        cluster.expect_divergence()
        member.node.machine.own.total += 1
        assert (await member.node.verify()).diverged == (member.node.node_id,)
        member.node.machine.own.total -= 1


@pytest.mark.soak
async def test_a_running_store_gains_a_machine_one_member_at_a_time(raft_cluster):
    class Ticking(Bank):
        def __init__(self):
            super().__init__()
            self.holds = [[0, 100]]  # Due from the start.

    async with raft_cluster(StoreMachine, SETTINGS, size=3) as cluster, client_store(cluster) as plain:
        await plain.put("key", "kept")
        with pytest.raises(TypeError, match="machine="):
            await plain.propose(Deposit(1))
        cluster.make_machine = lambda: StoreMachine(Ticking())
        async with client_store(cluster) as store:
            await cluster.restart("n1", "n2")
            await cluster.crash("n3")
            for _ in range(120):
                await plain.add("count")
            with pytest.raises(ValueError, match="n3 cannot decode"):
                await store.propose(Deposit(1))
            # It catches up from a snapshot of a member that has the machine.
            cluster.make_machine = StoreMachine
            await cluster.start("n3")
            await cluster.until(lambda: cluster.nodes["n3"].last_applied > 120, "n3 has caught up")
            assert (await (await cluster.wait_leader()).verify()).diverged == ()
            cluster.make_machine = lambda: StoreMachine(Ticking())
            await cluster.restart("n3")
            await trio.sleep(5)
            assert (await store.propose(Deposit(1))).total == 101
            assert [(await each.get("key")).value for each in (plain, store)] == ["kept", "kept"]
            assert await plain.add("count") == 121


@pytest.mark.soak
async def test_a_store_with_a_compacted_log_gains_a_machine_without_snapshots(raft_cluster):
    snapshots = trio_raft.Snapshots(threshold_entries=50, trailing_entries=10, pinned_entries=10)
    settings = attrs.evolve(SETTINGS, snapshots=snapshots)
    async with raft_cluster(StoreMachine, settings, size=3) as cluster, client_store(cluster) as plain:
        await plain.put("key", "kept")
        await trio.sleep(1)
        await cluster.crash("n3")
        for _ in range(60):
            await plain.add("count")
            await plain.put("key", "x" * 12_000)  # Fills files of the log, so that the oldest are deleted.
        cluster.make_machine = lambda: StoreMachine(BankWithoutSnapshots())
        await cluster.restart("n1", "n2")
        await cluster.start("n3")
        async with client_store(cluster) as store:
            await cluster.until(lambda: cluster.nodes["n3"].last_applied > 120, "n3 has caught up")
            assert cluster.nodes["n3"].statistics().snapshots.installed == 1
            for _ in range(60):
                await store.propose(Deposit(1))
            await cluster.restart("n1", "n2", "n3")
            assert ((await store.propose(Deposit(1))).total, await plain.add("count")) == (61, 61)
        assert (await (await cluster.wait_leader()).verify()).diverged == ()
        assert all(0 < node.statistics().snapshots.index < 140 for node in cluster.nodes.values())


@pytest.mark.soak
async def test_a_new_class_of_commands_waits_for_all_members(raft_cluster):
    earlier, later = echo_of(Deposit), echo_of(Deposit | Hold)
    async with raft_cluster(lambda: StoreMachine(earlier()), SETTINGS, size=3) as cluster:
        async with client_store(cluster) as store:
            await store.propose(Deposit(1))
        cluster.make_machine = lambda: StoreMachine(later())
        async with client_store(cluster) as store:
            await cluster.restart("n1", "n2")
            await trio.sleep(5)
            with pytest.raises(ValueError, match=r"cannot decode") as refusal:
                await store.propose(Hold(1, 1))
            assert "'Hold'" in str(refusal.value)
            await cluster.restart("n3")
            await trio.sleep(5)
            assert await store.propose(Hold(1, 1)) == Hold(1, 1)


# ---------------------------------------------------------------------------------------------- directories


async def fill(place, machine, *, snapshot):
    async with open_store(place, machine=machine) as store:
        await store.put("key", "kept")
        if machine is not None:
            await store.propose(Deposit(5))
        if snapshot:
            await store.node.snapshot()


async def read(place, machine):
    async with open_store(place, machine=machine) as store:
        return (await store.get("key")).value, machine and (await store.query(AtLeast(0))).total


@pytest.mark.real_clock
@pytest.mark.parametrize("snapshot", [pytest.param(False, marks=pytest.mark.soak), True])
async def test_a_directory_gains_a_machine_and_then_needs_it(tmp_path, snapshot):
    await fill(tmp_path, None, snapshot=snapshot)
    assert await read(tmp_path, Bank()) == ("kept", 0)
    assert await read(tmp_path, None) == ("kept", None)
    await fill(tmp_path, Bank(), snapshot=snapshot)
    with pytest.raises(StateMachineError, match="machine="):
        await read(tmp_path, None)
    assert await read(tmp_path, Bank()) == ("kept", 5)


@pytest.mark.real_clock
async def test_a_machine_without_restore_starts_only_from_a_snapshot_without_its_state(tmp_path):
    await fill(tmp_path, None, snapshot=True)
    await fill(tmp_path, BankWithoutSnapshots(), snapshot=False)
    assert await read(tmp_path, BankWithoutSnapshots()) == ("kept", 5)
    await fill(tmp_path, Bank(), snapshot=True)
    with pytest.raises(StateMachineError, match="BankWithoutSnapshots defines no restore"):
        await read(tmp_path, BankWithoutSnapshots())
    assert await read(tmp_path, Bank()) == ("kept", 10)


@pytest.mark.real_clock
async def test_the_stored_bytes(tmp_path):
    async with open_store(tmp_path, machine=Bank()) as store:
        await store.propose(Deposit(5))
        section = [*msgpack.Unpacker(io.BytesIO(b"".join(store.node.machine.snapshot())))][:2]
    assert section == [["own machine", "Bank", [1]], ["own machine", "", [b"[5, [], []]"]]]
    command = msgpack.packb(["OwnMachineCommand", {"command": ["Deposit", {"amount": 5}], "holding": ""}])
    assert any(command in path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())


@pytest.mark.real_clock
async def test_the_own_machine_has_its_own_state_version(tmp_path):
    versions = []

    class Later(Bank):
        state_version = 7

        def snapshot(self):
            return [b"", bytearray(b" " * (3 << 20)), *super().snapshot()]

        def restore(self, state):
            versions.append(state.version)
            super().restore(state)

    await fill(tmp_path, Bank(), snapshot=True)
    await fill(tmp_path, Later(), snapshot=True)
    with pytest.raises(IncompatibleVersion, match=r"version 7.*Upgrade Bank"):
        await read(tmp_path, Bank())
    assert (await read(tmp_path, Later()), versions) == (("kept", 10), [1, 7])


@pytest.mark.real_clock
@pytest.mark.parametrize("state", [None, b"", b"[5, [], []]"])
async def test_the_directory_of_the_machine_alone_is_refused(tmp_path, held_address, state):
    class Alone(Bank):
        def snapshot(self):
            return [state]

    config = Config(node_id="n1", cluster_id="store", members={"n1": held_address}, data_directory=tmp_path)
    async with trio_raft.open_node(config, Alone()) as node:
        await node.propose(Deposit(5))
        if state is not None:
            await node.snapshot()
    with pytest.raises(StateMachineError, match="not the data of a store"):
        await read(config, Bank())


@pytest.mark.real_clock
async def test_a_machine_in_a_thread_is_closed_there(tmp_path):
    threads = []

    class Slow(echo_of(int)):
        runs_in_thread = True

        def apply(self, entry):
            threads.append(threading.current_thread())
            return entry.command

        def node_closed(self):
            threads.append(threading.current_thread())

    async with open_store(tmp_path, machine=Slow()) as store, store.lock("lock") as lock:
        assert await store.propose(1, holding=lock) == 1
        with pytest.raises(trio_raft.SnapshotUnavailable):
            await store.node.snapshot()
    assert threads == [threads[0]] * 2
    assert threads[0] is not threading.current_thread()


@pytest.mark.real_clock
async def test_wrong_machines_are_refused_at_once(tmp_path, held_address):
    class Stored(Bank):
        def applied_index(self):
            return 0

    await fill(tmp_path / "used", used := Bank(), snapshot=False)
    for machine, text in [(Stored(), "applied_index"), (Bank, "an instance"), (1, "derived"), (used, "already passed")]:
        with pytest.raises(ConfigurationError, match=text):
            await read(tmp_path / "new", machine)
    with pytest.raises(ConfigurationError, match="takes the class"):
        async with connect_store(held_address, machine=Bank()):
            pass
    assert not (tmp_path / "new").exists()


# ---------------------------------------------------------------------------------------------- styles


@pytest.fixture
def config(tmp_path, held_address):
    members = {"n1": held_address}
    return Config(node_id="n1", cluster_id="store", members=members, data_directory=tmp_path, max_clients=5)


async def use_async(package, config):
    async with (
        package.open_store(config, machine=Bank()) as member,
        package.connect_store(config.members, machine=Bank) as client,
        package.connect_store(config.members) as plain,
    ):
        for total, store in enumerate((member, client), start=1):
            async with store.lock("payouts") as lock:
                assert await store.propose(Deposit(1), holding=lock) == Receipt(total, DAY)
                assert (await plain.holders("payouts"))[0].token == lock.token
            with pytest.raises(LeaseLost):
                await store.propose(Deposit(1), holding=lock)
            assert await store.query(AtLeast(total)) == Receipt(total, DAY)
        assert await member.node.read(lambda both: both.own.total) == await plain.add("count", 2)


@pytest.mark.real_clock
async def test_on_trio(config):
    await use_async(trio_raft.store, config)


@pytest.mark.real_clock
def test_on_asyncio(config):
    asyncio.run(use_async(aio, config))


@pytest.mark.real_clock
def test_in_plain_python(config):
    with sync.open_store(config, machine=Bank()) as member, sync.connect_store(config.members, machine=Bank) as client:
        for total, store in enumerate((member, client), start=1):
            with store.lock("payouts") as lock:
                assert store.propose(Deposit(1), holding=lock) == Receipt(total, DAY)
            with pytest.raises(LeaseLost):
                store.propose(Deposit(1), holding=lock)
            assert store.query(AtLeast(total)) == Receipt(total, DAY)
            with pytest.raises(TimeoutError):
                store.query(AtLeast(9), timeout=0.01)
