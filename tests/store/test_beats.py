"""Idle clients and mirrors cost their member next to nothing, and every bound on them stays."""

import functools
import math
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import attrs
import pytest
import trio

from tests.store.driving import MEDIUM, SETTINGS, client_store
from tests.store.test_background import Runs
from trio_raft._client import crowd, link, members
from trio_raft._client.probes import Probes
from trio_raft._server.requests import client_queries, client_service
from trio_raft._server.requests.client_heartbeats import ClientHeartbeats
from trio_raft._server.requests.waiters import Waiters
from trio_raft._types.messages import ClientReply
from trio_raft.store import Put, StoreMachine, Timeouts, use_store
from trio_raft.store._background.mirror_task import CURRENT_SECONDS
from trio_raft.testing._world.environment import VirtualClock

pytestmark = pytest.mark.slow


@pytest.fixture
def counts(monkeypatch):
    """Of the frames that members take from clients, and of the queries that the machine answers."""
    counts, take, query = Counter(), client_service._take, StoreMachine.query

    async def counting_take(*arguments):
        counts["frames"] += 1
        return await take(*arguments)

    @functools.wraps(query)
    def counting_query(machine, question):
        counts["queries"] += 1
        return query(machine, question)

    monkeypatch.setattr(client_service, "_take", counting_take)
    monkeypatch.setattr(StoreMachine, "query", counting_query)
    return counts


@asynccontextmanager
async def mirrored(raft_cluster, size=1, settings=SETTINGS):
    """A cluster, a writer, and the store and mirror of ``app``."""
    async with (
        raft_cluster(StoreMachine, settings, size=size) as cluster,
        client_store(cluster, "writer") as writer,
        client_store(cluster, "app") as store,
        store.mirror("flags/") as flags,
    ):
        await writer.put("ready", True)
        await trio.sleep(3)
        yield cluster, writer, store, flags


async def stays_current(flags, seconds):
    for _ in range(round(10 * seconds)):
        await trio.sleep(0.1)
        assert flags.is_current


async def test_an_idle_mirror_asks_nothing_and_probes_seldom(raft_cluster, counts):
    async with mirrored(raft_cluster) as (_, _, _, flags):
        counts.clear()
        await stays_current(flags, 20)
        assert (counts["queries"], counts["frames"] <= 2 * 5) == (0, True)


async def test_a_change_is_evaluated_once_for_all_mirrors_and_costs_them_no_request(raft_cluster, counts):
    async with mirrored(raft_cluster) as (cluster, writer, _, flags), AsyncExitStack() as stack:
        mirrors = [flags]
        for _ in range(5):
            store = await stack.enter_async_context(client_store(cluster))
            mirrors.append(await stack.enter_async_context(store.mirror("flags/")))
        await trio.sleep(3)
        await writer.put("flags/a", "now all are at one revision")
        await trio.sleep(0.02)
        counts.clear()
        for number in range(10):
            await writer.put("flags/a", number)
            await trio.sleep(0.02)
            assert [each["a"] for each in mirrors] == [number] * 6
        assert (counts["queries"], counts["frames"] <= 10 + 7) == (2 * 10, True)


async def test_mirrors_of_other_prefixes_and_revisions_get_their_own_answers(raft_cluster):
    async with mirrored(raft_cluster) as (_, writer, store, flags), store.mirror("") as everything:
        await writer.put("flags/a", 1)
        async with store.mirror("flags/") as late, store.mirror("other/") as other:
            await trio.sleep(1)
            await writer.commit([Put("flags/b", 2), Put("other/c", 3)])
            await writer.delete("flags/a")
            await trio.sleep(0.02)
            assert (flags, late, other) == ({"b": 2}, {"b": 2}, {"c": 3})
            assert everything == {"ready": True, "flags/b": 2, "other/c": 3}


async def test_large_and_small_changes_arrive_in_order(raft_cluster):
    async with mirrored(raft_cluster, settings=MEDIUM) as (_, writer, _, flags):
        for number, size in enumerate([1, 300_000, 1, 1, 300_000, 300_000, 1]):
            await writer.commit([Put("flags/a", "x" * size), Put(f"flags/{number}", number)])
        await trio.sleep(0.5)
        assert (flags, flags.is_current) == ({"a": "x", **{str(number): number for number in range(7)}}, True)


