"""A forked child keeps nothing of a node: neither its files nor its sockets (S12).

``os.fork``, and ``multiprocessing`` on Linux before Python 3.14, give the child a copy of every descriptor.  While one
copy is open, the data directory is locked, the port is in use, and the peers' connections look alive, although the node
may have ended long ago.  So the child closes its copies at once.  A program that is started with ``exec``, for example
by ``subprocess``, gets no copies, because the system closes them.

Threads open and close files at any moment.  A fork waits for such a step, so that the child knows each descriptor.

House rule: the child only closes descriptors.  It sends nothing, takes no lock, since another thread may have held it
at the fork, and does not call Trio: both processes share the selector of Trio's event loop.
"""

import os
import socket
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Protocol, TypeVar

OwnerT = TypeVar("OwnerT")

MAX_WAIT_SECONDS = 1.0
"""The most seconds for which a fork waits for other threads to open or close a file, as their disk may hang."""


class Detachable(Protocol):
    """A socket of Python or of Trio."""

    def detach(self) -> int:
        """Give up the descriptor and return it; -1 if the socket is closed."""
        ...


_owners: weakref.WeakKeyDictionary[Any, Callable[[Any], None]] = weakref.WeakKeyDictionary()
_descriptors: set[int] = set()
_steps: set[object] = set()
"""The blocks of ``without_fork`` that run now."""
_gate = threading.Condition()


@contextmanager
def without_fork() -> Iterator[None]:
    """No other thread forks during this short block."""
    step = object()
    try:
        with _gate:
            _steps.add(step)
        yield
    finally:
        with _gate:
            _steps.discard(step)
            _gate.notify_all()


def open_descriptor(open_one: Callable[[], int]) -> int:
    """Open a file that a forked child closes.  Close it only with ``close_descriptor``."""
    with without_fork():
        _descriptors.add(descriptor := open_one())
    return descriptor


def close_descriptor(descriptor: int) -> None:
    """Close a descriptor from ``open_descriptor``.  If this raises OSError, the descriptor is closed anyway."""
    with without_fork():
        _descriptors.discard(descriptor)
        os.close(descriptor)


def close_in_children(owner: OwnerT, close: Callable[[OwnerT], None]) -> None:
    """From now on, a forked child calls ``close(owner)``, unless ``owner`` is gone by then."""
    _owners[owner] = close


def close_socket_in_children(owned: Detachable) -> None:
    """From now on, a forked child closes its copy of this socket."""
    close_in_children(owned, _close_copy)


def _close_copy(owned: Detachable) -> None:
    descriptor = owned.detach()
    if descriptor >= 0:
        # Not ``owned.close``: a socket of Trio would tell the selector, which belongs to the parent too.  The close may
        # report that the peer is gone; the descriptor is closed anyway.
        with suppress(OSError):
            socket.close(descriptor)


def _close_all() -> None:
    for owner, close in list(_owners.items()):
        close(owner)
    _owners.clear()


def _before_fork() -> None:
    _gate.acquire()
    _gate.wait_for(lambda: not _steps, MAX_WAIT_SECONDS)


def _in_child() -> None:
    global _gate  # noqa: PLW0603
    _gate = threading.Condition()
    _steps.clear()
    _close_all()
    # Close the descriptors that had no owner yet, or were open only for a moment.
    for descriptor in list(_descriptors):
        with suppress(OSError):
            close_descriptor(descriptor)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=lambda: _gate.release(), after_in_child=_in_child)  # noqa: PLW0108
