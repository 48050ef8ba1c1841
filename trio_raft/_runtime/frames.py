"""These functions read the frames of threads that keep running, which is not safe otherwise.

Python 3.11 may collect garbage whenever it allocates, also for ``f_back`` and ``f_locals``.  If a finalizer then lets
the other thread return, Python uses a frame that is gone, and crashes.  And ``sys._current_frames`` may deadlock.

House rule: the garbage collector belongs to the program.  No other thread may find it off, or lose a change to it.
"""

import gc
import sys
import threading
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain, compress, repeat, takewhile
from operator import attrgetter, call, is_, methodcaller
from types import CodeType, FrameType
from typing import Any, NamedTuple

_current_frames = sys._current_frames  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]


class Place(NamedTuple):
    """Where a function of a stack is.  Unlike its frame, this keeps none of its variables alive."""

    code: CodeType
    offset: int
    """That of its current instruction."""
    globals: dict[str, Any]


def other_threads() -> set[int]:
    """The ids of all threads but this one."""
    threads: set[int] = set()
    _uncollected(partial(threads.update, chain.from_iterable(map(call, [_current_frames]))))
    return threads - {threading.get_ident()}


def stack_of(thread: int) -> list[Place]:
    """The stack of a thread, innermost function first; empty if the thread has ended."""
    places = _read_stack(thread, partial(map, attrgetter("f_code", "f_lasti", "f_globals")))
    return [Place(*each) for each in places]


def frame_of(thread: int, code: CodeType) -> FrameType | None:
    """The outermost frame of a thread that runs ``code``, if it still has one."""
    found: list[FrameType] = _read_stack(
        thread, lambda frames: compress(frames, map(is_, map(attrgetter("f_code"), frames), repeat(code)))
    )
    return found[-1] if found else None


def _read_stack(thread: int, reader: Callable[[list[FrameType]], Iterable[Any]]) -> list[Any]:
    """Return what an iterator, which ``reader`` makes of functions in C, yields for the frames of a thread.

    A frame that is held when its function returns keeps the variables alive.  A generator's ``finally`` would then run
    late, and in this thread.  So one call of ``any`` takes the frames, reads them and drops them.
    """
    frames: list[FrameType] = []
    found: list[Any] = []
    innermost = map(methodcaller("get", thread), map(call, [_current_frames]))
    callers = map(attrgetter("f_back"), frames)
    take = partial(frames.extend, takewhile(bool, chain(innermost, callers)))
    steps: list[Callable[[], None]] = [take, partial(found.extend, reader(frames)), frames.clear]
    _uncollected(partial(any, map(call, steps)))
    return found


def innermost_frames() -> dict[int, FrameType]:
    """The innermost stack frame of every thread, by thread id."""
    frames: dict[int, FrameType] = _uncollected(_current_frames)
    return frames


def caller_of(frame: FrameType) -> FrameType | None:
    caller: FrameType | None = _uncollected(partial(getattr, frame, "f_back"))
    return caller


def variables_of(frame: FrameType) -> dict[str, Any]:
    variables: dict[str, Any] = _uncollected(partial(getattr, frame, "f_locals"))
    return variables


def _uncollected(read: Callable[[], object]) -> Any:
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
