"""The gateway's HTTP server on real sockets, in front of a stand-in for etcd's protocol.

The clock crawls, so that a slow machine meets no time limit; tests jump over them.
"""

import errno
import json
import math
import socket
import time
from contextlib import contextmanager, suppress
from functools import partial

import h2.connection
import pytest
import trio
import trio.testing

from trio_raft._etcd import browsers, connections, http, turns
from trio_raft._etcd.connections import Phase
from trio_raft._etcd.http_parser import MAX_BODY_BYTES
from trio_raft._etcd.replies import Refusal, Reply
from trio_raft._transport.tcp import listen_tcp

LARGE = b"x" * (8 << 20)


def post(path="/echo", body=b"{}", *headers, version="1.1"):
    lines = [f"POST {path} HTTP/{version}", "Host: 127.0.0.1", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(lines).encode() + body


async def until(condition):
    while not condition():
        await trio.lowlevel.checkpoint()


class Client:
    def __init__(self, stream):
        self.stream, self.send, self.received = stream, stream.send_all, b""

    async def more(self):
        data = b""
        with suppress(trio.BrokenResourceError):
            data = await self.stream.receive_some()
        self.received += data
        return data

    async def through(self, end):
        while end not in self.received:
            assert await self.more(), self.received
        before, _, self.received = self.received.partition(end)
        return before

    async def response(self):
        head = await self.through(b"\r\n\r\n")
        length = int(head.partition(b"Content-Length: ")[2] or 0)
        while len(self.received) < length:
            assert await self.more()
        body, self.received = self.received[:length], self.received[length:]
        return int(head.split()[1]), body

    async def ask(self, request):
        await self.send(request)
        return await self.response()

    async def rest(self):
        """Until the server closes."""
        while await self.more():
            pass
        return self.received


class Site:
    """A server, what stands behind it, and its clients."""

    def __init__(self):
        check = partial(browsers.refuse_pages_and_other_hosts, names=frozenset({"store.test"}), is_loopback=True)
        self.server = http.Server(self.respond, admit=self.admit, check=check, descriptors=200)
        self.asked, self.waiting, self.clients = [], 0, []
        self.go_on, self.is_admitting = trio.Event(), True
        self.namespace, self.expires, self.blocked, self.ends = "", math.inf, set(), []

    async def admit(self, stream):
        if not self.is_admitting:
            await trio.sleep_forever()
        namespace = self.namespace

        def why_blocked():
            return "it is blocked" if namespace in self.blocked else ""

        return http.Admitted(self.respond, namespace, self.expires, why_blocked, self.listed)

    @contextmanager
    def listed(self, connection, end):
        self.ends.append(end)
        yield

    def limit_to(self, most):
        self.server.connections.places.limit, self.server.streams.limit = most, http.most_streams(most)

    async def connect_as(self, namespace, request):
        """Returns once the request has arrived."""
        self.namespace, before = namespace, len(self.ends)
        client = await self.connect(request)
        await until(lambda: len(self.ends) > before)
        await trio.testing.wait_all_tasks_blocked()
        return client

    async def respond(self, method, path, body):
        self.asked.append((method, path, body))
        if path == "/slow":
            await self.wait()
        if path == "/fault":
            raise KeyError("secret")
        bodies = {"/watch": self.watch, "/pages": self.watch, "/broken": self.break_off, "/large": LARGE}
        return Reply(bodies.get(path, body), is_watch=path == "/watch")

    async def wait(self):
        self.waiting += 1
        try:
            await self.go_on.wait()
        finally:
            self.waiting -= 1

    async def watch(self, send):
        await send(b"one")
        await send(b"sec", 3)
        await send(b"ond")
        await self.wait()

    async def break_off(self, send):
        await send(b"one")
        raise KeyError("secret")

    async def connect(self, request=b""):
        self.clients.append(client := Client(await trio.open_tcp_stream(*self.listener.socket.getsockname())))
        if request:
            await client.send(request)
        return client

    async def ask(self, request):
        return await (await self.connect()).ask(request)

    def count(self, phase):
        return sum(each.phase is phase for each in self.server.connections.open)


@pytest.fixture
async def site(mock_clock):
    mock_clock.rate, site = 0.001, Site()
    [site.listener] = await listen_tcp("127.0.0.1:0")
    async with site.listener, trio.open_nursery() as nursery:
        nursery.start_soon(site.server.serve, [site.listener])
        yield site
        for client in site.clients:
            client.stream.socket.close()
        nursery.cancel_scope.cancel()
    server = site.server
    assert [server.body_bytes.held, server.streams.held, server.connections.places.held] == [{}, {}, {}]
    assert not server.connections.open


# ---------------------------------------------------------------------------------------------- HTTP


async def test_pipelined_requests_are_answered_in_order_until_a_malformed_one(site, mock_clock):
    bodies = [b"%d" % number for number in range(300)]
    client = await site.connect(b"".join(post("/echo?a=b", each) for each in bodies) + b"\x1b[2J\r\n\r\n" + post())
    assert [await client.response() for _ in bodies] == [(200, each) for each in bodies]
    status, body = await client.response()
    assert (status, json.loads(body)["code"], await client.rest()) == (400, 3, b"")
    assert site.asked == [("POST", "/echo", each) for each in bodies]


CHUNKED = b"POST /echo HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"
UPGRADE = ("Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA")


@pytest.mark.parametrize("size", [1, 1000], ids=["byte by byte", "at once"])
@pytest.mark.parametrize(
    "sent",
    [
        CHUNKED + b"1;a=b\r\n{\r\n1\r\n}\r\n0\r\nTrailer: yes\r\n\r\n",
        post("/echo", b"{}", *UPGRADE),
        post("http://127.0.0.1/echo?a=b"),
    ],
    ids=["chunks", "upgrade", "whole URL"],
)
async def test_forms_of_a_request(site, mock_clock, sent, size):
    client = await site.connect()
    for at in range(0, 2 * len(sent), size):
        await client.send((2 * sent)[at : at + size])
    assert [await client.response(), await client.response()] == 2 * [(200, b"{}")]
    assert site.asked == 2 * [("POST", "/echo", b"{}")]


async def test_client_that_expects_100_continue(site, mock_clock):
    client = await site.connect(post("/echo", b"{}", "Expect: 100-continue")[:-2])
    assert await client.response() == (100, b"")
    assert await client.ask(b"{}") == (200, b"{}")


async def test_head_gets_no_body(site, mock_clock):
    client = await site.connect(b"HEAD /large HTTP/1.1\r\nConnection: close\r\n\r\n")
    assert (await client.rest()).endswith(b"Content-Length: %d\r\n\r\n" % len(LARGE))
    assert site.asked == [("GET", "/large", b"")]


async def test_each_message_of_a_stream_is_one_chunk_except_in_http_1_0(site, mock_clock):
    site.go_on.set()
    client = await site.connect(post("/watch"))
    assert b"Transfer-Encoding: chunked" in await client.through(b"\r\n\r\n")
    assert await client.through(b"0\r\n\r\n") == b"3\r\none\r\n6\r\nsecond\r\n"
    assert await client.ask(post()) == (200, b"{}")
    assert (await (await site.connect(post("/watch", version="1.0"))).rest()).endswith(b"no\r\n\r\nonesecond")


@pytest.mark.parametrize("path", ["/slow", "/watch"])
async def test_wait_has_no_limit_but_is_cancelled_when_the_client_has_gone(site, mock_clock, path):
    staying, leaving = await site.connect(post(path)), await site.connect(post(path) + post())
    await until(lambda: site.waiting == 2)
    await leaving.stream.aclose()
    mock_clock.jump(86400)
    mock_clock.rate = 1
    await until(lambda: site.waiting < 2)
    site.go_on.set()
    await staying.through(b"{}" if path == "/slow" else b"0\r\n\r\n")


async def test_client_that_closes_only_its_own_side_gets_its_answer(site, mock_clock):
    client = await site.connect(post("/slow"))
    await client.stream.send_eof()
    await until(lambda: site.waiting)
    mock_clock.jump(connections.HALF_CLOSED_SECONDS / 2)
    await trio.testing.wait_all_tasks_blocked()
    site.go_on.set()
    assert (await client.response(), await client.rest()) == ((200, b"{}"), b"")


async def test_fault_behind_the_server_is_logged_once_without_data(site, mock_clock, caplog):
    client = await site.connect()
    assert [(await client.ask(post("/fault")))[0] for _ in range(3)] == 3 * [500]
    await client.send(post("/broken"))
    assert (await client.rest()).endswith(b"3\r\none\r\n")
    [line] = caplog.messages
    assert ("KeyError" in line, "secret" in line) == (True, False)


async def test_grpc_client_is_told_why(site, mock_clock, caplog):
    grpc = h2.connection.H2Connection()
    grpc.initiate_connection()
    client = await site.connect(grpc.data_to_send())
    grpc.receive_data(await client.more())
    grpc.send_headers(1, [(":method", "POST"), (":scheme", "http"), (":path", "/KV/Put"), (":authority", "a")])
    client.received = b""
    await client.send(grpc.data_to_send())
    [fields] = [dict(each.headers) for each in grpc.receive_data(await client.rest()) if hasattr(each, "headers")]
    assert (fields[b"grpc-status"], b"does not serve gRPC" in fields[b"grpc-message"]) == (b"12", True)
    assert "does not serve gRPC" in caplog.text


# ---------------------------------------------------------------------------------------------- refusals


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (post("/echo", b"x" * (MAX_BODY_BYTES + 1)), 413),
        (b"POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 99999999999\r\n\r\n", 413),
        (CHUNKED + b"ffffff\r\n" + b"x" * (MAX_BODY_BYTES + 1), 413),
        (b"GET /" + b"x" * 30_000, 431),
        (b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 5000, 431),
        (CHUNKED + b"0\r\nTrailer: " + b"x" * 30_000, 431),
        (post("/echo", b"{}", "Transfer-Encoding: chunked"), 400),
        (post("/echo", b"{}", "Content-Length: 1"), 400),
        (b"\x16\x03\x01\x02\x00", 400),
        (b"CONNECT store.test:1 HTTP/1.1\r\n\r\n", 405),
        (post("/echo", b"{}", "Origin: null"), 403),
        (post("/echo", b"{}", "sec-fetch-site: same-origin"), 403),
        (b"GET /version HTTP/1.1\r\nHost: rebound.test\x85\r\n\r\n", 403),
    ],
    ids=lambda each: each if isinstance(each, int) else "",
)
async def test_bad_request_is_refused_and_logged_once(site, mock_clock, caplog, sent, status):
    for _ in range(2):
        client = await site.connect(sent)
        found, body = await client.response()
        assert (found, "message" in json.loads(body), await client.rest()) == (status, True, b"")
    [line] = caplog.messages
    assert (line.isprintable(), site.asked) == (True, [])


