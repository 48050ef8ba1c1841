"""One namespace fills a limit of three real members.  A real Patroni and a third namespace go on.

It fills each limit in turn, and runs only in ``make soak``.
"""

import json
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest
import trio

from tests.etcd.calling import body_of
from tests.etcd.programs import eventually, need_modules
from tests.etcd.servers import our_cluster, run_tool
from tests.etcd.test_patroni import ROWS, Orders, etcd3_section
from trio_raft import store as trio_store
from trio_raft import sync
from trio_raft.store import StoreFull
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store.raw import RawStore

pytestmark = pytest.mark.soak

DAY = 86_400
QUOTA = 2 << 20
MAX_CLIENTS = 12
OPEN_FILES = 512
GATEWAY_CONNECTIONS = OPEN_FILES // 4
TIMING = {"ttl": 30, "loop_wait": 1, "retry_timeout": 14}


def addresses(cluster):
    return [member.address for member in cluster.members]


def connect(cluster):
    return sync.connect_store(addresses(cluster), tls=cluster.client_files)


# ---------------------------------------------------------------------------------------------- the culprit


def until_full(culprit, *calls):
    """Repeat each ``await call(store, number)`` until the store refuses it.  Then the program ends."""
    numbers = iter(range(1_000_000))

    async def repeat(store, call):
        with suppress(StoreFull):
            for number in numbers:
                await call(store, number)

    async def run():
        async with trio_store.connect_store(addresses(culprit), tls=culprit.client_files) as store:
            for call in calls:
                async with trio.open_nursery() as nursery:
                    for _ in range(200):
                        nursery.start_soon(repeat, store, call)

    trio.run(run)


def fill_bytes(culprit, _):
    until_full(
        culprit,
        lambda store, number: store.put(str(number), bytes(4000)),
        lambda store, number: store.put(str(number), b""),
    )


def fill_numbered_leases(culprit, _):
    until_full(culprit, lambda store, _: RawStore(store).grant(DAY))


# The commands of ``lease``, ``lock`` and ``trio-raft run --every``, from processes that were killed.
def fill_leases(culprit, _):
    until_full(culprit, lambda store, number: store._calls.propose(v1.StoreLeaseV1(str(number), DAY)))


def fill_waiters(culprit, _):
    def wait(store, number):
        return store._calls.propose(v2.StoreLockV2(str(number), DAY, "lock", 1, b"\xc0", True))

    until_full(culprit, wait)


def fill_schedules(culprit, _):
    def claim(store, number):
        return store._calls.propose(v3.StoreClaimV3(str(number), "", "run", b"\xc0", period=DAY))

    until_full(culprit, claim)


def fill_watches(culprit, held):
    key = culprit.client_files.name.partition("@")[2].encode() + b"/key"
    for member in culprit.members:
        while True:
            connection = held.enter_context(closing(member.connect()))
            connection.request("POST", "/v3/watch", body_of({"create_request": {"key": key}}))
            if held.enter_context(connection.getresponse()).status == 429:
                break


def fill_gateway_connections(culprit, held):
    fill_watches(culprit, held)  # Those do not give way.
    for member in culprit.members:
        for _ in range(GATEWAY_CONNECTIONS):
            connection = held.enter_context(closing(member.connect()))
            connection.request("GET", "/version")
            connection.getresponse().read()


def fill_connections(culprit, held):
    """More clients than all members have places for."""
    for _ in range(4 * MAX_CLIENTS):
        held.enter_context(connect(culprit))


EACH = [
    fill_bytes,
    fill_numbered_leases,
    fill_leases,
    fill_waiters,
    fill_watches,
    fill_gateway_connections,
    fill_connections,
    fill_schedules,
]


# ---------------------------------------------------------------------------------------------- the others


@contextmanager
def patroni_pair(directory, cluster):
    from tests.etcd.patroni_nodes import patroni_node

    etcd3 = etcd3_section(cluster.limited_to("service"))
    with (
        patroni_node(directory / "first", etcd3, TIMING) as first,
        patroni_node(directory / "second", etcd3, TIMING) as second,
    ):
        first.start()
        eventually("a primary", first.is_primary)
        second.start()
        yield first, second


def restart_and_fail_over(primary, replica, orders):
    """A Patroni that starts needs connections, a watch, a lease and bytes."""
    replica.restart_patroni()
    orders.write(primary)
    orders.wait_for(replica)
    primary.stop_patroni()
    eventually("a new primary", replica.is_primary)
    assert replica.sql(ROWS) == orders.rows
    primary.start()
    orders.write(replica)
    orders.wait_for(primary)


def lock_and_push(shop):
    with connect(shop) as store, store.lock("checkout") as lock:
        assert store.push("mails", "x" * 1000, holding=lock)


def full_limits(cluster):
    """What ``status`` says about each."""
    done = run_tool("status", "-d", cluster.members[0].data_directory, "--json", check=False)
    return [problem["text"] for problem in json.loads(done.stdout)["problems"] if problem["code"] == "full"]


def test_patroni_and_a_third_namespace_go_on_while_one_namespace_fills_a_limit(tmp_path):
    need_modules("patroni", "etcd", "psycopg")
    flags = [f"--max-clients={MAX_CLIENTS}"]
    with (
        our_cluster(tmp_path / "store", tls=True, flags=flags, open_files=OPEN_FILES) as cluster,
        patroni_pair(tmp_path, cluster) as pair,
    ):
        primary, replica = pair
        orders, shop = Orders(primary), cluster.limited_to("shop")
        orders.wait_for(replica)
        for fill in EACH:
            name = fill.__name__.replace("fill", "leak")
            culprit = cluster.limited_to(name)
            with connect(cluster) as operator:
                operator.set_quota(QUOTA if fill is fill_bytes else 512 << 20)
            with ExitStack() as held:
                fill(culprit, held)
                named = eventually(f"a full limit of {name}", lambda: full_limits(cluster))
                print(*named, sep="\n")  # noqa: T201
                assert all(name in text for text in named), named

                restart_and_fail_over(primary, replica, orders)
                primary, replica = replica, primary
                lock_and_push(shop)

                with connect(cluster) as operator:
                    operator.block_namespace(name, end_leases=True)
                    operator.set_quota(512 << 20)
                if fill is not fill_schedules:  # They are data, which stays.
                    eventually("the end of the problem", lambda: not full_limits(cluster))