async def test_a_mirror_that_falls_behind_holds_few_answers_and_misses_none(raft_cluster, monkeypatch):
    async def take_late(query):
        await may_go_on.wait()
        taken.append(len(query.answers))
        return await take(query)

    may_go_on, take, taken = trio.Event(), link.OpenQuery.take, []
    monkeypatch.setattr(link, "UNREAD_BYTES", 3000)
    monkeypatch.setattr(link.OpenQuery, "take", take_late)
    async with mirrored(raft_cluster) as (_, writer, _, flags):
        for number in range(20):
            await writer.put(f"flags/{number}", "x" * 1000)
        may_go_on.set()
        await trio.sleep(0.1)
        assert (len(flags), max(taken)) == (20, 3)


async def test_a_refused_open_query_is_logged_and_not_repeated_in_a_loop(raft_cluster, monkeypatch, counts, caplog):
    monkeypatch.setattr(client_queries, "MAX_WAITING_QUERIES", 0)
    async with mirrored(raft_cluster):
        assert (counts["queries"] < 10, "waiting queries" in caplog.text) == (True, True)


@pytest.mark.parametrize("heartbeat_timeout", [0.5, pytest.param(3, marks=pytest.mark.soak)])
async def test_a_client_with_other_timeouts_stays_connected_and_current(raft_cluster, heartbeat_timeout):
    timeouts = Timeouts(heartbeat_timeout=heartbeat_timeout, election_timeout=heartbeat_timeout)
    async with raft_cluster(StoreMachine, attrs.evolve(SETTINGS, timeouts=timeouts), size=1) as cluster:
        async with cluster.open_client() as client:
            client._members.timeouts = SETTINGS.timeouts
            async with use_store(client) as store, store.mirror() as keys:
                connection = client._members.link
                assert connection._probes.has_beats == (heartbeat_timeout < 1)
                await stays_current(keys, 12)
                assert client._members.link is connection


# ---------------------------------------------------------------------------------------- bounds


async def seconds_until_it_leaves(store):
    began = trio.current_time()
    while not store.why_not_connected:  # noqa: ASYNC110
        await trio.sleep(0.01)
    return trio.current_time() - began


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("phase", [0, 0.15, 0.3])
async def test_an_idle_client_leaves_a_silent_member_in_time(raft_cluster, phase):
    async with mirrored(raft_cluster) as (cluster, _, store, _):
        await trio.sleep(phase)
        cluster.pause("n1")
        assert 1.05 < await seconds_until_it_leaves(store) < 1.55
        cluster.resume()


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("calls", "longest"), [(True, 1.55), (False, 6.8)])
async def test_beats_do_not_hide_a_member_that_hears_nothing(raft_cluster, calls, longest):
    async with mirrored(raft_cluster) as (cluster, _, store, _), trio.open_nursery() as nursery:
        cluster.partition(["app"], ["n1"], one_way=True)
        if calls:
            nursery.start_soon(store.get, "a")
        assert await seconds_until_it_leaves(store) < longest
        cluster.heal()


async def test_a_call_that_takes_long_is_followed_by_one_probe(raft_cluster, monkeypatch, counts):
    """A member that is slow would get 2.5 probes a second from each of its clients."""
    wait_until_current = client_queries.wait_until_current

    async def slowly(*arguments):
        await trio.sleep(4)
        await wait_until_current(*arguments)

    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, client_store(cluster, "app") as store:
        await store.put("a", 1)
        monkeypatch.setattr(client_queries, "begin_reads", lambda *_: None)  # So the query's task answers it.
        monkeypatch.setattr(client_queries, "wait_until_current", slowly)
        counts.clear()
        assert (await store.get("a")).value == 1
        assert counts["frames"] == 2


