"""Limited certificates at the gateway of a real member (A7).  ``test_rights.py`` has every request."""

import http.client
import json
import ssl
import sys
from contextlib import ExitStack, closing

import pytest

from tests.etcd.calling import body_of, keys_of
from tests.etcd.programs import eventually, need_modules
from tests.etcd.servers import our_cluster, run_tool, wait_for
from tests.etcd.test_tooz_outage import tooz_user
from tests.support.warm_starts import warmly
from trio_raft.sync import connect_store

pytestmark = [
    pytest.mark.xdist_group("etcd_limited_clients"),
    pytest.mark.usefixtures("warm_starts"),
    pytest.mark.real_clock,
]

OWN, FOREIGN = body_of({"key": b"shop/k"}), body_of({"key": b"shop2/k"})
WRITER = "trio-raft://namespace/shop?access=write"
UNREADABLE = [
    [WRITER, "client"],
    [WRITER, "n1"],
    [WRITER, "127.0.0.1"],
    [WRITER, "trio-raft://namespace/shop?access=read"],
    [WRITER, "trio-raft://namespace/shop2?access=write"],
    ["trio-raft://namespace/shop"],
    ["trio-raft://namespace/client"],
    ["trio-raft://namespace/?access=write"],
    ["trio-raft://namespace/shop/?access=write"],
    ["trio-raft://namespace/shop%2F..?access=write"],
    ["trio-raft://namespace/shop?access=all"],
    ["trio-raft://namespace/shop?access=read&access=write"],
    ["trio_raft://namespace/shop?access=write", "client"],
    ["trio-raft://namespaces/client"],
    ["trioraft://namespace/client"],
    ["TRIO-RAFT://namespace/shop?access=write", "client"],
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ExitStack() as stack:
        with warmly():
            cluster = stack.enter_context(our_cluster(tmp_path_factory.mktemp("limited"), 1, tls=True))
        yield cluster


@pytest.fixture
def client_named(cluster, tmp_path):
    return clients_of(cluster, tmp_path)


def clients_of(cluster, directory):
    """Reaches the member with a certificate of its CA that has these names, and the common name ``client``."""
    tls, authority = cluster.client_files.parent, cluster.authority(directory)

    def client(*names, **options):
        issued = authority.issue("client", *names, **options)
        context = ssl.create_default_context(cafile=tls / "authority.pem")
        context.load_cert_chain(issued.certificate, issued.key)
        return cluster.members[0].with_context(context)

    return client


def ask(connection, path, body=None, method="POST"):
    connection.request(method, path, body)
    response = connection.getresponse()
    return response.status, json.loads(response.read() or "{}")


@pytest.mark.soak
def test_each_connection_has_its_own_rights_and_goes_on_after_refusals_that_are_not_logged(cluster):
    [member], [writer] = cluster.members, cluster.limited_to("shop").members
    [reader] = cluster.limited_to("shop", read_only=True).members
    with closing(writer.connect()) as writing, closing(reader.connect()) as reading, closing(member.connect()) as full:
        log, sockets = member.log, set()
        for _ in range(20):
            statuses = [
                ask(each, path, body)[0]
                for each in (full, writing, reading)
                for path in ("/v3/kv/put", "/v3beta/kv/range")
                for body in (OWN, FOREIGN)
            ]
            assert statuses == [*(200, 200, 200, 200), *(200, 403, 200, 403), *(403, 403, 200, 403)]
            status, answer = ask(reading, "/v3/watch", b'{"create_request": %s}' % FOREIGN)
            assert (status, answer["result"]["canceled"]) == (200, True)
            sockets |= {writing.sock, reading.sock}
        assert len(sockets) == 2

        paths = {"/version": 200, "/health": 200, "/v3/kv/range": 405, "/v3beta/watch": 405}
        assert {path: ask(reading, path, FOREIGN, "HEAD")[0] for path in paths} == paths
        assert ask(reading, "/v3/kv/range", FOREIGN, "OPTIONS") == (200, {"health": "true"})
        assert "refused" not in member.log.removeprefix(log)
        assert len(member.log.removeprefix(log).splitlines()) < 5  # A busy machine may cause a warning.


def test_unreadable_or_several_rights_are_refused_with_one_line_in_the_log(cluster, client_named):
    [member], put = cluster.members, body_of({"key": b"shop/unreadable"})
    for names in UNREADABLE:
        status, answer = client_named(*names).post("/v3/kv/put", put)
        assert (status, answer["code"], "a limited one has a single name" in answer["message"]) == (403, 7, True), names
    assert "kvs" not in member.post("/v3/kv/range", put)[1]
    wait_for(lambda: "a limited one has a single name" in member.log)
    assert member.log.count("refused") == 1
    assert [client_named(WRITER).post("/v3/kv/put", each)[0] for each in (put, FOREIGN)] == [200, 403]


def test_each_cause_of_a_failed_handshake_is_logged_once(cluster, client_named):
    [member] = cluster.members
    without = ssl.create_default_context(cafile=cluster.client_files / "authority.pem")
    causes = {
        "it does not speak TLS": member.with_context(None),
        "it has no certificate": member.with_context(without),
        "certificate is not yet valid": client_named(WRITER, days=(1, 2)),
        "certificate has expired. Renew": client_named(WRITER, days=(-2, -1)),
    }
    for cause, client in causes.items():
        for _ in range(3):
            with pytest.raises((OSError, http.client.HTTPException)):
                client.post("/v3/kv/range", OWN)
        wait_for(lambda cause=cause: cause in member.log, cause)
    assert [member.log.count(cause) for cause in causes] == [1, 1, 1, 1]


TOOL_WITH_A_CLOCK = """
import os, runpy, time

true_time = time.time
time.time = lambda: true_time() + 2 * 86_400 * os.path.exists({later!r})
runpy.run_module("trio_raft", run_name="__main__")
"""
"""Its wall clock is two days ahead once the file ``later`` exists.  That of OpenSSL is not."""


@pytest.mark.parametrize("name", [WRITER, "client"])
def test_watch_ends_without_an_error_when_its_certificate_expires(tmp_path, name):
    tool, later = tmp_path / "tool.py", tmp_path / "later"
    tool.write_text(TOOL_WITH_A_CLOCK.format(later=str(later)))
    with our_cluster(tmp_path / "store", 1, tls=True, program=(sys.executable, str(tool))) as cluster:
        client_named = clients_of(cluster, tmp_path)
        with closing(client_named(name, days=(-1, 1)).connect()) as watch:
            watch.request("POST", "/v3/watch", b'{"create_request": %s}' % OWN)
            with watch.getresponse() as response:
                assert json.loads(response.readline())["result"]["created"]
                later.touch()
                assert response.read() == b""
        with pytest.raises((OSError, http.client.HTTPException)):
            client_named(name, days=(-2, -1)).post("/v3/kv/range", OWN)


@pytest.mark.soak
def test_block_ends_the_connections_of_one_namespace_until_it_is_lifted(cluster):
    [leak], [shop] = cluster.limited_to("leak").members, cluster.limited_to("shop").members
    key = body_of({"key": b"leak/k"})
    with (
        connect_store([leak.address], tls=cluster.client_files) as operator,
        closing(leak.connect()) as watch,
        closing(shop.connect()) as other,
    ):
        assert ask(other, "/v3/kv/put", OWN)[0] == 200
        watch.request("POST", "/v3/watch", b'{"create_request": %s}' % key)
        with watch.getresponse() as response:
            assert json.loads(response.readline())["result"]["created"]
            listed = json.loads(run_tool("clients", "-d", cluster.members[0].data_directory, "--json").stdout)
            rows = {(each["namespace"], each["protocol"], each["watches"]) for each in listed["items"]}
            assert {("leak", "etcd", 1), ("shop", "etcd", 0)} <= rows
            operator.block_namespace("leak")
            assert "'leak' is blocked" in json.loads(response.read())["error"]["message"]
        status, answer = leak.post("/v3/kv/put", key)
        assert (status, answer["code"], "'leak' is blocked" in answer["message"]) == (403, 9, True)
        assert ask(other, "/v3/kv/put", OWN)[0] == 200
        operator.unblock_namespace("leak")
        assert leak.post("/v3/kv/put", key)[0] == 200


@pytest.mark.soak
def test_tooz_needs_the_namespace_tooz(cluster):
    need_modules("tooz", "etcd3gw")
    limited = cluster.limited_to("tooz")
    with tooz_user("ann", limited, limited.members[0]) as ann, tooz_user("bob", cluster, cluster.members[0]) as bob:
        assert [ann.ask("join"), ann.ask("lock job"), bob.ask("join"), bob.ask("lock job")] == [True, True, True, False]
        assert ann.ask("members") == ["ann", "bob"]
        eventually("a renewal", lambda: ann.ask("renewals"))
        listed = cluster.members[0].post("/v3/kv/range", body_of({"key": b"\0", "range_end": b"\0"}))[1]["kvs"]
        assert {b"/tooz/locksjob", b"tooz/groups/workers/ann"} <= set(keys_of(listed))
