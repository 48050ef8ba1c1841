"""The system names the user at the other end of a connection on loopback.  Real nodes: ``etcd/test_other_users.py``."""

import errno
import os
import socket
import struct
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from tests.support.ports import held_ports
from tests.support.users import needs_another_user
from trio_raft import Config, HandshakeRefused
from trio_raft._transport import local_users
from trio_raft._transport.local_users import is_other_user, without_blocking
from trio_raft.store import connect_store, open_store

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the user")

OTHER = 12345
HOSTS = [("127.0.0.1", "127.0.0.1"), ("127.0.0.2", "127.0.0.2"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")]
"""Where the server listens, and what the client dials.  Java dials IPv4 addresses in the last form."""


@pytest.fixture(params=["netlink", "proc"])
def each_way(request, fail_look_ups):
    fail_look_ups(errno.EAFNOSUPPORT if request.param == "proc" else 0)


@contextmanager
def connection(listening="127.0.0.1", dialled="127.0.0.1", *, user=None, device=b""):
    """Yields the accepted socket and the client's."""
    own = os.geteuid()
    families = [socket.AF_INET6 if ":" in host else socket.AF_INET for host in (listening, dialled)]
    if socket.AF_INET6 in families:
        try:
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        except OSError:
            pytest.skip("this machine has no IPv6")
    os.seteuid(own if user is None else user)
    try:
        client = socket.socket(families[1])
    finally:
        os.seteuid(own)
    with client, socket.create_server((listening, 0), family=families[0]) as server:
        if device:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device)
        client.connect((dialled, server.getsockname()[1]))
        with server.accept()[0] as accepted:
            yield accepted, client


@pytest.mark.parametrize("hosts", HOSTS)
@pytest.mark.usefixtures("each_way")
def test_the_own_user_is_no_other(hosts):
    with connection(*hosts) as (accepted, client):
        assert not is_other_user(accepted)
        client.shutdown(socket.SHUT_WR)  # As nc does after its request.
        assert not is_other_user(accepted)


@needs_another_user
@pytest.mark.parametrize("hosts", HOSTS)
@pytest.mark.parametrize("user", [None, OTHER])
def test_a_caller_may_be_bound_to_the_loopback_device(hosts, user):
    with connection(*hosts, user=user, device=b"lo") as (accepted, _):
        assert is_other_user(accepted) is (user is not None)


@pytest.mark.parametrize("user", [None, pytest.param(OTHER, marks=needs_another_user)])
def test_a_firewall_changes_no_answer(monkeypatch, user):
    class Blocked(socket.socket):
        def connect(self, _address):
            raise ConnectionRefusedError

    with connection(user=user) as (accepted, _):
        monkeypatch.setattr(socket, "socket", Blocked)
        assert is_other_user(accepted) is (user is not None)


def test_a_caller_that_was_routed_to_loopback_is_another_user():
    """Its socket is not on this machine.  It is refused with the cures, and not dropped as if it had hung up."""

    class Routed(socket.socket):
        def getpeername(self):
            return "192.0.2.1", 1234

    with connection() as (accepted, _), Routed(fileno=os.dup(accepted.fileno())) as routed:
        assert is_other_user(routed)


@needs_another_user
@pytest.mark.parametrize("hosts", HOSTS)
@pytest.mark.usefixtures("each_way")
def test_another_user_is_noticed(hosts):
    with connection(*hosts, user=OTHER) as (accepted, _):
        assert is_other_user(accepted)


@needs_another_user
@pytest.mark.parametrize(("caller", "expected"), [(0, False), (OTHER, False), (OTHER + 1, True)])
@pytest.mark.usefixtures("each_way")
def test_an_ordinary_user_serves_itself_and_root(monkeypatch, caller, expected):
    with connection(user=caller) as (accepted, _):
        monkeypatch.setattr(os, "geteuid", lambda: OTHER)
        assert is_other_user(accepted) is expected


@pytest.mark.parametrize("resets", [False, True])
@pytest.mark.usefixtures("each_way")
def test_a_caller_that_has_hung_up_has_no_user(resets):
    """The system shows such a socket as root's."""
    with connection() as (accepted, client):
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
        client.close()
        with pytest.raises(OSError, match=r"not open|not connected"):
            is_other_user(accepted)


@pytest.fixture
def fail_look_ups(monkeypatch):
    """Makes the requests through netlink fail with an error number."""
    real = local_users._ask_kernel

    def fail(number):
        def refuse(*_):
            raise OSError(number, os.strerror(number))

        monkeypatch.setattr(local_users, "_ask_kernel", refuse if number else real)

    return fail


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENOMEM, errno.EAGAIN])
def test_a_shortage_admits_nobody_then_or_later(fail_look_ups, number):
    with connection() as (accepted, client):
        for _ in range(2):  # Before the first look-up, and after it.
            fail_look_ups(number)
            with pytest.raises(OSError, match=os.strerror(number)):
                is_other_user(accepted)
            fail_look_ups(0)
            assert not is_other_user(accepted)
        client.close()
        with pytest.raises(OSError, match="not open"):
            is_other_user(accepted)


