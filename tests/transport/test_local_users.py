"""The system names the user at the other end of a connection on loopback.  Real nodes: ``etcd/test_other_users.py``."""

import errno
import os
import socket
import struct
import sys
from contextlib import contextmanager

import pytest

from tests.support.users import needs_another_user
from trio_raft._transport.local_users import is_other_user

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the user")

OTHER = 12345
HOSTS = [("127.0.0.1", "127.0.0.1"), ("127.0.0.2", "127.0.0.2"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")]
"""Where the server listens, and what the client dials.  Java dials IPv4 addresses in the last form."""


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
def test_another_user_is_noticed(hosts):
    with connection(*hosts, user=OTHER) as (accepted, _):
        assert is_other_user(accepted)


@needs_another_user
@pytest.mark.parametrize(("caller", "expected"), [(0, False), (OTHER, False), (OTHER + 1, True)])
def test_an_ordinary_user_serves_itself_and_root(monkeypatch, caller, expected):
    with connection(user=caller) as (accepted, _):
        monkeypatch.setattr(os, "geteuid", lambda: OTHER)
        assert is_other_user(accepted) is expected


@pytest.mark.parametrize("resets", [False, True])
def test_a_caller_that_has_hung_up_has_no_user(resets):
    """The system shows such a socket as root's."""
    with connection() as (accepted, client):
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
        client.close()
        with pytest.raises(OSError, match=r"not open|not connected"):
            is_other_user(accepted)


@pytest.fixture
def fail_look_ups(monkeypatch):
    """Makes opening the kernel's socket fail with an error number."""
    real = socket.socket

    def fail(number):
        def opening(family=socket.AF_INET, *others, **options):
            if number and family == socket.AF_NETLINK:
                raise OSError(number, os.strerror(number))
            return real(family, *others, **options)

        monkeypatch.setattr(socket, "socket", opening)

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


def test_a_system_that_never_tells_refuses_nobody(fail_look_ups):
    with connection() as (accepted, _):
        fail_look_ups(errno.EAFNOSUPPORT)
        assert not is_other_user(accepted)
