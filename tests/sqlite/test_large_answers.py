"""An answer that cannot be sent costs little memory, and one that can has the bytes that it has without a limit."""

import gc
import reprlib
import sqlite3
import tracemalloc
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from typing import Any

import pytest

import trio_raft
from trio_raft._calls import answer_limit
from trio_raft._calls.answer_limit import AnswerTooLarge
from trio_raft._calls.method_results import ResultCodec
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._sqlite.result_codec import DatabaseResultCodec
from trio_raft.testing import ClusterSettings, running_cluster

LIMIT = 20_000


@dataclass
class Letter:
    day: date
    body: bytes


@dataclass
class Folder:
    children: list["Folder"]


def rows(count):
    with closing(sqlite3.connect(":memory:")) as db:
        db.row_factory = sqlite3.Row
        return db.execute("select 0.5 as n").fetchall() * count


LETTER = Letter(date(2030, 1, 1), b"x")
OF_ALL = {
    "bytes": (bytes | None, lambda n: b"x" * 10 * n),
    "bytearray": (bytearray, lambda n: bytearray(10 * n)),
    "text": (list[str], lambda n: ["é" * 5 * n]),
    "floats": (list[float], lambda n: [0.5] * n),
    "tuples": (list[tuple[int, float]], lambda n: [(1, 0.5)] * n),
    "blobs": (list[tuple[int, bytes]], lambda n: [(1, b"x" * n)] * 20),
    "dicts": (list[dict[str, bytes]], lambda n: [{"a": b"x" * n}] * 20),
    "mapping": (dict[int, tuple[float]], lambda n: dict.fromkeys(range(n), (0.5,))),
    "records": (list[Letter], lambda n: [LETTER] * n),
    "record": (Letter, lambda n: Letter(LETTER.day, b"x" * 10 * n)),
    "tree": (Folder, lambda n: Folder([Folder([])] * n)),
    "json": (Any, lambda n: {"a": [{"b": 0.5}] * n}),
}
OF_DATABASES = {
    "str": (str, lambda n: "é" * 5 * n),
    "rows": (list[sqlite3.Row], rows),
    "rows as dicts": (list[dict[str, float]], rows),
    "rows as any": (Any, rows),
    "blob as any": (Any, lambda n: [(b"x" * 10 * n,)]),
}
ENCODERS = {
    "machine": lambda kind: OutcomeCodec(kind).encode,
    "class": lambda kind: ResultCodec(kind, "it").prepare,
    "database": lambda kind: DatabaseResultCodec(kind, "it").prepare,
}
CASES = [
    *((machine, shape) for machine in ENCODERS for shape in OF_ALL if shape != "bytes" or machine == "machine"),
    *(("database", shape) for shape in OF_DATABASES),
]


@pytest.mark.parametrize(("machine", "shape"), CASES)
def test_encoding_stops_at_the_limit(machine, shape, monkeypatch):
    monkeypatch.setattr(answer_limit, "SLACK_BYTES", 0)
    monkeypatch.setattr(answer_limit, "UNMEASURED_STEPS", 500)
    kind, make = (OF_ALL | OF_DATABASES)[shape]
    encode = ENCODERS[machine](kind)
    for count in (1, 1000):
        whole = encode(make(count))
        assert whole == encode(make(count), LIMIT if whole is None else len(whole))
    huge = make(100_000)
    tracemalloc.start()
    try:
        with pytest.raises(AnswerTooLarge):
            encode(huge, LIMIT)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 30 * LIMIT  # One buffer of msgpack takes half of that.


@pytest.mark.parametrize("middle", [b"", b"'", b"'\""])
def test_error_shows_a_long_blob_as_reprlib_does(middle):
    """Sessions store such texts, so they must not change."""
    blob = b"a" * 50 + middle + b"\0" * 50
    assert f"{reprlib.repr(blob)} (bytes)" in ResultCodec(str, "it").prepare(blob)


class Blobs(trio_raft.ReplicatedSQLite):
    @trio_raft.query
    def blobs(self, count: int) -> list[bytes]:
        return [bytes(10_000) for _ in range(count)]


async def test_only_a_client_is_refused_and_the_rows_are_freed_at_once(autojump_clock):
    async with running_cluster(Blobs, ClusterSettings(max_clients=1)) as cluster, cluster.open_client("app") as client:
        assert len(await client.query(Blobs.blobs(1))) == 1
        gc.disable()
        tracemalloc.start()
        try:
            with pytest.raises(TypeError, match=r"more than limits\.max_frame_body"):
                await client.query(Blobs.blobs(2000))
            kept, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
            gc.enable()
        assert kept < 2 << 20
        assert peak < 25 << 20
        node = cluster.nodes["n1"]
        assert len(await node.query(Blobs.blobs(100))) == 100
