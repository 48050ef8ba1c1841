"""One task that reads many connections.  That saves a task switch and a system call for each message.

A connection's own task sleeps in ``SharedReader.serve`` meanwhile.  It wakes for whatever is not the usual case.

House rule: what a connection's function raises is raised in that connection's task, never in the reader's.
"""

import select
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol, runtime_checkable

import attrs
import trio

from trio_raft._runtime.ctrl_c import protected_from_ctrl_c
from trio_raft._runtime.forks import close_in_children

READ_PER_TURN = 256
"""The most connections that are read in one pass of the event loop, each for one small frame (A3)."""


@runtime_checkable
class PolledStream(Protocol):
    """A socket stream that ``SharedReader`` can poll, and read without waiting."""

    def descriptor_to_poll(self) -> int | None:
        """The descriptor to poll for new data; None while polling would miss data that the stream has buffered."""
        ...

    def receive_nowait(self) -> bytes | None:
        """Return the bytes that have arrived, like ``receive_some``, or None instead of waiting."""
        ...


@attrs.define(eq=False)
class _Served:
    task: trio.lowlevel.Task
    read: Callable[[], bool]
    error: Exception | None = None


@protected_from_ctrl_c
class SharedReader:
    """Reads many connections in a single task.  It needs Linux's epoll, and works only while ``run`` runs."""

    def __init__(self, after_turn: Callable[[], object]) -> None:
        """``after_turn`` is called after each pass over the readable connections."""
        self._after_turn = after_turn
        self._served: dict[int, _Served] = {}
        self._register: Callable[[int], object] | None = None
        self._unregister: Callable[[int], object] = bool

    @trio.lowlevel.enable_ki_protection
    async def serve(self, descriptor: int, read: Callable[[], bool]) -> None:
        """Call ``read`` whenever the descriptor is readable, until it returns False, or until ``release``.

        Returns at once if this cannot be done.  Raises what ``read`` raises.  Cancelled: ``read`` is not called again.
        """
        if self._register is None:
            return
        try:
            self._register(descriptor)
        except (OSError, ValueError):
            return  # The system's limit of polled descriptors is reached, or the socket is closed.
        served = self._served[descriptor] = _Served(trio.lowlevel.current_task(), read)

        def abort(_: object) -> trio.lowlevel.Abort:
            self._remove(descriptor)
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)
        if served.error is not None:
            raise served.error

    def release(self, descriptor: int) -> None:
        """Stop reading this descriptor, so that its ``serve`` call, if any, returns.  Call this before closing it."""
        if descriptor in self._served:
            trio.lowlevel.reschedule(self._remove(descriptor).task)

    def _remove(self, descriptor: int) -> _Served:
        with suppress(OSError):
            self._unregister(descriptor)
        return self._served.pop(descriptor)

    @trio.lowlevel.enable_ki_protection
    async def run(self) -> None:
        """Poll and read the connections passed to ``serve``, until cancelled.  Returns at once without epoll."""
        if sys.platform != "linux" or not hasattr(select, "epoll"):  # gevent removes it.
            return
        try:
            epoll = select.epoll()
        except OSError:
            return  # No descriptor is left.
        close_in_children(self, lambda _: epoll.close())
        self._register = lambda descriptor: epoll.register(descriptor, select.EPOLLIN)
        self._unregister = epoll.unregister
        try:
            while True:
                await trio.lowlevel.wait_readable(epoll.fileno())
                for descriptor, _ in epoll.poll(0, READ_PER_TURN):
                    self._read(descriptor)
                self._after_turn()
        finally:
            self._register = None
            for descriptor in list(self._served):
                self.release(descriptor)
            trio.lowlevel.notify_closing(epoll.fileno())
            epoll.close()

    def _read(self, descriptor: int) -> None:
        served = self._served.get(descriptor)
        if served is None:
            return  # An earlier read in this pass has released the descriptor.
        try:
            if served.read():
                return
        except Exception as error:
            served.error = error
        self.release(descriptor)
