"""No namespace locks the others out of a member, and the operator sees who uses it (A8)."""

from contextlib import AsyncExitStack

import attrs
import pytest
import trio

from tests.store.limited import SETTINGS, caught_up, limited_client
from tests.support.extent import extent
from trio_raft import ClientUsage, NoLeader, NotYet, PermissionDenied, StateMachine
from trio_raft._client.listing import list_clients
from trio_raft._types.places import Places

PLACES = 4
ALONE = attrs.evolve(SETTINGS, size=1, max_clients=PLACES)


class Open(StateMachine[str, int]):
    def apply(self, entry):
        return 1

    def query(self, name: str) -> int:
        if name == "wait":
            raise NotYet("never")
        return 1

    def permits_client(self, namespace, call):
        return True


async def connect(stack, cluster, namespace, **options):
    """A client that a member has served."""
    name = f"operator {len(cluster.client_names)}"
    opening = limited_client(cluster, namespace, **options) if namespace else cluster.open_client(name)
    client = await stack.enter_async_context(opening)
    await client.query("now")
    return client


def fill(places, namespace):
    """Take all that this namespace can get, and return how much."""
    before = places.used
    while places.has_room(namespace):
        places.take(namespace)
    return places.used - before


# ---------------------------------------------------------------------------------------------- the reserve


@pytest.mark.parametrize("namespace", ["web", ""])
@pytest.mark.parametrize("limit", [1, 24, 1024])
def test_one_user_gets_exactly_the_limit(namespace, limit):
    assert limit == fill(Places(limit), namespace)


def test_reserve_outlasts_several_leaks():
    places = Places(1024)
    names = ["web", "second", "a", "b", "c", "d", "e", ""]
    assert [fill(places, each) for each in names] == [1024, 64, 8, 8, 8, 8, 0, 32]


def test_leak_with_all_rights_leaves_room_for_a_namespace():
    places = Places(1024)
    places.take("web", 200)
    assert (fill(places, ""), fill(places, "shop")) == (888, 8)


def test_fleet_restarts_beside_a_leak():
    """The leak takes each place that becomes free."""
    places = Places(1024)
    places.take("shop", 300)
    for _ in range(300):
        places.give_back("shop")
        fill(places, "web")
        assert places.has_room("shop")
        places.take("shop")


async def test_namespace_cannot_lock_others_out(raft_cluster):
    """Its own further clients are refused, and the status names it (A8)."""
    async with raft_cluster(Open, ALONE) as cluster, AsyncExitStack() as stack:
        for _ in range(PLACES):
            await connect(stack, cluster, "web")
        with pytest.raises(NoLeader, match="n1 has 4 clients"):
            await connect(stack, cluster, "web")
        for namespace in "shop", "":
            assert await (await connect(stack, cluster, namespace)).propose("x") == 1
        status = await cluster.nodes["n1"].status()
        [problem] = status.problems
        assert (status.health, problem.code, problem.member) == ("degraded", "full", "n1")
        assert "(6 of 4); the largest user is the namespace 'web', with 4" in problem.text


async def test_only_the_log_names_the_largest_user(raft_cluster, caplog):
    async with raft_cluster(Open, ALONE) as cluster, AsyncExitStack() as stack:
        cluster.nodes["n1"]._server.roster.places.take("web", 100)
        with pytest.raises(NoLeader, match="n1 has 4 clients") as refusal:
            await connect(stack, cluster, "shop")
        assert "web" not in str(refusal.value)
        [line] = [each.getMessage() for each in caplog.records if "web" in each.getMessage()]
        assert line.startswith("n1: ")
        assert "the namespace 'web' has the most connections" in line


# ---------------------------------------------------------------------------------------------- usage