@pytest.mark.soak
async def test_a_short_lease_and_a_mirror_last_through_a_silent_leader(raft_cluster):
    lead = Runs(1e6)
    async with mirrored(raft_cluster, 3) as (cluster, writer, store, flags), store.singleton("a", lead, ttl=5):
        await trio.sleep(2)
        cluster.pause(cluster.leader().node_id)
        await writer.put("flags/a", 1)
        await trio.sleep(5)
        assert (lead.ends, flags, flags.is_current) == ([], {"a": 1}, True)
        cluster.resume()


@pytest.mark.soak
@pytest.mark.parametrize("member_lies", [False, True])
async def test_a_mirror_at_a_member_that_is_cut_off_stops_being_current(raft_cluster, monkeypatch, member_lies):
    """The second case shows that this check finds a member that claims to be current (Q7)."""
    if member_lies:
        monkeypatch.setattr(Waiters, "current_at", property(lambda _: clock.now_for_leases()))
    async with raft_cluster(StoreMachine, SETTINGS, size=3) as cluster:
        leader = await cluster.wait_leader()
        clock = leader._server.environment.clock
        async with client_store(cluster, "app") as store, store.mirror() as keys:
            await trio.sleep(3)
            cluster.partition([leader.node_id, "app"])
            await trio.sleep(CURRENT_SECONDS + 0.01)
            assert keys.is_current == member_lies
            cluster.heal()


@pytest.mark.soak
@pytest.mark.parametrize("leads", [False, pytest.param(True, marks=pytest.mark.soak)])
async def test_idle_clients_leave_a_member_whose_disk_hangs(raft_cluster, monkeypatch, leads):
    """It still hears the leader and sends beats, but applies nothing.  In a crowd, idle clients stay at followers."""
    for module in crowd, link, members:
        monkeypatch.setattr(module, "FEW", 0)
    async with raft_cluster(StoreMachine, SETTINGS, size=3) as cluster, AsyncExitStack() as stack:
        leader = await cluster.wait_leader()
        hung = next(name for name in cluster.ids if (name == leader.node_id) == leads)
        stores = []
        for _ in range(3):
            client = await stack.enter_async_context(cluster.open_client(members=[hung]))
            stores.append(await stack.enter_async_context(use_store(client)))
        watch = stores[0].watch("flags/")
        await anext(watch)
        flags = await stack.enter_async_context(stores[1].mirror("flags/"))
        await stack.enter_async_context(stores[2].lock("a", ttl=10))
        other = cluster.nodes[next(name for name in cluster.ids if name != hung)]
        writer = await stack.enter_async_context(use_store(other))
        await trio.sleep(3)
        assert cluster.nodes[hung].statistics().clients == 3
        cluster.workers[hung].stall(math.inf)
        with trio.fail_after(SETTINGS.timeouts.disk_stall_timeout + 1):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(anext, watch)
                await writer.put("flags/a", 1)
            await cluster.until(lambda: flags == {"a": 1}, "the mirror has the change")
        await stays_current(flags, 6)
        cluster.workers[hung].mend()


async def test_a_beat_that_has_waited_in_a_buffer_says_nothing_of_the_present(autojump_clock):
    probes = Probes(VirtualClock(), 0.4)
    probes.next_frame()
    await trio.sleep(0.1)
    assert probes.note_reply(ClientReply(probe_ms=4800, time_ms=50_000)) == float("-inf")
    await trio.sleep(10)
    beat = ClientReply(probe_ms=4800, is_beat=True, time_ms=52_100, current_ms=52_000)
    assert probes.note_reply(beat) == pytest.approx(2 * 0.95)


async def test_a_client_that_reads_nothing_gets_no_pile_of_beats(raft_cluster, monkeypatch):
    sent, frame = [], ClientHeartbeats._frame
    async with mirrored(raft_cluster):
        monkeypatch.setattr(client_queries.ServedConnection, "is_sending", True)
        monkeypatch.setattr(
            ClientHeartbeats, "_frame", lambda *given, **named: sent.append(named) or frame(*given, **named)
        )
        await trio.sleep(1)
        monkeypatch.undo()
    assert [each for each in sent if each["is_beat"]] == []
