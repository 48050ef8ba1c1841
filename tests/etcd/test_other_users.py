"""Without certificates or ``insecure``, a node and its gateway serve only their own user and root (A1)."""

import signal
import socket
import subprocess
import sys

import pytest

from tests.etcd.proxies import haproxy, nginx
from tests.etcd.servers import TOOL, our_cluster, run_tool
from tests.etcd.test_proxies import BARE_CHECK, KEY, VALUE, check_watch_put_and_range
from tests.processes.programs import TIMEOUT_SECONDS, environment
from tests.support.ports import held_ports
from tests.support.users import needs_another_user, without_root
from trio_raft.sync import connect_store

pytestmark = [pytest.mark.usefixtures("warm_starts"), pytest.mark.real_clock]

EACH_STYLE = """
import asyncio, sys, trio
import trio_raft.aio, trio_raft.store, trio_raft.sync

async def write(connect):
    async with connect(sys.argv[1:]) as store:
        await store.put("key", "changed")

def write_plainly():
    with trio_raft.sync.connect_store(sys.argv[1:]) as store:
        store.put("key", "changed")

for run in (
    lambda: trio.run(write, trio_raft.store.connect_store),
    lambda: asyncio.run(write(trio_raft.aio.connect_store)),
    write_plainly,
):
    try:
        run()
    except trio_raft.HandshakeRefused as error:
        print(error.code)
"""


def as_nobody(*command):
    return subprocess.run(
        [*without_root(), *command],
        capture_output=True,
        text=True,
        env=environment(),
        timeout=TIMEOUT_SECONDS,
        check=False,
    )


def names_both_cures(text):
    return "Use certificates" in text and "set insecure" in text


@needs_another_user
def test_another_user_is_told_why_at_once(tmp_path):
    """Even if a further address does not answer."""
    with our_cluster(tmp_path, 1) as cluster, held_ports() as [unused]:
        [member] = cluster.members
        run_tool("put", "key", "secret", "--address", member.address)
        refused = as_nobody(*TOOL, "get", "key", "--address", member.address, "--timeout", "1h")
        assert (refused.returncode, refused.stdout, names_both_cures(refused.stderr)) == (5, "", True)
        styles = as_nobody(sys.executable, "-c", EACH_STYLE, member.address, f"127.0.0.1:{unused}")
        assert styles.stdout.split() == ["user"] * 3, styles.stderr
        assert run_tool("get", "key", "--address", member.address).stdout == "secret\n"
        assert names_both_cures(member.log)


@pytest.mark.soak
@needs_another_user
def test_an_insecure_node_serves_another_user(tmp_path):
    with our_cluster(tmp_path, 1, flags=["--insecure"]) as cluster:
        run_tool("put", "key", "shared", "--address", address := cluster.members[0].address)
        assert as_nobody(*TOOL, "get", "key", "--address", address, "--timeout", "1h").stdout == "shared\n"


@needs_another_user
def test_a_proxy_of_another_user_is_refused(tmp_path):
    with our_cluster(tmp_path, 1) as cluster, nginx(tmp_path, cluster, before=without_root(), status=403) as proxy:
        status, answer = proxy.post("/v3/kv/put", {"key": KEY, "value": VALUE})
        assert (status, names_both_cures(answer["message"])) == (403, True)
        assert "kvs" not in cluster.members[0].post("/v3/kv/range", {"key": KEY})[1]


@needs_another_user
def test_proxies_of_another_user_work_with_insecure(tmp_path):
    with our_cluster(tmp_path, 1, flags=["--insecure"]) as cluster:
        with nginx(tmp_path, cluster, before=without_root()) as proxy:
            check_watch_put_and_range(proxy)
        text = BARE_CHECK.format(port=cluster.members[0].port)
        with haproxy(tmp_path, cluster, text, before=without_root()) as proxy:
            check_watch_put_and_range(proxy)


def test_a_client_that_has_given_up_is_not_taken_for_another_user(tmp_path):
    """The frozen node later finds a greeting on a connection that is closed."""
    with our_cluster(tmp_path, 1) as cluster:
        [member] = cluster.members
        with socket.create_server(("127.0.0.1", 0)) as recorder:
            recorder.settimeout(TIMEOUT_SECONDS)
            with connect_store(f"127.0.0.1:{recorder.getsockname()[1]}"), recorder.accept()[0] as accepted:
                greeting = accepted.recv(4096)
        member.process.send_signal(signal.SIGSTOP)
        with socket.create_connection(("127.0.0.1", int(member.address.split(":")[1]))) as impatient:
            impatient.sendall(greeting)
        member.process.send_signal(signal.SIGCONT)
        run_tool("put", "key", "value", "--address", member.address)
        assert "different users" not in member.log
