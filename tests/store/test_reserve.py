"""No namespace can lock the others out of the store's limits, and the operator sees who uses them."""

import random
from contextlib import AsyncExitStack, suppress
from types import SimpleNamespace

import pytest
import trio

from tests.monitoring.support import web_of
from tests.store.driving import Driver, client_store, commit, commit_v2, put, take_v2
from tests.store.limited import SETTINGS, limited_client
from tests.store.recount import check_usage
from tests.store.test_worker_commands import outcome_of, parsed, work
from tests.support import outcomes
from tests.support.extent import extent, seeds
from tests.support.status import problem, until_status
from trio_raft import PermissionDenied
from trio_raft.store import InvalidArgument, NamespaceUsage, StoreFull, StoreMachine, use_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.namespaces import lease_id_in
from trio_raft.store._format.operations import Write, pack_operation
from trio_raft.store._host import housekeeping
from trio_raft.store._machine import figures, leases, namespaces, numbered_leases, schedules
from trio_raft.store.raw import RawStore

MOST = 320
"""Of each limit."""
ITEM = 400
"""Bytes of each key or job that fills the quota."""


def set_limits(monkeypatch, most):
    for module, name in (leases, "MAX_LEASES"), (numbered_leases, "MAX_NUMBERED_LEASES"), (schedules, "MAX_SCHEDULES"):
        monkeypatch.setattr(module, name, most)
        monkeypatch.setattr(figures, name, most)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    set_limits(monkeypatch, MOST)


TAKE_ONE = {
    "keys": lambda name, _: commit_v2(put(name, bytes(ITEM - 200 - len(name)))),
    "jobs": lambda name, _: commit_v2(v1.PushV1(name, bytes(ITEM - 270 - len(name)))),
    "raw": lambda name, _: v2.StoreTransactV2(pack_operation(Write(name, bytes(ITEM - 202 - len(name))))),
    "leases": lambda name, _: v1.StoreLeaseV1(name, 60.0),
    "waiters": lambda name, _: v2.StoreLockV2(name, 60.0, "lock", 1, b"", True),
    "numbered": lambda _, number: v2.StoreNumberedLeaseV2(number, 60),
    "schedules": lambda name, _: v3.StoreClaimV3(name, "", "run", b"", 0.0, 0.0, "* * * * *", 960.0, 1020.0),
}
each_limit = pytest.mark.parametrize("kind", TAKE_ONE)


class Filler:
    def __init__(self, kind, *known, switch=True):
        self.kind, self.driver, self.draw = kind, Driver(), random.Random(0)
        self.driver.apply(v2.StoreQuotaV2(MOST * ITEM))
        self.driver.apply(v4.StoreNamespacesV4([*known]) if switch else v3.StoreRestoredV3())

    def take(self, prefix, most=2 * MOST):
        """How many it gets.  In a namespace, each is under a prefix of its own, in both spellings."""
        for taken in range(most):
            number = self.draw.getrandbits(63)
            name = f"{self.draw.choice(['', '/'])}{prefix}{number}/x" if prefix else str(number)
            if outcome_of(self.driver.apply, TAKE_ONE[self.kind](name, lease_id_in(prefix, number))) is StoreFull:
                return taken
        return most

    def restore(self):
        self.driver.restore(self.driver.saved())
        check_usage(self.driver.machine)


@each_limit
def test_each_namespace_leaves_half_of_the_reserve(kind):
    """The first gets the whole limit, as ever, and no more (A9)."""
    filler = Filler(kind, "web", "shop", "blog")
    taken = []
    for prefix in "web/", "shop/", "blog/", "web/", "shop/":
        taken.append(filler.take(prefix))
        filler.restore()
    assert taken == [MOST, 20, 10, 0, 0]


@each_limit
@pytest.mark.parametrize(("earlier", "filling"), [("shop/", "web/"), ("", "web/"), ("shop/", "")])
def test_a_namespace_that_is_larger_than_the_reserve_goes_on_when_another_fills_the_store(kind, earlier, filling):
    """(A9)"""
    filler = Filler(kind, "web", "shop", "blog")
    assert [filler.take(earlier, most=100), filler.take(filling)] == [100, MOST - 100]
    filler.restore()
    assert [filler.take(prefix) for prefix in (earlier, filling)] == [20, 0]
    assert filler.take("blog/") >= 10


