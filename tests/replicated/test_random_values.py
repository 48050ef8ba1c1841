"""``entry.uuid()`` and ``entry.random``: equal on all members and in every replay, and otherwise different."""

import math
import uuid

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import extent
from trio_raft import Committed, recovery
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, check_machine


class Orders(trio_raft.Replicated):
    """Its expiry follows each command at once, and so has the same index and time."""

    state_version = 2
    drawn: list[str] = []
    due: float | None = None

    def draw(self):
        self.drawn += [str(self.entry.uuid()), str(self.entry.uuid())]
        self.drawn += [str(self.entry.random.random()), str(self.entry.random.random())]

    @trio_raft.command
    def place(self) -> None:
        self.draw()
        self.due = self.entry.time

    def next_expiry(self):
        return math.inf if self.due is None else self.due

    def expire(self, time):
        self.draw()
        self.due = None

    def switch_version(self, entry):
        self.draw()

    @trio_raft.query
    def values(self) -> list[str]:
        return self.drawn


class Rows(trio_raft.ReplicatedSQLite):
    migrations = ["create table drawn (value unique on conflict rollback)"]

    def draw(self):
        for value in self.entry.uuid(), self.entry.uuid(), self.entry.random.random(), self.entry.random.random():
            self.db.execute("insert into drawn values (?)", (str(value),))

    @trio_raft.command
    def place(self) -> None:
        self.draw()

    @trio_raft.command
    def roll_back(self) -> None:
        """SQLite undoes the whole transaction, so the earlier commands in it run again."""
        self.db.execute("insert into drawn values (1), (1)")

    def switch_version(self, entry):
        self.draw()

    @trio_raft.query
    def values(self) -> list[str]:
        return [value for (value,) in self.db.execute("select value from drawn order by rowid")]


def count_of_different(values):
    assert len(set(values)) == len(values)
    return len(values)


def test_the_values_of_an_entry_never_change():
    """A later release replays the entries of this one."""
    entry = Committed(7, 2, None, 1.5, 3, "family")
    assert str(entry.uuid()) == "252a5898-8b28-4b92-b212-adcc34f730bc"
    assert entry.random.random() == 0.5353465224429224
    assert str(entry.uuid()) == "d62b9fd9-50ab-49ba-8df6-a6b141f4fb66"
    assert (entry.uuid().version, entry.uuid().variant) == (4, uuid.RFC_4122)


def test_an_entry_is_still_plain_data():
    entry = Committed(7, 2, "command", 1.5, 3, "family")
    first = entry.uuid()
    assert repr(entry) == "Committed(index=7, term=2, command='command', time=1.5, version=3)"
    assert Committed(**attrs.asdict(entry)).uuid() == attrs.evolve(entry, command="inner").uuid() == first


@pytest.mark.parametrize(("make", "count"), [(Orders, 36), (lambda: Rows(":memory:"), 20)], ids=["class", "database"])
def test_a_unit_test_gets_different_values_and_the_same_in_each_run(make, count):
    """Five commands draw four values each.  Once an entry is assigned, so do four calls of the class's ``expire``."""

    def run():
        machine = make()
        machine.place()
        machine.place()
        for time in 0, 5, 5:
            machine.entry = attrs.evolve(machine.entry, time=time)
            machine.place()
        values = machine.values()
        machine.node_closed()
        return values

    assert count_of_different(run()) == count
    assert run() == run()


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize(("kind", "count"), [(Orders, 28), (Rows, 16)])
async def test_members_and_replays_agree(raft_cluster, kind, count):
    """The simulator also compares each snapshot with a replay of its own."""
    async with raft_cluster(kind) as cluster:
        await trio.sleep(5)
        for _ in range(3):
            await cluster.client().propose(kind.place())
        values = await cluster.client().query(kind.values())
        assert count_of_different(values) == count
        await cluster.kill("n1")
        await cluster.start("n1")
        await cluster.restart("n2", disk="wiped")
        await cluster.nodes["n3"].snapshot()
        await trio.sleep(5)
        assert [await node.query(kind.values()) for node in cluster.nodes.values()] == [values] * 3


@pytest.mark.soak
@pytest.mark.slow
async def test_a_command_that_sqlite_repeats_gets_the_same_values(raft_cluster):
    """The leader applies the commands one by one, and a member that catches up in one transaction."""
    async with raft_cluster(Rows) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Rows.place())
        late = next(each for each in cluster.ids if each != leader.node_id)
        await cluster.kill(late)
        await leader.propose(Rows.place())
        with pytest.raises(trio_raft.MethodFailed):
            await leader.propose(Rows.roll_back())
        await cluster.start(late)
        await trio.sleep(2)
        assert await cluster.nodes[late].query(Rows.values()) == await leader.query(Rows.values())


@pytest.mark.slow
async def test_a_class_beside_the_store_has_them_too(raft_cluster):
    """It switches with its first command, at that one's index."""
    async with raft_cluster(lambda: StoreMachine(Orders()), ClusterSettings(size=1)) as cluster:
        await trio.sleep(2)
        node = await cluster.wait_leader()
        async with use_store(node) as store:
            await store.propose(Orders.place())
            assert count_of_different(await store.query(Orders.values())) == 12
        await node.snapshot()


class Plain(trio_raft.StateMachine[int, uuid.UUID]):
    def apply(self, entry):
        return attrs.evolve(entry, index=1, term=1, time=0.0).uuid()


@pytest.mark.real_clock
async def test_two_clusters_of_one_name_differ_at_equal_entries(config, tmp_path):
    found = set()
    for name in "one", "other":
        async with trio_raft.open_node(attrs.evolve(config, data_directory=tmp_path / name), Plain()) as node:
            await node.wait_leader()
            found.add(await node.propose(0))
    assert len(found) == 2


@pytest.mark.real_clock
async def test_changes_have_the_values_that_the_machine_got(one_node):
    class Ids(trio_raft.StateMachine[int, uuid.UUID]):
        def apply(self, entry):
            return entry.uuid()

    async with one_node(Ids()) as node:
        changes = node.changes()
        assert await node.propose(0) == (await anext(changes)).uuid()


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.usefixtures("few_placeholders")
async def test_a_recovered_cluster_replays_the_same_values(one_node, config):
    async with one_node(Orders()) as node:
        await node.propose(Orders.place())
        values = await node.query(Orders.values())
    for name in extent(["second"], ["second", "third"]):
        old, to = config.data_directory, config.data_directory.with_name(name)
        recovery.recover([old], to=to, node_id="n1", cluster_id=name, accept_data_loss=True)
        config = attrs.evolve(config, data_directory=to, cluster_id=name)
        async with trio_raft.open_node(config, Orders()) as node:
            await node.wait_leader()
            assert await node.query(Orders.values()) == values
            await node.propose(Orders.place())
            values = await node.query(Orders.values())
    assert count_of_different(values) >= 16


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("kind", extent([Orders], [Orders, Rows]))
def test_check_machine_finds_them_deterministic(hash_seeds, kind):
    hash_seeds(1)
    check_machine(kind, [kind.place(), kind.place()])
