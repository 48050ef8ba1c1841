"""One caller in plain Python, for ``compare.py fleet``: the store through ``trio_raft.sync``, or etcd through grpcio.

It answers the request ``call`` of ``comparison/outside.py``, for ``put`` and ``get`` of one key.
"""

import argparse
import importlib
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio_raft.sync
from node_program import KEY_BYTES, Answer, serve_plain_requests, summary, tune_garbage_collector

Calls = dict[str, Callable[[], object]]


@contextmanager
def store_calls(address: str, key: str, value: bytes) -> Iterator[Calls]:
    """Connect to the store."""
    with trio_raft.sync.connect_store([address]) as store:
        yield {"put": lambda: store.put(key, value), "get": lambda: store.get(key)}


@contextmanager
def etcd_calls(address: str, key: str, value: bytes) -> Iterator[Calls]:
    """Connect to etcd. The requests are encoded once and the answers are not decoded, which favours etcd."""
    only_key = _field(1, key.encode())
    key_and_value = only_key + _field(2, value)
    with importlib.import_module("grpc").insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        put, get = (channel.unary_unary(f"/etcdserverpb.KV/{method}") for method in ("Put", "Range"))
        yield {"put": lambda: put(key_and_value), "get": lambda: get(only_key)}


def _field(number: int, data: bytes) -> bytes:
    """A field of bytes in Protocol Buffers: the tag, the length as a varint, and the data."""
    head, rest = [number << 3 | 2], len(data)
    while rest >= 0x80:
        head.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*head, rest]) + data


def repeat(call: Callable[[], object], seconds: float) -> Answer:
    """Make one call after the other."""
    latencies: list[float] = []
    began = sent_at = time.perf_counter()
    while sent_at < began + seconds or not latencies:
        call()
        done_at = time.perf_counter()
        latencies.append(done_at - sent_at)
        sent_at = done_at
    return summary(latencies, sent_at - began)


def main() -> None:
    """Read the arguments, and answer requests until standard input ends."""
    systems = {"store": store_calls, "etcd": etcd_calls}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("system", choices=systems)
    parser.add_argument("address", metavar="HOST:PORT", help="a member")
    parser.add_argument("--command-bytes", type=int, default=100, metavar="B", help="of key and value (default: 100)")
    parser.add_argument("--number", type=int, default=0, metavar="N", help="chooses the key (default: 0)")
    arguments = parser.parse_args()
    key = f"plain{arguments.number}".ljust(KEY_BYTES, "-")
    value = bytes(arguments.command_bytes - KEY_BYTES)
    with systems[arguments.system](arguments.address, key, value) as calls:
        calls["put"]()
        tune_garbage_collector()
        serve_plain_requests(lambda request: repeat(calls[request["call"]], request["seconds"]))


if __name__ == "__main__":
    main()