async def test_usage_follows_connections_and_watches(raft_cluster):
    async with raft_cluster(Open, attrs.evolve(ALONE, max_clients=10)) as cluster:
        node = cluster.nodes["n1"]
        async with AsyncExitStack() as stack:
            for namespace in "", "web", "web":
                client = await connect(stack, cluster, namespace)
            nursery = await stack.enter_async_context(trio.open_nursery())
            for _ in range(3):
                nursery.start_soon(client.query, "wait")
            await trio.sleep(1)
            expected = ClientUsage("connections", 3, 10, {"web": 2, "": 1}), ClientUsage("watches", 3, None, {"web": 3})
            assert expected == node.statistics().usage == (await node.status()).members[0].usage
            nursery.cancel_scope.cancel()
        await trio.sleep(1)
        assert (ClientUsage("connections", 0, 10), ClientUsage("watches", 0)) == node.statistics().usage


async def test_ten_thousand_namespaces(raft_cluster):
    """The status has the largest of them, and the list has all, here as the gateway of another member reports them."""
    async with raft_cluster(Open, SETTINGS) as cluster, AsyncExitStack() as stack:
        await caught_up(cluster)
        roster = cluster.nodes["n2"]._server.roster
        places = Places(12_000)
        roster.add_limit("etcd_connections", places)
        for number in range(10_000):
            places.take(f"{number:063}")
        places.take("web", 2)
        status = await cluster.nodes["n1"].status()
        usage = status.members[1].usage[-1]
        assert (usage.used, len(usage.namespaces), next(iter(usage.namespaces))) == (10_002, 20, "web")
        assert [(each.code, each.member) for each in status.problems] == [("nearly_full", "n2")]

        for number in range(500):
            stack.enter_context(roster.listed(f"{number:063}", f"[{'f' * 39}]:65535", protocol="etcd", end=int))
        found = await list_clients(await connect(stack, cluster, ""))
        assert [*range(500)] == [int(each.namespace) for each in found.connections if each.protocol == "etcd"]


# ---------------------------------------------------------------------------------------------- the list


@pytest.mark.soak
async def test_operator_lists_the_clients_of_all_members(raft_cluster):
    """Also without a quorum.  A limited client cannot (A7)."""
    async with raft_cluster(Open, SETTINGS) as cluster, AsyncExitStack() as stack:
        await caught_up(cluster)
        web = await connect(stack, cluster, "web", at="n1")
        await connect(stack, cluster, "shop", at="n2")
        operator = await connect(stack, cluster, "")
        seconds = extent(5, 30)
        await trio.sleep(seconds)
        found = await list_clients(operator)
        limited = [each for each in found.connections if each.namespace]
        assert [(each.member, each.namespace) for each in limited] == [("n1", "web"), ("n2", "shop")]
        assert all(seconds <= each.age < seconds + 10 for each in limited)
        assert not found.missing
        with pytest.raises(PermissionDenied, match="limited to the namespace 'web'"):
            await list_clients(web)

        for member in "n2", "n3":
            await cluster.kill(member)
        found = await list_clients(operator)
        assert [*found.missing] == ["n2", "n3"]
        assert {"n1"} == {each.member for each in found.connections}
        await cluster.kill("n1")
        with pytest.raises(NoLeader):
            await list_clients(operator)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(list_clients, operator)  # It waits for a member.
            await trio.sleep(2)
            for member in cluster.ids:
                await cluster.start(member)


@pytest.mark.parametrize(("seconds", "missing"), [(1.5, []), (2.5, ["n2"])])
async def test_list_lacks_a_stalled_member_only_after_two_dials(raft_cluster, seconds, missing):
    async def resume_later():
        await trio.sleep(seconds)
        cluster.resume("n2")

    async with raft_cluster(Open, SETTINGS) as cluster, AsyncExitStack() as stack:
        await caught_up(cluster)
        operator = await stack.enter_async_context(cluster.open_client("operator"))
        cluster.network.refuse("n2", source="operator")
        await operator.query("now")
        cluster.pause("n2")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(resume_later)
            assert [*(await list_clients(operator)).missing] == missing


async def test_list_says_that_it_needs_a_free_place(raft_cluster):
    async with raft_cluster(Open, attrs.evolve(ALONE, max_clients=1)) as cluster, AsyncExitStack() as stack:
        with pytest.raises(NoLeader, match="raise max_clients"):
            await list_clients(await connect(stack, cluster, ""))
