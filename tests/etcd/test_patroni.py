"""Unmodified Patroni keeps a real PostgreSQL available on the gateway, with TLS.

With ``-s``, the test of a takeover prints how long it took.
"""

import re
import time

import pytest

from tests.etcd.programs import eventually, keep_checking, need_modules
from tests.etcd.servers import our_cluster, real_etcd, wait_for
from tests.support.extent import SOAK
from tests.support.manual import blocks, section
from trio_raft.sync import connect_store

pytestmark = [pytest.mark.usefixtures("warm_starts"), pytest.mark.real_clock]

ROWS = "select number from orders order by number"
STARTED = "select pg_postmaster_start_time()"
HAS_LOCK = "the leader with the lock"
IN_FAILSAFE_MODE = "continue to run as a leader because failsafe mode is enabled"


def etcd3_section(cluster):
    """The manual's, with this cluster's addresses and files."""
    import yaml

    [text] = blocks("etcd", "Patroni", "yaml")
    shown = yaml.safe_load(text.replace("/etc/patroni/client", str(cluster.client_files)))["etcd3"]
    return shown | {"hosts": [f"127.0.0.1:{member.port}" for member in cluster.members]}


def wait_for_log(node, text, *, times=1, meanwhile=lambda: None):
    """Until the node has logged the text so many more times."""
    wanted = node.log().count(text) + times

    def is_logged():
        meanwhile()
        return node.log().count(text) >= wanted

    eventually(f"{text!r} in the log of {node.name}", is_logged)


class Orders:
    """A table, and the rows that it must have."""

    def __init__(self, primary):
        self.rows = []
        primary.sql("create table orders (number integer)")

    def write(self, node):
        node.sql("insert into orders values (%s)", len(self.rows))
        self.rows.append(len(self.rows))

    def wait_for(self, replica):
        eventually(f"the rows at {replica.name}", lambda: replica.is_streaming() and replica.try_sql(ROWS) == self.rows)


@pytest.fixture
def replicated(tmp_path):
    """The store, a primary, its replica, and a table that both have."""
    need_modules("patroni", "etcd", "psycopg")
    from tests.etcd.patroni_nodes import patroni_node

    with (
        our_cluster(tmp_path / "store", tls=True, patient=False) as store,
        patroni_node(tmp_path / "first", etcd3_section(store)) as first,
        patroni_node(tmp_path / "second", etcd3_section(store)) as second,
    ):
        first.start()
        eventually("a primary", first.is_primary)
        orders = Orders(first)
        orders.write(first)
        second.start()
        orders.wait_for(second)
        yield store, first, second, orders


@pytest.mark.real_clock
def test_primary_outlives_the_leader_of_the_store_and_then_its_replica_takes_over(replicated):
    """Two stories, which share the cost of starting PostgreSQL.  The gate has only the second."""
    if SOAK:
        kill_the_leader_of_the_store(*replicated)
    kill_the_primary_with_the_leader_of_the_store(*replicated)


def kill_the_leader_of_the_store(store, first, second, orders):
    """The primary stays.  That member stays down for longer than the primary's lease would last without a renewal."""
    from tests.etcd.patroni_nodes import TIMING

    started = first.sql(STARTED)

    def is_undisturbed():
        orders.write(first)
        assert first.sql(STARTED) == started
        assert first.timeline() == 1
        assert not second.is_primary()

    leader = store.leader()
    leader.kill()
    keep_checking(TIMING["ttl"] + 5, is_undisturbed)
    leader.start()
    store.wait_until_ready()
    is_undisturbed()
    assert "demot" not in first.log().lower()
    orders.wait_for(second)


def kill_the_primary_with_the_leader_of_the_store(store, first, second, orders):
    """The replica takes over, and the old primary rejoins."""
    store.leader().kill()
    first.kill()
    killed = time.monotonic()
    eventually("a new primary", second.is_primary)
    print(f"The takeover took {time.monotonic() - killed:.1f} s.")  # noqa: T201
    assert second.sql(ROWS) == orders.rows
    orders.write(second)

    def has_rejoined():
        assert not first.is_primary()
        return first.is_streaming()

    first.start()
    eventually("the old primary as a replica", has_rejoined)
    orders.write(second)
    orders.wait_for(first)
    assert second.timeline() == 2
    assert not first.is_primary()