@pytest.mark.parametrize("kind", ["keys", "leases", "schedules"])
def test_two_large_prefixes_of_a_program_without_a_namespace_get_no_more_than_the_limit(kind):
    filler = Filler(kind)
    assert [filler.take("carts/", most=100), filler.take("users/"), filler.take("carts/")] == [100, MOST - 100, 0]


@each_limit
def test_a_store_that_knows_no_namespace_has_no_reserve(kind):
    filler = Filler(kind)
    assert [filler.take(prefix) for prefix in ("carts/", "users/", "")] == [MOST, 0, 0]


@each_limit
def test_format_3_has_no_reserve(kind):
    filler = Filler(kind, switch=False)
    assert [filler.take(prefix) for prefix in ("web/", "shop/", "")] == [MOST, 0, 0]


@each_limit
def test_a_program_without_a_namespace_gets_no_more_and_leaves_the_reserve(kind):
    filler = Filler(kind, "shop")
    assert [filler.take(prefix) for prefix in ("", "shop/")] == [MOST, 20]


@each_limit
def test_any_number_of_namespaces_leave_room_for_the_operator(kind):
    """(A9)"""
    names = [f"team{number}" for number in range(500)]
    filler = Filler(kind, *names)
    assert sum(filler.take(f"{name}/", most=1) for name in names) == MOST + MOST // 8
    assert filler.take("") == 5


@pytest.mark.parametrize("kind", ["keys", "leases", "schedules"])
def test_any_number_of_mere_prefixes_leave_room_for_a_known_namespace(kind):
    filler = Filler(kind, "shop")
    assert sum(filler.take(f"user{number}/", most=1) for number in range(500)) == MOST + 30
    assert filler.take("shop/") == 5


def test_failures_beyond_the_quota_take_nothing_from_the_reserve():
    filler = Filler("keys", "web", "shop")
    driver, jobs = filler.driver, 0
    while outcome_of(driver.apply, commit_v2(v1.PushV1("web/q", b"\1"))) is not StoreFull:
        jobs += 1
    for number in range(jobs):
        driver.apply(take_v2(f"web/{number}", "web/q", attempts=1))
        driver.apply(v2.StoreReleaseV2(f"web/{number}", 60.0, outcomes.FAILED, b"x" * 1000))
    assert driver.machine._state.size > MOST * ITEM * 9 / 8
    assert filler.take("shop/") == 20


def test_a_quota_of_zero_refuses_everybody():
    filler = Filler("keys", "shop")
    filler.driver.apply(v2.StoreQuotaV2(0))
    assert [filler.take(prefix) for prefix in ("shop/", "")] == [0, 0]


def test_a_small_key_carries_no_large_namespace_into_the_reserve():
    filler = Filler("keys", "web", "shop")
    filler.take("web/")
    with pytest.raises(StoreFull):
        filler.driver.apply(commit_v2(put("shop/key"), put("web/key")))


def test_a_worker_gets_its_jobs_beside_a_namespace_that_has_all_leases():
    filler = Filler("leases", "web", "shop")
    filler.take("web/")
    filler.driver.apply(commit_v2(*[v1.PushV1("shop/q", b"\1")] * 3, v1.PushV1("web/q", b"\1")))
    results = [filler.driver.apply(work(f"{name}/a-1", f"{name}/q", room=3)) for name in ("shop", "web")]
    assert [(result[0], len(parsed(result)[2])) for result in results] == [(0, 3), (1, 0)]


