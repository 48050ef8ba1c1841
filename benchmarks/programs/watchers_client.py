"""The driver of ``compare.py gateway-watchers``. It adds one request to those of ``gateway_client.py``::

    {"do": "reconnect", "member": "n1",        {"times": {probe: [seconds, …]}, "reconnected": seconds,
     "watchers": 480, "stalled": 100,           "puts_per_second": …}
     "callers": 16, "seconds": 2.0,
     "command_bytes": 100, "large_bytes": 524288}

The main thread reads the watchers' streams without decoding them. The writers share a thread. Each probe has its own,
so that it does not wait for those reads.
"""

import base64
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import gateway_client
from gateway_client import CALL_SECONDS, Connection, Exchange, post, run
from node_program import Answer, Request, RequestFailed

PAUSE_SECONDS = 0.1
"""Between two measurements of one probe."""
SMALL_BUFFERS = ((socket.SOL_SOCKET, socket.SO_RCVBUF, 4096), (socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400))
"""Otherwise the kernel buffers megabytes on loopback, and the member does not notice that a watcher is stalled."""
CREATED = b'"created":true'


class Watch(Connection):
    """A connection with a watch of one key."""

    def __init__(self, address: str, key: bytes, options: Sequence[tuple[int, int, int]] = ()) -> None:
        super().__init__(address, options)
        self.socket.settimeout(CALL_SECONDS)
        self.send(Exchange(post(address, "watch", create_request={"key": key}), CREATED))

    def has_read(self, text: bytes) -> bool:
        """Read what has arrived, and return whether a message with this text is complete."""
        if self.receive():
            raise RequestFailed(f"the member ended a watch: {self._body[-200:]!r}")
        if found := self._body.endswith(b"\n") and text in self._body:
            self._body = b""
        return found

    def wait_for(self, text: bytes) -> None:
        """Read until a message with this text is complete."""
        while not self.has_read(text):
            pass


def call(address: str, exchange: Exchange) -> None:
    """Make one exchange on a new connection."""
    run(address, iter([exchange]), callers=1, seconds=0)


def put(address: str, key: bytes, size: int) -> Exchange:
    """The put of a value of this size."""
    return Exchange(post(address, "kv/put", key=key, value=b"v" * size), b'"revision"')


def stall(address: str, count: int, size: int, sockets: ExitStack) -> None:
    """Send a large value to watchers that do not read it. Half of them share a key."""
    keys = [b"stalled %d" % (number if number % 2 else 0) for number in range(count)]
    for key in keys:
        watch = Watch(address, key, SMALL_BUFFERS)
        sockets.enter_context(watch.socket)
        watch.wait_for(CREATED)
    for key in dict.fromkeys(keys):
        call(address, put(address, key, size))


def renewal_probe(address: str) -> Callable[[], float]:
    """Return a function that times the renewal of a lease on a new connection."""
    call(address, Exchange(post(address, "lease/grant", ID=1, TTL=600), b'"TTL"'))
    renewal = Exchange(post(address, "lease/keepalive", ID=1), b'"TTL"')

    def probe() -> float:
        began = time.perf_counter()
        call(address, renewal)
        return time.perf_counter() - began

    return probe


def event_probe(address: str, key: bytes, size: int, sockets: ExitStack) -> Callable[[], float]:
    """Return a function that times a put until a watcher has its event. Both connections stay open."""
    watch, writer, exchange = Watch(address, key), Connection(address), put(address, key, size)
    for connection in (watch, writer):
        sockets.enter_context(connection.socket).settimeout(CALL_SECONDS)
    watch.wait_for(CREATED)

    def probe() -> float:
        writer.send(exchange)
        watch.wait_for(base64.b64encode(key))
        seconds = time.perf_counter() - writer.sent_at
        while not writer.receive():
            pass
        return seconds

    return probe


def repeat(probe: Callable[[], float], done: threading.Event) -> list[float]:
    """Measure at least once, and until ``done`` is set."""
    times = [probe()]
    while not done.wait(PAUSE_SECONDS):
        times.append(probe())
    return times


def read_streams(watches: Sequence[Watch], seconds: float) -> float:
    """Read until all watches are created, and then for some seconds. Returns the time of the last creation."""
    pending, created_at = set(watches), time.perf_counter()
    with selectors.DefaultSelector() as streams:
        for watch in watches:
            streams.register(watch.socket, selectors.EVENT_READ, watch)
        while (left := created_at + (CALL_SECONDS if pending else seconds) - time.perf_counter()) > 0:
            for key, _ in streams.select(left):
                if (watch := key.data) not in pending:
                    if not (data := watch.socket.recv(65536)) or data.endswith(b"\r\n0\r\n\r\n"):
                        raise RequestFailed(f"the member ended a watch: {data[-200:]!r}")
                elif watch.has_read(CREATED):
                    pending.remove(watch)
                    created_at = time.perf_counter()
                    watch.socket.settimeout(None)
    if pending:
        raise RequestFailed(f"{len(pending)} watches were not created within {CALL_SECONDS:g} s")
    return created_at


def reconnect(address: str, request: Request) -> Answer:
    """Stall some watchers, let the others connect at once to a key that is being written, and probe meanwhile."""
    small, large, seconds, done = (
        request["command_bytes"],
        request["large_bytes"],
        request["seconds"],
        threading.Event(),
    )
    put_at: list[float] = []

    def puts(exchange: Exchange) -> Iterator[Exchange]:
        while not (put_at and done.is_set()):
            put_at.append(time.perf_counter())
            yield exchange

    with ExitStack() as sockets, ThreadPoolExecutor(4) as threads, ExitStack() as ending:
        ending.callback(done.set)  # After a failure too, the threads end before their sockets are closed.
        probes = {
            "renewal": renewal_probe(address),
            "small": event_probe(address, b"small", small, sockets),
            "large": event_probe(address, b"large", large, sockets),
        }
        stall(address, request["stalled"], large, sockets)
        busy = puts(put(address, b"busy", small))
        writing = threads.submit(run, address, busy, callers=request["callers"], seconds=float("inf"))
        time.sleep(min(seconds, 0.5))
        began, watches = time.perf_counter(), list[Watch]()
        for _ in range(request["watchers"]):
            watches.append(Watch(address, b"busy"))
            sockets.enter_context(watches[-1].socket)
        probing = {name: threads.submit(repeat, probe, done) for name, probe in probes.items()}
        reconnected = read_streams(watches, seconds) - began
        done.set()
        writing.result()
        return {
            "times": {name: times.result() for name, times in probing.items()},
            "reconnected": reconnected,
            "puts_per_second": sum(at > began for at in put_at) / (reconnected + seconds),
        }


def handle(request: Request, members: Mapping[str, str]) -> Answer:
    """Answer one request."""
    if request["do"] == "reconnect":
        return reconnect(members[request["member"]], request)
    return gateway_client.handle(request, members)


if __name__ == "__main__":
    gateway_client.main(handle)
