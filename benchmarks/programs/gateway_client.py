"""The driver of ``compare.py gateway``: it calls etcd's JSON gateway, whoever serves it.

It shares the cores with the members, so it does little: one thread sends prepared requests, and searches the answers
without decoding them. It answers ``leader`` and ``usage`` (``comparison/systems.py``), and ``call`` and ``call each``
(``comparison/outside.py``). These two open one connection for each caller, to the request's ``member`` or the first.
``call`` names the number of ``keys`` that ``call each`` has written.
"""

import argparse
import base64
import http.client
import itertools
import json
import os
import selectors
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Any, NamedTuple

import httptools

from node_program import KEY_BYTES, Answer, Request, RequestFailed, distinct_commands, summary, tune_garbage_collector

PAGE_KEYS = 100
CALL_SECONDS = 10.0
POLL_SECONDS = 0.02


class Exchange(NamedTuple):
    """An HTTP request, and a text that its answer must contain so many times."""

    request: bytes
    expected: bytes
    times: int = 1


def post(address: str, path: str, **fields: object) -> bytes:
    """An HTTP request. Bytes among the fields are sent in base64."""
    body = json.dumps(fields, default=lambda field: base64.b64encode(field).decode())
    headers = f"Host: {address}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    return f"POST /v3/{path} HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode()


def prepare(call: str, address: str, *, keys: int, command_bytes: int) -> list[Exchange]:
    """One exchange for each key. All values differ, so that the value of another key is a wrong answer."""
    put, get = partial(post, address, "kv/put"), partial(post, address, "kv/range")
    items = {command[:KEY_BYTES]: command for command in distinct_commands(command_bytes)[:keys]}
    match call:
        case "put":
            return [Exchange(put(key=key, value=value), b'"revision"') for key, value in items.items()]
        case "get":
            return [Exchange(get(key=key), base64.b64encode(value)) for key, value in items.items()]
        case "page" if len(items) > PAGE_KEYS:
            bounds = zip(items, [*items][PAGE_KEYS:], strict=False)
            return [Exchange(get(key=key, range_end=end), b'"value"', PAGE_KEYS) for key, end in bounds]
        case _:
            raise RequestFailed(f"no call {call!r} with values of {command_bytes} bytes")


class Connection:
    """A connection with one request in flight. httptools calls the methods that begin with ``on_``."""

    def __init__(self, address: str, options: Sequence[tuple[int, int, int]] = ()) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.socket()
        for option in ((socket.IPPROTO_TCP, socket.TCP_NODELAY, 1), *options):
            self.socket.setsockopt(*option)
        self.socket.settimeout(CALL_SECONDS)
        self.socket.connect((host, int(port)))
        self.socket.settimeout(None)  # With a timeout, each call would poll first.
        self._parser = httptools.HttpResponseParser(self)

    def send(self, exchange: Exchange) -> None:
        """Begin an exchange."""
        self._exchange, self._body, self._complete = exchange, b"", False
        self.sent_at = time.perf_counter()
        self.socket.sendall(exchange.request)

    def receive(self) -> bool:
        """Read what has arrived, and return whether the answer is complete. Raises RequestFailed if it is wrong."""
        if not (data := self.socket.recv(65536)):
            raise RequestFailed("the member closed a connection")
        self._parser.feed_data(data)
        if self._complete:
            status, (_, expected, times) = self._parser.get_status_code(), self._exchange
            if status != 200 or self._body.count(expected) < times:
                raise RequestFailed(f"a wrong answer, with status {status}: {self._body[:200]!r}")
        return self._complete

    def on_body(self, part: bytes) -> None:
        self._body += part

    def on_message_complete(self) -> None:
        self._complete = True


def run(address: str, exchanges: Iterator[Exchange], *, callers: int, seconds: float) -> Answer:
    """Let each connection begin the next exchange when its last one has ended, while exchanges and time are left."""
    latencies: list[float] = []
    with selectors.DefaultSelector() as busy, ExitStack() as sockets:
        connections = [Connection(address) for _ in range(callers)]
        began = time.perf_counter()
        for connection in connections:
            sockets.enter_context(connection.socket)
            if exchange := next(exchanges, None):
                busy.register(connection.socket, selectors.EVENT_READ, connection)
                connection.send(exchange)
        while busy.get_map():
            if not (ready := busy.select(CALL_SECONDS)):
                raise RequestFailed(f"no answer within {CALL_SECONDS:g} s")
            for key, _ in ready:
                if (connection := key.data).receive():
                    now = time.perf_counter()
                    latencies.append(now - connection.sent_at)
                    if now < began + seconds and (exchange := next(exchanges, None)):
                        connection.send(exchange)
                    else:
                        busy.unregister(connection.socket)
        return summary(latencies, time.perf_counter() - began)


def status_of(address: str) -> dict[str, Any]:
    """A member's status, or its error."""
    with closing(http.client.HTTPConnection(address, timeout=CALL_SECONDS)) as connection:
        connection.request("POST", "/v3/maintenance/status", "{}", {"Content-Type": "application/json"})
        status: dict[str, Any] = json.load(connection.getresponse())
    return status


def find_leader(members: Mapping[str, str]) -> str:
    """Wait until all members name the same leader. The caller has a deadline."""
    while True:
        with suppress(OSError, ValueError, KeyError):
            statuses = {name: status_of(address) for name, address in members.items()}
            for name, own in statuses.items():
                if all(status["leader"] == own["header"]["member_id"] for status in statuses.values()):
                    return name
        time.sleep(POLL_SECONDS)


def handle(request: Request, members: Mapping[str, str]) -> Answer:
    """Answer one request."""
    address = members[request.get("member") or next(iter(members))]
    match request["do"]:
        case "leader":
            return {"leader": find_leader(members)}
        case "usage":
            return {"term": int(status_of(address)["raftTerm"])}
        case "propose":
            return handle({**request, "do": "call", "call": "put", "keys": 1}, members)
        case "call" | "call each":
            keys = request["keys" if request["do"] == "call" else "count"]
            exchanges = itertools.cycle(
                prepare(request["call"], address, keys=keys, command_bytes=request["command_bytes"])
            )
            limited = itertools.islice(exchanges, request.get("count"))
            return run(address, limited, callers=request["callers"], seconds=request.get("seconds", float("inf")))
        case unknown:
            raise RequestFailed(f"unknown request {unknown!r}")


def main(handle: Callable[[Request, Mapping[str, str]], Answer]) -> None:
    """Read the arguments, answer requests until standard input ends, and then kill the servers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("members", nargs="+", metavar="NAME=URL")
    parser.add_argument("--servers", required=True, metavar="PID,...")
    arguments = parser.parse_args()
    members = dict(member.split("=http://") for member in arguments.members)
    tune_garbage_collector()
    try:
        for line in sys.stdin:
            try:
                answer = handle(json.loads(line), members)
            except (RequestFailed, OSError) as problem:
                answer = {"error": str(problem)}
            print(json.dumps(answer), flush=True)
    finally:
        for server in arguments.servers.split(","):
            with suppress(ProcessLookupError):
                os.kill(int(server), signal.SIGKILL)


if __name__ == "__main__":
    main(handle)