@pytest.mark.slow
def test_the_figures_name_the_largest_of_10_000_namespaces():
    driver = Driver()
    for first in range(0, 10_000, 1000):
        numbers = range(first, first + 1000)
        driver.apply(v4.StoreNamespacesV4([f"n{number:04}" for number in numbers]))
        driver.apply(commit_v2(*(put(f"n{number:04}/k", bytes(number * 7 % 10_000 // 10)) for number in numbers)))
    driver.apply(commit_v2(put("n0007/more")))
    size, *_ = driver.machine.status_figures(driver.time)
    assert len(size.shares) == 20
    assert [amount for _, amount in size.shares] == [1206] * 10 + [1205] * 10
    driver.apply(commit_v2(put("n0007/large", bytes(5000))))
    size, *_ = driver.machine.status_figures(driver.time)
    assert size.shares[0][0] == "n0007"


def test_schedules_that_can_be_replaced_are_not_full():
    driver = Driver()

    def figure():
        [found] = [each for each in driver.machine.status_figures(driver.time) if each.name == "store_schedules"]
        return found.limit, found.is_full

    for number in range(MOST):
        driver.apply(v3.StoreClaimV3(str(number), "", "run", b"", 10.0))
    assert figure() == (MOST, True)
    driver.advance(11)
    assert figure() == (None, False)


# ---------------------------------------------------------------------------------------- at random

NAMES = "shop", "shop2", "web", "failed"
PREFIXES = "", "/", "//", "a b/", "trio_raft/", "trio_raft/started/web/", "/shop/", *(f"{name}/" for name in NAMES)


def random_command(draw, latest_format):
    prefix = draw.choice(PREFIXES)
    name, lease, queue = (f"{prefix}{kind}{draw.randrange(6)}" for kind in ("name", "lease", "queue"))
    queue = draw.choice([queue, queue, "shop", "shop/failed"])
    number = lease_id_in(draw.choice([prefix, "web/"]), draw.choice([draw.randrange(8), draw.getrandbits(63)]))
    value = bytes(draw.choice([1, 1, 300]))
    commands = [
        commit(put(name, value), put(draw.choice(PREFIXES) + "other", value)),
        commit(put(name, value, ttl=2.0)),
        commit(put(name, value, lease=lease)),
        commit(v1.DeleteV1(name)),
        commit(v1.PushV1(queue, value)),
        commit(finish=lease),
        v1.StoreLeaseV1(lease, 5.0),
        v1.StoreLockV1(lease, 5.0, name, 1, b"", True),
        v1.StoreTakeV1(lease, 5.0, queue),
        v1.StoreReleaseV1(lease, 5.0, True),
    ]
    if latest_format >= 3:
        commands += [
            v2.StoreDeletePrefixV2(prefix or "n", "", False, ""),
            v2.StoreNumberedLeaseV2(number, 9),
            v2.StoreNumberedLeaseV2(-number, 4),
            v2.StoreKeepAliveV2(number),
            v2.StoreRevokeV2(number),
            v2.StoreTransactV2(pack_operation(Write(name, value, number))),
            work(f"{prefix}a-1", queue, room=2, attempts=1),
            v3.StoreClaimV3(name, "", "run", b"", draw.choice([3.0, 300.0])),
            v3.StoreRepairScheduleV3(name, remove=True),
        ]
    if latest_format >= 4:
        namespace = draw.choice(NAMES)
        commands += [v4.StoreNamespacesV4([namespace]), v4.StoreBlockV4(namespace, draw.random() < 0.3)]
        commands += [v4.StoreUnblockV4(namespace)]
    return draw.choice(commands)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 200))
def test_the_tallies_agree_with_a_recount_and_a_restored_machine_does_the_same(seed, monkeypatch):
    """In each format, and mostly at the limits."""
    set_limits(monkeypatch, 11)
    monkeypatch.setattr(namespaces, "MAX_KNOWN_NAMESPACES", 3)
    draw = random.Random(seed)
    both = applies, restores = Driver(), Driver()
    for each in both:
        each.apply(v1.StoreQuotaV1(12_000))
    for step in range(900):
        command = random_command(draw, 1 if step < 100 else 3 if step < 250 else 4)
        before = applies.machine.state_digest()
        result = outcome_of(applies.apply, command)
        assert result == outcome_of(restores.apply, command)
        assert result is not StoreFull or before[0] == 1 or before == applies.machine.state_digest()
        seconds = draw.choice([0, 0, 0.01, 0.2])
        for each in both:
            each.advance(seconds)
        if draw.random() < 0.1:
            restores.restore(restores.saved())
        assert applies.machine == restores.machine
        check_usage(restores.machine)
        if step % 50 == 0:  # Seldom, so that changes collect in between.
            check_usage(applies.machine)


# ---------------------------------------------------------------------------------------- in a cluster


def formats(cluster):
    return {each.state_version for each in cluster.machines.values()}


async def fill_quota(store, prefix=""):
    with suppress(StoreFull):
        for number in range(1000):
            await store.put(f"{prefix}{number}", bytes(2000))


@pytest.mark.slow
async def test_a_store_without_namespaces_keeps_its_format_and_its_quota(raft_cluster):
    """The prefix may be a secret, so the status lacks it."""
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, client_store(cluster) as store:
        await store.set_quota(40_000)
        await fill_quota(store, "secret/")
        await trio.sleep(5)
        assert formats(cluster) == {2}
        with pytest.raises(StoreFull):
            await store.put("shop/key", bytes(2000))
        async with cluster.open_client() as client, use_store(client, namespace="shop") as shop:
            await shop.put("key", bytes(2000))
        assert "secret" not in repr(await cluster.leader().status())
        assert [each.namespace for each in await store.usage_by_namespace()] == ["secret", "shop"]


@pytest.mark.parametrize("namespace", [None, "shop"])
async def test_a_subclass_that_refuses_the_switch_goes_on(raft_cluster, namespace):
    class Strict(StoreMachine):
        def check(self, command):
            if isinstance(command, v4.NewCommand):
                raise PermissionError("this command is not on the list")

    async with raft_cluster(Strict, SETTINGS, size=1) as cluster:
        async with use_store(await cluster.wait_leader(), namespace=namespace) as store:
            await store.set_quota(40_000)
            await fill_quota(store)
            await trio.sleep(2 * housekeeping.PAUSE_SECONDS)
            assert await store.delete("0")


async def test_a_member_tries_again_while_another_refuses_the_switch(raft_cluster, monkeypatch, caplog):
    asked = []

    def refuse(names):
        asked.append(trio.current_time())
        raise ValueError("a member cannot decode it")

    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, client_store(cluster) as store:
        with monkeypatch.context() as patch:
            patch.setattr(housekeeping, "v4", SimpleNamespace(StoreNamespacesV4=refuse))
            (await cluster.wait_leader())._server.host.note_writer("web")  # As for a limited client of 0.5.0.
            await store.set_quota(40_000)
            await fill_quota(store, "web/")
            with pytest.raises(StoreFull):
                await store.put("shop/key", bytes(2000))
            await trio.sleep(10)
        assert len(asked) <= 1 + (asked[-1] - asked[0] + 0.1) / housekeeping.PAUSE_SECONDS
        await trio.sleep(housekeeping.PAUSE_SECONDS)
        await store.put("shop/key", bytes(2000))
    assert "cannot decode" not in caplog.text


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("is_limited", [True, False])
async def test_the_status_names_a_stopped_program_that_has_all_numbered_leases(raft_cluster, is_limited):
    """It has no key, so only its own writes can have told the store its name."""

    def client_for(name):
        return limited_client(cluster, name) if is_limited else cluster.open_client()

    async with raft_cluster(StoreMachine, SETTINGS, size=extent(1, 3)) as cluster:
        async with client_for("web") as client, use_store(client, namespace="web") as web:
            with pytest.raises(StoreFull):
                for _ in range(MOST + 1):
                    await RawStore(web).grant(86_400)
        for name in cluster.ids:
            await cluster.nodes[name].snapshot()
            await cluster.restart(name)
            await cluster.wait_leader()
        async with client_for("shop") as client, use_store(client, namespace="shop") as shop:
            lease = await RawStore(shop).grant(30)
            assert await RawStore(shop).leases() == [lease]
            assert await shop.usage_by_namespace() == [NamespaceUsage("shop", 0, 0, 1, 0)]
        status = await until_status(await cluster.wait_leader(), "degraded", ("full", ""))
        assert problem(status, "full").text.endswith(f"The namespace 'web' uses most: {MOST}")
        assert "web" in (await (await web_of(cluster)).get("http://n1/status")).text


async def test_usage_and_leases_of_each_namespace(raft_cluster):
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(raft_cluster(StoreMachine, SETTINGS, size=1))
        operator = await stack.enter_async_context(client_store(cluster))
        client = await stack.enter_async_context(limited_client(cluster))
        shop = await stack.enter_async_context(use_store(client, namespace="shop"))
        await shop.put("key", 1)
        await operator.put("/shop/key", 1)
        await operator.put("key", 1)
        await stack.enter_async_context(shop.lock("lock"))
        own, other = await RawStore(shop).grant(60), await RawStore(operator).grant(60, -5)

        in_shop = NamespaceUsage("shop", 419, 1, 1, 0)
        assert await operator.usage_by_namespace() == [NamespaceUsage("", 204, 0, 1, 0), in_shop]
        assert await shop.usage_by_namespace() == [in_shop]
        assert await RawStore(operator).leases() == [other, own]
        assert await RawStore(operator).leases(namespace="shop") == [own] == await RawStore(shop).leases()
        with pytest.raises(InvalidArgument, match="not in the namespace 'web'"):
            await RawStore(shop).leases(namespace="web")
        with pytest.raises(InvalidArgument, match="limit"):
            await operator.usage_by_namespace(limit=1001)
        with pytest.raises(PermissionDenied):
            await client.query(v4.StoreUsageV4("", 10))
