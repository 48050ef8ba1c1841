"""Releases the generators that a failed command or hook left suspended, so that they end at once on every member.

The error's traceback keeps the command's variables alive, on each member for a different time.  A suspended generator
among them would run its ``finally`` or ``__exit__`` during a later command, and might roll that command back.

House rule: this module closes no generator, because the program may still hold it elsewhere.  It only drops references.
The search runs no code of the program and never raises, so it does not look inside other objects.
"""

import gc
from collections.abc import Iterable
from inspect import CO_OPTIMIZED
from types import CellType, FrameType, FunctionType, GeneratorType, TracebackType
from typing import Any

from trio_raft._errors import linked_errors, traceback_of

SEARCHED_FRAMES = 40
"""How many frames of a traceback are always searched for generators, even if they are from an earlier raise."""


def end_generators(error: BaseException) -> None:
    """Release the suspended generators that the traceback of ``error`` keeps alive, so that their cleanup runs now.

    If there are any, the traceback loses its frames' variables, but keeps its lines.
    """
    errors = linked_errors(error)
    frames = _frames_of(errors)
    if not _hold_generator(frames):
        return
    for each in errors:
        _detach_frames(each)
    # An exception that the command has caught and kept may refer to these frames, too.
    for frame in reversed(frames):
        if frame.f_code.co_flags & CO_OPTIMIZED and _hold_generator([frame]):
            frame.clear()
            frame.f_locals  # noqa: B018  # Before Python 3.13, this empties the frame's copy of its variables.


def holds_generator(error: BaseException) -> bool:
    """Return whether ``end_generators`` would find a generator to release."""
    return _hold_generator(_frames_of(linked_errors(error)))


def _frames_of(errors: Iterable[BaseException]) -> list[FrameType]:
    return [place.tb_frame for each in errors for place in _places_of(each)]


def _places_of(error: BaseException) -> list[TracebackType]:
    """Return the entries of an error's traceback, outermost first.

    An exception object that is raised repeatedly collects the frames of all its raises.  So beyond ``SEARCHED_FRAMES``
    entries, the list stops at the first frame that has a caller other than the previous frame.
    """
    places: list[TracebackType] = []
    place = traceback_of(error)
    while place and (len(places) < SEARCHED_FRAMES or place.tb_frame.f_back in (places[-1].tb_frame, None)):
        places.append(place)
        place = place.tb_next
    return places


def _hold_generator(holders: Iterable[FrameType | CellType], *, in_cells: bool = True) -> bool:
    """Return whether a variable of these frames, or of their closures' cells, is a suspended generator.

    The garbage collector lists variables only for functions that have ended, and unlike ``f_locals`` it copies none.
    """
    cells: list[CellType] = []
    for value in gc.get_referents(*holders):
        if type(value) is CellType:
            cells.append(value)
        elif type(value) is GeneratorType and value.gi_suspended:
            return True
    return in_cells and bool(cells) and _hold_generator(cells, in_cells=False)


def _detach_frames(error: BaseException) -> None:
    """Replace the traceback's frames by empty ones.  Even a cleared frame would keep its function's closure."""
    detached = None
    for place in reversed(_places_of(error)):
        place.tb_next = detached  # ``contextlib`` puts an earlier traceback back.
        detached = TracebackType(detached, _empty_frame_like(place.tb_frame), -1, place.tb_lineno or 0)
    BaseException.with_traceback(error, detached)
    if type(error) is AttributeError:
        error.obj = None  # It may be the generator.


def _empty_frame_like(frame: FrameType) -> Any:
    """Return a stand-in for ``frame`` in a traceback: it has the same function name and file, but no variables."""
    names = "co_filename", "co_name", "co_qualname", "co_firstlineno"
    code = _never_started.__code__.replace(**{name: getattr(frame.f_code, name) for name in names})
    return FunctionType(code, frame.f_globals)().gi_frame


def _never_started() -> Iterable[None]:
    yield