@pytest.mark.parametrize(
    ("host", "on_loopback", "beyond"),
    [
        *((host, True, True) for host in ("10.0.0.1:1", "[::1]:1", "[::1]", "LOCALHOST:1", "store.test.:1")),
        *((host, False, True) for host in ("n1:1", "store.shop.svc", "store.shop.svc.cluster.local:1", "a.internal")),
        *((host, False, False) for host in ("a.test", "127.0.0.1.a.test", "localhost.a.test", "a.store.test")),
    ],
)
def test_hosts_without_tls(host, on_loopback, beyond):
    for is_loopback, is_accepted in ((True, on_loopback), (False, beyond)):
        check = partial(browsers.refuse_pages_and_other_hosts, names=frozenset({"store.test"}), is_loopback=is_loopback)
        if is_accepted:
            check({b"host": host.encode(), b"connection": b"keep-alive", b"sec-fetch-mode": b"cors"})
        else:
            with pytest.raises(Refusal, match="etcd_url"):
                check({b"host": host.encode(), b"connection": b"keep-alive"})


@pytest.mark.parametrize(
    ("host", "version", "headers", "status"),
    [
        pytest.param("etcd_pool", "1.0", ["Connection: close"], 200, id="nginx 1.28"),
        pytest.param("etcd_pool", "1.1", ["Connection: close"], 200, id="nginx 1.28 with proxy_http_version"),
        pytest.param("etcd_pool", "1.1", [], 200, id="nginx 1.30"),
        pytest.param("rebound", "1.1", ["Connection: keep-alive"], 403, id="browser, port 80"),
        pytest.param("rebound", "1.1", ["Connection: Upgrade"], 403, id="browser, WebSocket"),
        pytest.param("rebound:2379", "1.1", [], 403, id="browser behind a forward proxy"),
        pytest.param("etcd_pool", "1.1", ["Origin: http://rebound"], 403, id="browser behind nginx"),
        pytest.param("a.test", "1.0", [], 403, id="public name, HTTP/1.0"),
        pytest.param("a.test", "1.1", [], 403, id="public name"),
    ],
)
async def test_only_what_is_no_browser_may_name_an_upstream_block(site, mock_clock, host, version, headers, status):
    request = post("/echo", b"{}", *headers, version=version)
    assert (await site.ask(request.replace(b"127.0.0.1", host.encode())))[0] == status


