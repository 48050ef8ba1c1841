"""Imports what the user names as ``module:name``."""

import importlib
import os
import sys
import traceback
from collections.abc import Callable
from typing import Any

from trio_raft._cli.parser import closest


def load_reference(reference: str, mistake: Callable[[str], Exception]) -> Any:
    """Import and return the object named ``module:name``, looking in the working directory first.

    On failure, raises ``mistake(message)``, where the message gives the cause.
    """
    if sys.path[:1] != [os.getcwd()]:
        sys.path.insert(0, os.getcwd())
    module, _, path = reference.partition(":")
    try:
        found: Any = importlib.import_module(module)
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # Also sys.exit, whose status 0 would tell a supervisor that all is well.
        raise mistake(f"cannot import {module}: {_why_not_imported(error, module)}") from None
    owner = f"the module {module} ({getattr(found, '__file__', None) or 'no file'})"
    for name in path.split("."):
        try:
            found, owner = getattr(found, name), name
        except AttributeError:
            known = {each.lower(): each for each in dir(found) if each}
            near = known.get(closest(name, list(known)) or "")
            raise mistake(f"{owner} has no {name!r}" + (f"; did you mean {near}?" if near else "")) from None
    return found


def _why_not_imported(error: BaseException, module: str) -> str:
    if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}.") and not _places(error):
        return f"no module {error.name} is in {os.getcwd()} or on Python's path"
    return cause_of(error)


def cause_of(error: BaseException) -> str:
    """Describe an exception from the user's code, with the file and line where it was raised."""
    places = _places(error)
    text = "".join(traceback.format_exception_only(error)).strip()
    if isinstance(error, SyntaxError) and error.filename:
        places.append(f"{error.filename}, line {error.lineno}")
        text = f"{type(error).__name__}: {error.msg}"
    if not places:
        return text
    # Name the outermost frame too, because the innermost may be deep inside a library.
    return f"{', from '.join(dict.fromkeys([places[-1], places[0]]))}: {text}"


def _places(error: BaseException) -> list[str]:
    frames = traceback.extract_tb(error.__traceback__)
    ours = (os.path.dirname(__file__) + os.sep, importlib.__file__, "<frozen ")
    return [f"{each.filename}, line {each.lineno}" for each in frames if not each.filename.startswith(ours)]
