"""A failed command's generators end with that command, on every member.

The error's traceback keeps the command's variables alive, on each member for a different time.  A suspended generator
among them would run its ``finally`` or ``__exit__`` during a later command, and might roll that command back.

House rule: this module closes no generator, because the program may still hold it elsewhere.  It only drops references.
The search runs no code of the program and never raises, so it does not look inside other objects.
"""

import gc
from collections.abc import Iterable
from contextlib import suppress
from inspect import CO_OPTIMIZED
from types import CellType, FrameType, GeneratorType

from trio_raft._errors import Rejected, forget_tracebacks, linked_errors, traceback_of
from trio_raft._server.applying.method_traceback import CERTAIN_FRAMES, cause_of


def end_generators(error: Exception) -> None:
    """Drop a rejection's frames if they hold a suspended generator.  MethodFailed keeps its traceback as a note."""
    if not issubclass(type(error), Rejected):
        return
    frames = _frames_of(error)
    if not _hold_generator(frames):
        return
    with suppress(Exception):  # A module's loader may fail, which must stop no node.
        if text := cause_of(error):
            error.add_note(str(text))
    forget_tracebacks(error)
    # An exception that the command has caught and kept may refer to these frames, too.
    for frame in reversed(frames):
        if frame.f_code.co_flags & CO_OPTIMIZED and _hold_generator([frame]):
            frame.clear()
            frame.f_locals  # noqa: B018  # Before Python 3.13, this empties the frame's copy of its variables.


def _frames_of(error: BaseException) -> dict[FrameType, None]:
    """Return the frames in the tracebacks of an error and of those that led to it, each once, outermost first."""
    frames: dict[FrameType, None] = {}
    for each in linked_errors(error):
        place = traceback_of(each)
        caller = None
        depth = 0
        # An exception that a module keeps has the frames of all its raises, so a long traceback ends at a gap.
        while place is not None and (depth < CERTAIN_FRAMES or place.tb_frame.f_back is caller):
            caller = place.tb_frame
            frames[caller] = None
            place = place.tb_next
            depth += 1
    return frames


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
    return in_cells and _hold_generator(cells, in_cells=False)