# ---------------------------------------------------------------------------------------------- bounds


@pytest.mark.slow
async def test_a_new_connection_does_not_wait_for_each_busy_stream(site, mock_clock):
    async def flood(send):
        nonlocal sent
        while True:
            await send(b".")
            sent += 1

    site.watch, sent = flood, 0
    for _ in range(100):
        await site.connect(post("/watch"))
    await until(lambda: site.server.streams.used == 100)
    crowd = [socket.create_connection(site.listener.socket.getsockname()) for _ in range(40)]
    before = sent
    assert await site.ask(post()) == (200, b"{}")
    for each in crowd:
        each.close()
    assert sent - before < 1500  # Each of the crowd would wait for all streams.


@pytest.mark.parametrize(
    ("phase", "sent"),
    [
        (Phase.HANDSHAKE, b""),
        (Phase.REQUEST, b""),
        (Phase.REQUEST, post() + post()[:-1]),
        (Phase.IDLE, post()),
        (Phase.READER, post("/large")),
        (Phase.CLOSE, post(version="1.0")),
    ],
    ids=["handshake", "silence", "body", "idle", "reader", "close"],
)
async def test_every_wait_for_a_client_ends(site, mock_clock, phase, sent):
    site.is_admitting = phase is not Phase.HANDSHAKE
    await site.connect(sent)
    await until(lambda: site.count(phase) and len(site.asked) == bool(sent))
    mock_clock.jump(phase.value[1] + 1)
    await until(lambda: not site.server.connections.open)


