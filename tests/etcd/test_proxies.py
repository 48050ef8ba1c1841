"""Requests and watches pass through HAProxy and nginx.  ``test_tooz_outage.py`` has the failures of members."""

import json
import time
from contextlib import closing

import pytest

from tests.etcd.proxies import haproxy, haproxy_of_the_manual, nginx
from tests.etcd.servers import our_cluster, wait_for
from tests.support.extent import extent

pytestmark = [pytest.mark.usefixtures("warm_starts"), pytest.mark.real_clock]

KEY, VALUE = "YQ==", "Yg=="

BARE_CHECK = """
listen etcd
    bind :2379
    mode http
    timeout connect 1m
    timeout client 1m
    timeout server 1m
    option httpchk
    option log-health-checks
    server n1 127.0.0.1:{port} check
"""


def check_watch_put_and_range(proxy, quiet_seconds=0):
    """A proxy that buffers would hold back the first message until the stream ends, so no event could follow it."""
    with closing(proxy.connect()) as connection:
        connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": KEY}}))
        with connection.getresponse() as stream:
            assert json.loads(stream.readline())["result"]["created"]
            time.sleep(quiet_seconds)
            assert proxy.post("/v3/kv/put", {"key": KEY, "value": VALUE})[0] == 200
            [event] = json.loads(stream.readline())["result"]["events"]
    assert event["kv"]["value"] == VALUE
    assert proxy.post("/v3/kv/range", {"key": KEY})[1]["kvs"] == [event["kv"]]


def test_haproxy_of_the_manual_keeps_a_quiet_watch(tmp_path):
    """Without TLS.  The long silence exceeds the usual timeouts of proxies, 50 s and 60 s."""
    with our_cluster(tmp_path) as store, haproxy(tmp_path, store, haproxy_of_the_manual(store)) as proxy:
        check_watch_put_and_range(proxy, quiet_seconds=extent(3, 70))


def test_bare_check_of_haproxy_passes(tmp_path):
    """It sends ``OPTIONS /`` in HTTP/1.0, without a Host header."""
    with (
        our_cluster(tmp_path, 1) as store,
        haproxy(tmp_path, store, BARE_CHECK.format(port=store.members[0].port)) as proxy,
    ):
        wait_for(lambda: "Layer7 check passed" in proxy.log, "a health check that passes")
        check_watch_put_and_range(proxy)


def test_plain_upstream_of_nginx_works(tmp_path):
    """It sends the upstream's name as the host, and buffers responses.  Its default has changed to HTTP/1.1."""
    as_in_1_30 = 'proxy_http_version 1.1; proxy_set_header Connection "";'
    with our_cluster(tmp_path, 1) as store:
        for settings in ("", as_in_1_30):
            with nginx(tmp_path, store, settings) as proxy:
                check_watch_put_and_range(proxy)
