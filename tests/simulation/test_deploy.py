"""``Cluster.deploy`` rolls a cluster to another class and back, and the checks compare the classes."""

import attrs
import pytest
import trio

import trio_raft
from tests.scenarios.test_versions import Cents, Euros
from tests.simulation.deploys import AsksItsClass, run_seed
from tests.support.extent import extent, seeds
from trio_raft import IncompatibleVersion, Snapshots
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, InvariantViolation, NodeFailed, OwnStorage


@pytest.mark.parametrize("seed", [*extent([], range(30)), 346])
def test_under_random_faults(seed):
    """Replicas stay equal, and each entry has one version (C7).  In the last seed, the switch brings an expiry."""
    run_seed(seed)


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 30))
def test_a_machine_that_asks_its_class_for_the_version_fails(seed):
    with pytest.raises(InvariantViolation):
        run_seed(seed, AsksItsClass)


async def add(cluster, times=1):
    """Returns the last result."""
    node = await cluster.wait_leader()
    if isinstance(node.machine, StoreMachine):
        async with use_store(node) as store:
            return [await store.propose(1) for _ in range(times)][-1]
    return [await node.propose(1) for _ in range(times)][-1]


def classes(cluster):
    return [type(machine) for machine in cluster.machines.values()]


@pytest.mark.parametrize(
    "wrap",
    [lambda kind: kind, pytest.param(lambda kind: lambda: StoreMachine(kind()), marks=pytest.mark.soak)],
    ids=["alone", "store"],
)
async def test_forward_partly_back_and_forward(raft_cluster, wrap):
    async with raft_cluster(wrap(Euros)) as cluster:
        await add(cluster, 7)
        await cluster.deploy(wrap(Cents), "n1", "n2")
        assert await add(cluster, 7) == 1
        await cluster.deploy(wrap(Euros), "n1")
        assert await add(cluster, 7) == 1
        await cluster.deploy(wrap(Cents))
        assert await add(cluster, 7) == 2
        await cluster.restart(*cluster.ids)


async def test_members_keep_their_class_and_one_that_is_down_stays_down(raft_cluster):
    async with raft_cluster(Euros) as cluster:
        await cluster.crash("n2")
        await cluster.deploy(Cents, "n1", "n2")
        assert list(cluster.machines) == ["n1", "n3"]
        await cluster.restart(*cluster.ids)
        await cluster.start_new()
        assert classes(cluster) == [Cents, Cents, Euros, Cents]
        await add(cluster, 7)


async def test_it_goes_on_without_a_leader(raft_cluster):
    async with raft_cluster(Euros) as cluster:
        cluster.partition(["n1"], ["n2"], ["n3"])
        cluster.pause("n2")
        await cluster.deploy(Cents)
        assert classes(cluster) == [Cents] * 3


async def test_bad_arguments_change_nothing(raft_cluster):
    async with raft_cluster(Euros) as cluster:
        with pytest.raises(TypeError, match="pass the class Cents"):
            await cluster.deploy(Cents())
        with pytest.raises(ValueError, match="unknown member n4"):
            await cluster.deploy(Cents, "n1", "n4")
        await cluster.restart("n1")
        assert classes(cluster) == [Euros] * 3


async def test_there_is_no_way_back_after_the_switch(raft_cluster):
    with pytest.raises(NodeFailed, match="Euros knows only versions up to 1"):
        async with raft_cluster(Cents) as cluster:
            await add(cluster)
            await cluster.deploy(Euros)
    async with raft_cluster(Cents) as cluster:
        await add(cluster)
        cluster.expect_failure("n1", IncompatibleVersion)
        await cluster.deploy(Euros, "n1")
        assert list(cluster.failures) == ["n1"]
        await cluster.deploy(Cents, "n1")


async def test_a_new_command_is_accepted_at_once(raft_cluster):
    class Resets(Euros):
        command_type = int | None

        def apply(self, entry):
            return 0 if entry.command is None else super().apply(entry)

    async with raft_cluster(Euros) as cluster:
        await cluster.deploy(Resets)
        assert [await node.propose(None) for node in cluster.nodes.values()] == [0] * 3


