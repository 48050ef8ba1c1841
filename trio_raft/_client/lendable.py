"""A stream whose receiving task can be kept away from the socket, so that another thread may read it (``loan.py``).

This sits below ``Channel``, because a cancellation closes a channel, while a stream's cancelled receive loses nothing.
"""

import socket
import weakref
from collections.abc import Callable
from contextlib import suppress

import trio

from trio_raft._transport.tcp import TCPStream


class LendableStream(trio.abc.Stream):
    """A stream for Trio's thread, whose receiving can be paused while another thread borrows ``inner``."""

    def __init__(self, inner: TCPStream) -> None:
        self.inner = inner
        self.before_close: Callable[[], object] = bool
        """Called before the stream closes, to take the socket back from a thread that has borrowed it."""
        self._is_paused = False
        self._is_given_up = False
        self._receiving: trio.CancelScope | None = None
        self._resumed_lot = trio.lowlevel.ParkingLot()
        self._unread = b""

    async def pause(self) -> bool:
        """Stop receiving, until ``resume``.  False if that is not possible now.  A cancel does not end this."""
        if self._receiving is None or self._is_paused:
            return False
        self._is_paused = True
        self._receiving.cancel()
        while self._is_receiving():
            await trio.lowlevel.cancel_shielded_checkpoint()
        # The task may have got data instead of the cancel.
        self._is_paused = bool(self._resumed_lot)
        return self._is_paused

    def resume(self, unread: bytes = b"") -> None:
        """Receive again, beginning with what the borrower has read but not used."""
        self._is_paused = False
        self._unread = unread
        self.before_close = bool
        self._resumed_lot.unpark_all()

    def give_up(self, borrower: object) -> None:
        """End the connection, which the borrower may still be using.

        The socket is closed only when the borrower is gone.  Otherwise it might write to a reused descriptor.
        """
        self._is_given_up = True
        with suppress(OSError):
            socket.socket.shutdown(self.inner.socket, socket.SHUT_RDWR)  # ``SSLSocket.shutdown`` would switch TLS off.
        weakref.finalize(borrower, self.inner.socket.close)
        self.resume()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        while True:
            while self._is_paused:
                await self._resumed_lot.park()
            self._check_usable()
            if unread := self._unread[:max_bytes]:
                self._unread = self._unread[len(unread) :]
                return unread
            self._receiving = trio.CancelScope()
            try:
                with self._receiving:
                    return await self.inner.receive_some(max_bytes)
            finally:
                self._receiving = None

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        self._check_usable()
        await self.inner.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self.inner.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        self.before_close()
        if self._is_given_up:
            await trio.lowlevel.checkpoint()
        else:
            await self.inner.aclose()

    def _is_receiving(self) -> bool:
        return self._receiving is not None

    def _check_usable(self) -> None:
        if self._is_given_up:
            raise trio.BrokenResourceError("a thread was interrupted while it used the connection")