async def test_idle_connections_give_way_and_streams_leave_room(site, mock_clock):
    site.limit_to(4)
    watches = [await site.connect(post("/watch")) for _ in range(3)]
    await until(lambda: site.waiting == 3)
    assert (await site.ask(post("/watch")))[0] == 429
    idle = await site.connect()
    assert await idle.ask(post()) == (200, b"{}")
    await site.connect(post("/slow"))
    assert await idle.rest() == b""
    await until(lambda: site.waiting == 4)
    assert await (await site.connect()).rest() == b""
    site.go_on.set()
    for each in watches:
        await each.through(b"0\r\n\r\n")


async def test_strangers_displace_each_other(site, mock_clock):
    site.limit_to(4)
    known = [await site.connect() for _ in range(2)]
    await until(lambda: site.count(Phase.REQUEST) == 2)
    site.is_admitting = False
    strangers = [await site.connect() for _ in range(10)]
    for each in strangers[:8]:
        assert await each.rest() == b""
    assert [await each.ask(post()) for each in known] == 2 * [(200, b"{}")]


async def test_large_bodies_share_a_bound_that_small_ones_pass(site, mock_clock):
    site.server.body_bytes.limit = MAX_BODY_BYTES
    largest = post("/echo", b"x" * MAX_BODY_BYTES)
    stalled = await site.connect(largest[:-1])
    await until(lambda: site.server.body_bytes.used == MAX_BODY_BYTES - 1)
    assert [(await site.ask(each))[0] for each in (largest, post())] == [429, 200]
    assert [(await stalled.ask(each))[0] for each in (b"x", largest)] == [200, 200]


