"""Two unmodified Patroni nodes keep a real PostgreSQL available on three members, with TLS.

With ``-s``, the test prints how long the takeover took.
"""

import time

from tests.etcd.programs import eventually, keep_checking, lift_time_limit, need_modules
from tests.etcd.servers import our_cluster

ROWS = "select number from orders order by number"


def etcd3_section(cluster):
    return {
        "hosts": [f"127.0.0.1:{member.port}" for member in cluster.members],
        "protocol": "https",
        "cacert": str(cluster.client_files / "authority.pem"),
        "cert": str(cluster.client_files / "certificate.pem"),
        "key": str(cluster.client_files / "key.pem"),
    }


def test_postgresql_fails_over_only_when_its_primary_dies(tmp_path):
    need_modules("patroni", "etcd", "psycopg")
    from tests.etcd.patroni_nodes import TIMING, patroni_node

    lift_time_limit()
    rows = []

    def write(node):
        node.sql("insert into orders values (%s)", len(rows))
        rows.append(len(rows))

    def wait_for_rows(replica):
        eventually(f"the rows at {replica.name}", lambda: replica.is_streaming() and replica.try_sql(ROWS) == rows)

    with (
        our_cluster(tmp_path / "store", tls=True) as store,
        patroni_node(tmp_path / "first", etcd3_section(store)) as first,
        patroni_node(tmp_path / "second", etcd3_section(store)) as second,
    ):
        first.start()
        eventually("a primary", first.is_primary)
        first.sql("create table orders (number integer)")
        write(first)
        second.start()
        wait_for_rows(second)
        started = first.sql("select pg_postmaster_start_time()")

        def is_undisturbed():
            write(first)
            assert first.sql("select pg_postmaster_start_time()") == started
            assert first.timeline() == 1
            assert not second.is_primary()

        # The store's leader dies, and stays down for longer than the primary's lease would last without a renewal.
        leader = store.leader()
        leader.kill()
        keep_checking(TIMING["ttl"] + 5, is_undisturbed)
        leader.start()
        store.wait_until_ready()
        is_undisturbed()
        assert "demot" not in first.log().lower()
        wait_for_rows(second)

        # The store's leader and the primary die together.
        store.leader().kill()
        first.kill()
        killed = time.monotonic()
        eventually("a new primary", second.is_primary)
        print(f"The takeover took {time.monotonic() - killed:.1f} s.")  # noqa: T201
        assert second.sql(ROWS) == rows
        write(second)

        def has_rejoined():
            assert not first.is_primary()
            return first.is_streaming()

        first.start()
        eventually("the old primary as a replica", has_rejoined)
        write(second)
        wait_for_rows(first)
        assert second.timeline() == 2
        assert not first.is_primary()
