"""Whether the peer's machine has accepted a dial: that tells a slow or frozen peer from one that is cut off.

``Transport.dial`` cannot return this, because with TLS it may be cancelled between connecting and returning.
"""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar

_callback = ContextVar[Callable[[], object]]("when_accepted", default=lambda: None)


@contextmanager
def when_accepted(callback: Callable[[], object]) -> Generator[None, None, None]:
    """Within the block, call ``callback`` whenever a peer's host accepts a connection that this task dials.

    One dial may call it more than once.
    """
    token = _callback.set(callback)
    try:
        yield
    finally:
        _callback.reset(token)


def note_accepted() -> None:
    _callback.get()()
