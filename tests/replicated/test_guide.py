"""docs/replicated-classes.md and docs/deploying-versions.md: each example runs as printed."""

import pytest
import trio

import points_v1
import points_v2
import trio_raft
from tests.support.manual import DOCS, blocks, opening
from tests.support.ports import held_ports
from trio_raft.testing import ClusterSettings

PAGE = "replicated-classes"


def defined(*titles):
    """The names of the opening program, and of the examples of these sections."""
    names = {"__name__": "stock"}
    for source in [opening(PAGE), *(blocks(PAGE, title)[0] for title in titles)]:
        exec(source, names)
    return names


@pytest.mark.real_clock
def test_program_prints_what_the_page_shows(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with held_ports(1) as [port]:
        exec(opening(PAGE).replace("7101", str(port)), {"__name__": "__main__"})
    assert capsys.readouterr().out == opening(PAGE, "text")


async def test_dict_counter_and_lock_take_25_lines_with_snapshots(raft_cluster):
    title = "A dict, a counter and a lock"
    assert len(blocks(PAGE, title)[0].splitlines()) <= 25
    shared = defined(title)["Shared"]
    async with raft_cluster(shared, size=1) as cluster:
        node = await cluster.wait_leader()
        await node.propose(shared.put("colour", "red"))
        assert await node.propose(shared.add()) == 1
        assert await node.propose(shared.lock("ada", 60))
        await node.snapshot()
        await cluster.restart("n1")
        node = await cluster.wait_leader()
        assert await node.query(shared.get("colour")) == "red"
        assert await node.propose(shared.add(2)) == 3
        assert not await node.propose(shared.lock("bob", 60))
        await trio.sleep(61)
        assert await node.propose(shared.lock("bob", 60))
        await node.propose(shared.lock("bob", ttl=0))
        assert await node.propose(shared.lock("ada", 60))


def test_unit_test_passes():
    defined("A dict, a counter and a lock", "Tests")["test_the_lock_expires"]()


@pytest.mark.soak
@pytest.mark.slow
async def test_the_upgrade_of_the_points(raft_cluster):
    [shown] = blocks("deploying-versions", "Without a pause")
    assert (DOCS.parent / "examples" / "points_v2.py").read_text(encoding="utf-8").endswith(f'"""\n\n{shown}')
    names = {}
    exec(*blocks("deploying-versions", "Testing the upgrade"), names)
    await names["test_the_upgrade"](raft_cluster)


@pytest.mark.soak
@pytest.mark.slow
async def test_old_client_goes_through_the_deploy(raft_cluster):
    old, new = points_v1.Points, points_v2.Points
    async with raft_cluster(old, ClusterSettings(max_clients=1)) as cluster, cluster.open_client() as client:
        for points, node_id in [(1, "n1"), (2, "n2")]:
            await cluster.deploy(new, node_id)
            assert await client.propose(old.earn(1)) == points
        with pytest.raises((ValueError, trio_raft.Rejected), match="spend"):
            await cluster.nodes["n1"].propose(new.spend(1))
        await cluster.deploy(new, "n3")
        await trio.sleep(3)
        assert await client.propose(old.earn(1)) == 30
        with pytest.raises(trio_raft.Rejected, match="too few"):
            await cluster.client().propose(new.spend(31))
        assert await cluster.client().propose(new.spend(2)) == 28
        assert await cluster.client().read(lambda machine: machine.spent) == 2


class ThirdPoints(points_v2.Points):
    state_version = 3


@pytest.mark.slow
async def test_points_skip_a_version_and_are_not_spent_before_the_switch(raft_cluster):
    async with raft_cluster(points_v1.Points) as cluster:
        await cluster.client().propose(points_v1.Points.earn(5))
        await cluster.deploy(ThirdPoints, "n1", "n2")
        await cluster.kill("n1")
        await cluster.deploy(ThirdPoints, "n3")
        with pytest.raises(trio_raft.Rejected, match="needs version 2"):
            await cluster.client().propose(ThirdPoints.spend(1))
        await cluster.start("n1")
        await trio.sleep(3)
        assert await cluster.client().propose(ThirdPoints.spend(1)) == 49


@pytest.mark.real_clock
async def test_class_that_cannot_read_the_data_is_refused(one_node):
    """The node does not start, and the old class still finds its data (C8)."""
    names = defined("A dict, a counter and a lock")
    stock = names["Stock"]
    async with one_node(stock()) as node:
        await node.propose(stock.add("tea", 3))
    with pytest.raises(trio_raft.ConfigurationError, match="does not fit the stored data"):
        async with one_node(names["Shared"]()):
            pass
    async with one_node(stock()) as node:
        assert await node.query(stock.left("tea")) == 3
