"""These functions read the frames of threads that keep running, which is not safe otherwise.

Python 3.11 may collect garbage whenever it allocates, also for ``f_back`` and ``f_locals``.  If a finalizer then lets
the other thread return, Python uses a frame that is gone, and crashes.  And ``sys._current_frames`` may deadlock.

House rule: the garbage collector belongs to the program.  No other thread may find it off, or lose a change to it.
"""

import gc
import sys
from collections.abc import Callable
from functools import partial
from itertools import chain
from operator import call
from types import FrameType
from typing import Any


def innermost_frames() -> dict[int, FrameType]:
    """The innermost stack frame of every thread, by thread id."""
    frames: dict[int, FrameType] = uncollected(sys._current_frames)  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
    return frames


def caller_of(frame: FrameType) -> FrameType | None:
    caller: FrameType | None = uncollected(partial(getattr, frame, "f_back"))
    return caller


def variables_of(frame: FrameType) -> dict[str, Any]:
    variables: dict[str, Any] = uncollected(partial(getattr, frame, "f_locals"))
    return variables


def uncollected(read: Callable[[], object]) -> Any:
    """Call a function that is written in C, with the collector off."""
    if sys.version_info >= (3, 12):
        return read()
    # Python switches threads only between bytecodes.  So one call of ``list`` makes the check and all the steps.
    steps_if_enabled = {True: iter([gc.disable, read, gc.enable]), False: iter([bool, read])}
    steps = chain.from_iterable(map(steps_if_enabled.__getitem__, map(call, [gc.isenabled])))
    results: Any = map(call, steps)
    try:
        return list(results)[1]
    finally:
        list(results)  # The last step, if ``read`` has raised.
