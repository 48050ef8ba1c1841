"""Finds the source lines of the user's program in a traceback or a stack, for the report of a failed check."""

import linecache
import os
import sys
import traceback
from collections.abc import Iterable
from types import FrameType

from trio_raft._errors import leaves, one_line
from trio_raft.testing._world.surroundings import OWN_LIBRARIES

MAX_CAUSES = 5
"""The most exceptions of a chain that are searched for a source line of the user's program."""


def place_of(error: BaseException | None) -> str:
    """The source lines of the user's program that raised ``error``; empty if none is found.

    Chained exceptions are searched too, because a database wraps the exception of its method in another one.
    """
    for _ in range(MAX_CAUSES):
        if error is None:
            break
        if place := place_in(traceback.walk_tb(error.__traceback__)):
            return place
        error = error.__cause__ or error.__context__ or leaves(error)[0]
    return ""


def place_in(frames: Iterable[tuple[FrameType, int]]) -> str:
    """Format the user's outermost and innermost source lines in ``frames``; the latter may be in a library."""
    own = [each for each in frames if is_of_program(each[0])]
    return "\n".join(dict.fromkeys(_line(frame, number) for frame, number in own[:1] + own[-1:]))


def _line(frame: FrameType, number: int) -> str:
    code = frame.f_code
    source = one_line(linecache.getline(code.co_filename, number).strip(), longest=100)
    return f"  {os.path.basename(code.co_filename)}:{number}, in {code.co_name}: {source}".removesuffix(": ")


def is_of_program(frame: FrameType) -> bool:
    package = package_of(frame)
    return package not in sys.stdlib_module_names and package not in OWN_LIBRARIES


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