def test_without_netlink_a_routed_caller_is_another_user(fail_look_ups, monkeypatch, tmp_path):
    """The table has the node's end of the connection, but not the caller's."""
    with connection() as (accepted, client):
        caller = local_users._as_in_table(socket.AF_INET, client.getsockname())
        rows = Path(local_users._TABLES[socket.AF_INET]).read_text().splitlines(keepends=True)
        (tmp_path / "tcp").write_text("".join(row for row in rows if row.split()[1] != caller))
        monkeypatch.setitem(local_users._TABLES, socket.AF_INET, tmp_path / "tcp")
        fail_look_ups(errno.EAFNOSUPPORT)
        assert is_other_user(accepted)


def test_a_system_that_never_tells_refuses_nobody(fail_look_ups, monkeypatch, tmp_path):
    monkeypatch.setattr(local_users, "_TABLES", dict.fromkeys(local_users._TABLES, tmp_path / "missing"))
    with connection() as (accepted, _):
        fail_look_ups(errno.EAFNOSUPPORT)
        assert not is_other_user(accepted)


@pytest.mark.real_clock
async def test_only_a_slow_look_up_leaves_the_event_loop(fail_look_ups):
    """It needs no token of Trio's default limiter, which the application may have taken."""
    threads = []

    def check():
        answer = is_other_user(accepted)
        threads.append(threading.current_thread())
        return answer

    limiter = trio.to_thread.current_default_thread_limiter()
    limiter.total_tokens = 1
    with connection() as (accepted, _), trio.fail_after(30):
        async with limiter:
            assert not await without_blocking(check)
            fail_look_ups(errno.EPERM)
            assert not await without_blocking(check)
    assert [each is threading.current_thread() for each in threads] == [True, False]


@pytest.mark.real_clock
async def test_a_node_without_netlink_serves_only_its_own_user(tmp_path, monkeypatch, fail_look_ups):
    read_table = local_users._read_table

    def as_of_other_user(*place):
        found = read_table(*place)
        return found and found._replace(user=os.geteuid() + 1)

    with held_ports() as [port]:
        address = f"127.0.0.1:{port}"
        config = Config(
            node_id="n1", cluster_id="store", members={"n1": address}, data_directory=tmp_path, max_clients=2
        )
        async with open_store(config) as store:
            await store.put("key", "secret")
            fail_look_ups(errno.EAFNOSUPPORT)
            async with connect_store([address]) as own:
                assert (await own.get("key")).value == "secret"
            monkeypatch.setattr(local_users, "_read_table", as_of_other_user)
            with pytest.raises(HandshakeRefused, match="different users"):
                async with connect_store([address]) as other:
                    await other.get("key")