async def test_reader_that_stalled_first_is_closed_when_too_much_is_unread(site, mock_clock, monkeypatch):
    monkeypatch.setattr(connections, "UNREAD_BYTES", len(LARGE) * 3 // 2)
    first = await site.connect(post("/large"))
    await until(lambda: site.count(Phase.READER))
    assert await site.ask(post("/large")) == (200, LARGE)
    assert len(await first.rest()) < len(LARGE)


async def test_flood_leaves_turns_to_other_tasks(site, mock_clock):
    clients = [await site.connect() for _ in range(100)]
    await until(lambda: site.count(Phase.REQUEST) == len(clients))
    for each in clients:
        with socket.fromfd(each.stream.socket.fileno(), socket.AF_INET, socket.SOCK_STREAM) as same:
            same.sendall(post() * 20)
    most = 0
    while (before := len(site.asked)) < 2000:
        await trio.lowlevel.checkpoint()
        most = max(most, len(site.asked) - before)
    # This task may come first in one turn, and last in the next.
    assert most <= 4 * turns.WORK_PER_TURN // http.WORK_PER_REQUEST


async def test_lack_of_descriptors_passes(site, mock_clock, caplog):
    mock_clock.rate = 1
    accept, errors = site.listener.accept, [OSError(errno.EMFILE, "Too many open files")] * 2

    async def accept_later():
        if errors:
            raise errors.pop()
        return await accept()

    site.listener.accept = accept_later
    assert [await site.ask(post()) for _ in range(2)] == 2 * [(200, b"{}")]
    assert (errors, caplog.messages) == ([], ["cannot accept a connection: Too many open files"])


# ---------------------------------------------------------------------------------------------- namespaces


async def test_namespace_that_keeps_all_connections_busy_locks_nobody_out(site, mock_clock, caplog):
    site.limit_to(8)
    for path in ["/watch"] * 6 + ["/slow"] * 2:
        await site.connect_as("leak", post(path))
    idle = await site.connect_as("shop", post())
    assert await idle.response() == (200, b"{}")
    site.namespace = "leak"
    for _ in range(20):
        assert await (await site.connect(post())).rest() == b""
    assert "no connection is left for the namespace leak" in caplog.text
    assert await idle.ask(post()) == (200, b"{}")
    for namespace in ("blog", ""):
        await (await site.connect_as(namespace, post("/watch"))).through(b"second")
    assert site.waiting == 10


async def test_idle_connections_of_the_largest_namespace_give_way_first(site, mock_clock):
    site.limit_to(8)
    oldest = await site.connect_as("shop", post())
    leaked = [await site.connect_as("leak", post()) for _ in range(30)]
    assert [await each.response() for each in (oldest, *leaked)] == 31 * [(200, b"{}")]
    assert await oldest.ask(post()) == (200, b"{}")
    assert site.server.connections.places.held == {"shop": 1, "leak": 7}


async def test_stalled_bodies_of_one_namespace_leave_room_for_others(site, mock_clock):
    site.server.body_bytes.limit = MAX_BODY_BYTES
    await site.connect_as("leak", post("/echo", b"x" * MAX_BODY_BYTES)[:-1])
    await until(lambda: site.server.body_bytes.used == MAX_BODY_BYTES - 1)
    for site.namespace, status in {"leak": 429, "shop": 200, "": 200}.items():
        assert (await site.ask(post("/echo", b"x" * 100_000)))[0] == status


async def test_reader_of_the_namespace_with_most_unread_is_closed(site, mock_clock, monkeypatch):
    monkeypatch.setattr(connections, "UNREAD_BYTES", len(LARGE) * 7 // 2)
    first, second, *_ = [await site.connect_as(each, post("/large")) for each in ("shop", "leak", "leak", "leak")]
    await until(lambda: len(site.asked) == 4)
    assert len(await second.rest()) < len(LARGE)
    assert await first.response() == (200, LARGE)


async def test_block_ends_a_watch_with_the_cause_and_refuses_until_it_is_lifted(site, mock_clock):
    """Patroni would give up for good after the code 7."""
    watch, idle = await site.connect_as("leak", post("/watch")), await site.connect_as("leak", post())
    await watch.through(b"second")
    await idle.response()
    site.blocked.add("leak")
    for client in (idle, await site.connect()):
        status, body = await client.ask(post())
        assert (status, json.loads(body)["code"], await client.rest()) == (403, 9, b"")
    site.ends[0]()
    assert b"it is blocked" in await watch.through(b"\r\n0\r\n\r\n")
    assert (await watch.rest(), len(site.asked)) == (b"", 2)
    site.blocked.clear()
    assert await site.ask(post()) == (200, b"{}")


async def test_connections_are_retired_before_their_certificate_expires(site, mock_clock):
    site.expires = time.time() + 500
    busy, idle, watch, pages = [await site.connect_as("shop", post(path)) for path in ("/", "/", "/watch", "/pages")]
    assert [await each.response() for each in (busy, idle)] == 2 * [(200, b"{}")]
    mock_clock.jump(445)
    await busy.send(post())
    assert b"Connection: close" in await busy.rest()
    mock_clock.jump(50)
    assert (await idle.rest(), site.waiting) == (b"", 2)
    for end in site.ends:
        end()
    assert (await watch.rest()).endswith(b"second\r\n0\r\n\r\n")
    assert (await pages.rest()).endswith(b"second\r\n")  # It must not look complete.
