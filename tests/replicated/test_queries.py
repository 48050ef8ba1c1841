"""A query that changes the state does not pass in silence."""

import pytest

import trio_raft
from tests.replicated.machines import Order
from trio_raft import Rejected, command, query


class Careless(trio_raft.Replicated):
    seen: int = 0
    orders: dict[int, Order] = {}

    @command
    def fill(self, count: int) -> None:
        self.orders = {number: Order("tea") for number in range(count)}

    @query
    def assigns(self) -> None:
        self.seen += 1

    @query
    def calls_a_command(self) -> None:
        self.fill(0)

    @query
    def inserts(self) -> Order:
        return self.orders.setdefault(-1, Order("none"))

    @query
    def annotates(self, *, fails: bool = False) -> None:
        self.orders[0].notes.append("seen")
        if fails:
            raise trio_raft.NotYet("topic")

    @query
    def first(self, notes: list[str] = []) -> tuple[Order, list[str]]:  # noqa: B006
        notes.append("own")
        return self.orders[0], notes


@pytest.mark.parametrize(
    ("call", "problem"),
    [
        (Careless.assigns(), "only a command may set Careless.seen"),
        (Careless.calls_a_command(), "Careless.fill is a command"),
        (Careless.inserts(), "Careless.inserts is a query, but has changed Careless.orders"),
        (Careless.annotates(), "Careless.annotates is a query, but has changed Careless.orders"),
        (Careless.annotates(fails=True), "Careless.annotates is a query, but has changed Careless.orders"),
    ],
)
async def test_the_change_is_refused_and_the_replicas_stay_equal(raft_cluster, call, problem):
    async with raft_cluster(Careless) as cluster:
        node = await cluster.wait_leader()
        await node.propose(Careless.fill(100))
        for _ in range(2):
            with pytest.raises(Rejected, match=problem):
                await node.query(call)
            assert await node.query(Careless.first()) == (Order("tea"), ["own"])
        assert (node.machine.seen, len(node.machine.orders)) == (0, 100)
        assert (await node.verify()).diverged == ()


def test_in_a_large_state_a_new_item_is_noticed_once(caplog):
    machine = Careless()
    machine.fill(10_000)
    with pytest.raises(Rejected, match="This replica now differs"):
        machine.query(Careless.inserts())
    del machine.orders[-1]
    with pytest.raises(Rejected, match="refuses the query from now on"):
        machine.query(Careless.inserts())
    assert -1 not in machine.orders
    assert caplog.text.count("Careless.inserts is a query") == 1


def test_in_a_large_state_a_change_of_a_small_attribute_is_undone():
    class Board(Careless):
        scores: list[int] = [2, 1]

        @query
        def best(self, *, in_place: bool) -> int:
            scores = self.scores if in_place else self.scores[:]
            scores.sort()
            return scores[-1]

    machine = Board()
    machine.fill(10_000)
    assert machine.query(Board.best(in_place=False)) == 2
    with pytest.raises(Rejected, match=r"has changed Board\.scores\. That was undone"):
        machine.query(Board.best(in_place=True))
    assert machine.scores == [2, 1]


@pytest.mark.parametrize(("length", "calls"), [(10, 1), (200, 200)])
def test_checks_go_on_after_many_calls(length, calls):
    class Late(trio_raft.Replicated):
        numbers: list[int] = [0] * length

        @query
        def look(self, step: int) -> None:
            self.numbers[0] += step

    machine = Late()
    for _ in range(2000):
        machine.query(Late.look(0))
    with pytest.raises(Rejected, match="That was undone"):
        for _ in range(calls):
            machine.query(Late.look(1))


@pytest.mark.slow
async def test_the_digests_find_any_other_change(raft_cluster):
    async with raft_cluster(Careless) as cluster:
        cluster.expect_divergence()
        node = await cluster.wait_leader()
        await node.propose(Careless.fill(6000))
        await node.query(Careless.annotates())
        assert (await node.verify()).diverged == (node.node_id,)
        await cluster.client().propose(Careless.fill(0))