Total = attrs.make_class("Total", {"total": attrs.field(type=int)})
Receipt = attrs.make_class("Receipt", {"total": attrs.field(type=int), "index": attrs.field(type=int)})


class Totals(Euros):
    result_type = Total

    def apply(self, entry):
        super().apply(entry)
        return Total(self.total)


class Receipts(Totals):
    result_type = Receipt
    error = 0

    def apply(self, entry):
        return Receipt(super().apply(entry).total + self.error, entry.index)


@pytest.mark.parametrize(
    "wrap",
    [lambda kind: kind, pytest.param(lambda kind: lambda: StoreMachine(kind()), marks=pytest.mark.soak)],
    ids=["alone", "store"],
)
async def test_a_result_may_gain_a_field(raft_cluster, wrap):
    async with raft_cluster(wrap(Totals)) as cluster:
        await add(cluster)
        await cluster.deploy(wrap(Receipts))
        assert (await add(cluster)).total == 2


async def test_the_other_fields_of_a_result_must_agree(raft_cluster):
    class Wrong(Receipts):
        error = 1

    with pytest.raises(InvariantViolation, match=r"(?s)result\.total: 2 here, 1 on .*different classes"):
        async with raft_cluster(Totals) as cluster:
            await add(cluster)
            await cluster.deploy(Wrong)


async def test_states_of_two_classes_must_agree_before_the_switch(raft_cluster):
    class TooEarly(Cents):
        def apply(self, entry):
            self.total += 100 * entry.command
            return entry.version

    with pytest.raises(InvariantViolation, match="The same commands lead to the same state"):
        async with raft_cluster(Euros, ClusterSettings(heals=False)) as cluster:
            await cluster.deploy(TooEarly, "n1")
            await add(cluster)
            await trio.sleep(1)
            for node in cluster.nodes.values():
                await node.snapshot()


async def test_a_class_may_gain_expiry(raft_cluster):
    class Expiring(Euros):
        def next_expiry(self):
            return None

        def expire(self, time):
            pass

    async with raft_cluster(Euros) as cluster:
        await add(cluster)
        await cluster.restart(*cluster.ids)
        await (await cluster.wait_leader()).snapshot()
        await cluster.deploy(Expiring)


class Stored(trio_raft.StateMachine[int, None]):
    def __init__(self, storage):
        self.storage = storage

    def applied_index(self):
        return self.storage.get("index", 0)

    def apply(self, entry):
        self.storage.update(index=entry.index, total=self.storage.get("total", 0) + entry.command)


class StoredCents(Stored):
    state_version = 2

    def switch_version(self, entry):
        self.storage.update(index=entry.index, total=self.storage["total"] * 100)


async def test_a_member_keeps_its_own_storage(raft_cluster):
    async with raft_cluster(OwnStorage(Stored, dict)) as cluster:
        await add(cluster, 3)
        storage = cluster.machines["n1"].storage
        await cluster.deploy(OwnStorage(StoredCents, dict))
        await cluster.restart("n1")
        assert cluster.machines["n1"].storage is storage
        assert storage["total"] == 300


async def test_an_expiry_before_a_switch_does_not_get_its_index(raft_cluster):
    """A machine that stored that index, and crashed, would skip its migration."""

    class AlwaysDue(StoredCents):
        def next_expiry(self):
            return self.storage.get("time", 0.0) + 1e-6

        def expire(self, time, index):
            self.storage.update(index=index, time=time)

        def switch_version(self, entry):
            assert self.applied_index() < entry.index
            super().switch_version(entry)

    settings = ClusterSettings(heals=False, snapshots=Snapshots())
    async with raft_cluster(OwnStorage(Stored, dict), settings) as cluster:
        await add(cluster)
        await cluster.deploy(OwnStorage(AlwaysDue, dict))
        assert cluster.machines["n1"].storage["total"] == 100