@pytest.mark.soak
def test_failsafe_primary_stays_while_all_members_are_down_and_one_starts_empty(tmp_path):
    """If the empty member said that the keys are gone, Patroni would fail to take the lock, and demote."""
    need_modules("patroni", "etcd", "psycopg")
    from tests.etcd.patroni_nodes import SHORTEST_TIMING, patroni_node

    with (
        our_cluster(tmp_path / "store", tls=True, patient=False) as store,
        patroni_node(tmp_path / "only", etcd3_section(store), SHORTEST_TIMING | {"failsafe_mode": True}) as node,
    ):
        node.start()
        wait_for_log(node, HAS_LOCK, times=2)  # By then it has written the key "failsafe", and read it back.
        orders, started = Orders(node), node.sql(STARTED)

        def is_undisturbed():
            assert "demot" not in node.log().lower()
            orders.write(node)
            assert node.sql(STARTED) == started

        empty, *others = store.members
        for member in store.members:
            member.kill()
        wait_for_log(node, IN_FAILSAFE_MODE, meanwhile=is_undisturbed)

        empty.lose_data()
        empty.start()
        wait_for(lambda: empty.post("/v3/kv/range"), "the port of the empty member")
        # Patroni's current cycle began before that start.  After the next one, the outage is longer than the ttl.
        wait_for_log(node, IN_FAILSAFE_MODE, times=2, meanwhile=is_undisturbed)

        for member in others:
            member.start()
        wait_for_log(node, HAS_LOCK, meanwhile=is_undisturbed)
        store.wait_until_ready()
        is_undisturbed()
        assert node.sql(ROWS) == orders.rows


@pytest.mark.soak
def test_patroni_notices_no_expiry_of_a_renewed_certificate_and_goes_on_after_a_block(tmp_path):
    need_modules("patroni", "etcd", "psycopg")
    from tests.etcd.patroni_nodes import SHORTEST_TIMING, patroni_node

    seconds, rights = 90, "trio-raft://namespace/service?access=write"
    with our_cluster(tmp_path / "store", tls=True) as store:
        authority = store.authority(tmp_path / "issued")
        files = authority.issue("patroni", rights, days=(-1, seconds / 86_400))
        expires = time.monotonic() + seconds
        etcd3 = etcd3_section(store) | {"cert": str(files.certificate), "key": str(files.key)}
        with patroni_node(tmp_path / "only", etcd3, SHORTEST_TIMING) as node:
            node.start()
            wait_for_log(node, HAS_LOCK, times=2)
            authority.issue("patroni", rights)
            assert time.monotonic() < expires - 15
            before, orders = node.log(), Orders(node)
            keep_checking(expires + 10 - time.monotonic(), lambda: orders.write(node))
            assert [line for line in node.log().removeprefix(before).splitlines() if HAS_LOCK not in line] == []

            with connect_store([store.members[0].address], tls=store.client_files) as operator:
                operator.block_namespace("service", end_leases=True)
                eventually("a demotion", lambda: node.try_sql("select pg_is_in_recovery()") == [True])
                assert "'service' is blocked" in node.log()
                operator.unblock_namespace("service")
            eventually("a primary", node.is_primary)


@pytest.mark.soak
def test_patroni_moves_from_etcd_and_outlives_its_store(tmp_path):
    """Two stories, which share the cost of starting PostgreSQL."""
    need_modules("patroni", "etcd", "psycopg")
    from tests.etcd.patroni_nodes import SHORTEST_TIMING, patroni_node

    with (
        real_etcd(tmp_path / "etcd") as etcd,
        our_cluster(tmp_path / "store", 1, tls=True) as store,
        patroni_node(tmp_path / "first", {"host": f"127.0.0.1:{etcd.port}"}, SHORTEST_TIMING) as first,
        patroni_node(tmp_path / "second", {"host": f"127.0.0.1:{etcd.port}"}, SHORTEST_TIMING) as second,
    ):
        [member] = store.members
        first.start()
        member.restart()  # This raises the term above that of a new store.
        eventually("a primary", first.is_primary)
        orders = Orders(first)
        second.start()
        orders.wait_for(second)

        move_as_the_manual_says(first, second, store, orders)
        etcd.kill()
        wait_for_log(first, HAS_LOCK)
        second.stop()  # Otherwise either node could win the next race for the lock.
        create_the_store_again(first, member, orders)


def move_as_the_manual_says(primary, replica, store, orders):
    """Neither PostgreSQL restarts, and the primary takes writes throughout."""
    steps = section("etcd", "Move Patroni from etcd")
    pause, show, resume = re.findall(r"`(patronictl (?!restart)[^`]+)`", steps)
    nodes = primary, replica
    started = [node.sql(STARTED) for node in nodes]

    def write():
        orders.write(primary)

    primary.run(pause)
    for node in nodes:
        wait_for_log(node, "PAUSE", meanwhile=write)
    for node in nodes:
        node.replace_settings(etcd3=etcd3_section(store))
    for node in nodes:
        node.restart_patroni()
        wait_for_log(node, "PAUSE: no action", meanwhile=write)
    assert re.search(r"first .* Leader .*\n.* second .* Replica ", primary.run(show))
    primary.run(resume)
    for node in nodes:
        wait_for_log(node, "INFO: no action", meanwhile=write)

    assert [node.sql(STARTED) for node in nodes] == started
    assert primary.timeline() == 1
    orders.wait_for(replica)


def create_the_store_again(node, member, orders):
    """Patroni ignores a member whose term is lower than one that it has seen, unless the cluster's id has changed."""
    old_term = int(member.header()["raft_term"])
    member.lose_data()
    eventually("a demotion", lambda: node.try_sql("select pg_is_in_recovery()") == [True])
    member.restart()
    assert int(member.header()["raft_term"]) < old_term
    eventually("a primary", node.is_primary)
    orders.write(node)
    assert node.sql(ROWS) == orders.rows
