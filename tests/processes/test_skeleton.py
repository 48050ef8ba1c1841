"""The skeleton of the benchmarks takes no shortcut: it writes and sends every byte."""

import random
import socket
from contextlib import closing
from pathlib import Path

import pytest
import trio

import skeleton
from trio_raft._transport.tcp import TCPStream


async def test_append_two_segments(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each batch is written at the start of a sector."""
    monkeypatch.setattr(skeleton, "SEGMENT_BYTES", 4096)
    with closing(skeleton.Segments(tmp_path)) as segments:
        for records in (b"a", b"b" * 600, b"c" * 4096):
            await segments.append(records)
    assert (tmp_path / "0").read_bytes() == (b"a" + bytes(511) + b"b" * 600).ljust(4096, b"\0")
    assert (tmp_path / "1").read_bytes() == b"c" * 4096


async def test_send_full_socket() -> None:
    """Frames that a full socket does not take arrive later, whole and in order."""
    frames = [random.Random(seed).randbytes(1 << 20) for seed in range(3)]
    ends = socket.socketpair()
    for end in ends:
        end.setblocking(False)
    received = b""
    async with TCPStream(ends[0]) as near, TCPStream(ends[1]) as far, trio.open_nursery() as nursery:
        sender = skeleton.Sender(near)
        nursery.start_soon(sender.run)
        for frame in frames:
            sender.send(frame)
            received += await far.receive_some()
        while len(received) < sum(map(len, frames)):
            received += await far.receive_some()
        nursery.cancel_scope.cancel()
    assert received == b"".join(frames)
