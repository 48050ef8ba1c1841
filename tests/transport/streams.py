"""What the tests of the TCP and the TLS stream do with both."""

import fcntl
import sys
import termios

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trio_raft._transport.tcp import TCPStream

RECORD_OVERHEAD = 22
"""Bytes, in TLS 1.3."""


async def ended(*streams: TCPStream) -> None:
    """Close both ends without waiting."""
    for stream in streams:
        await trio.aclose_forcefully(stream)


async def receive_all(stream: TCPStream, size: int) -> bytes:
    """The next ``size`` bytes, which may arrive in many parts."""
    received = bytearray()
    while len(received) < size:
        received += await stream.receive_some()
    return bytes(received)


async def until_arrived(stream: TCPStream, size: int) -> None:
    """Wait until the socket holds so many unread bytes."""
    with trio.fail_after(30):
        while _unread_bytes(stream) < size:  # noqa: ASYNC110
            await trio.sleep(0.001)


def _unread_bytes(stream: TCPStream) -> int:
    return int.from_bytes(fcntl.ioctl(stream.socket, termios.FIONREAD, bytes(4)), sys.byteorder)


async def close_while_receiving(stream: TCPStream) -> None:
    """Close a stream on which a task waits.  Every call raises ClosedResourceError, that of the waiting task too."""

    async def wait() -> None:
        with pytest.raises(trio.ClosedResourceError):
            await stream.receive_some()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await wait_all_tasks_blocked()
        await stream.aclose()
        await stream.aclose()
    for call in (stream.receive_some, stream.wait_send_all_might_not_block):
        with pytest.raises(trio.ClosedResourceError):
            await call()
    with pytest.raises(trio.ClosedResourceError):
        await stream.send_all(b"x")
    with pytest.raises(trio.ClosedResourceError):
        stream.send_nowait(b"x")
