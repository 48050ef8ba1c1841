"""Which type a worker's jobs have, and how their values are read.

The function's own annotation counts first, also behind ``functools.wraps``.  Otherwise the shortest ``Reach`` that
finds a type decides, and one warning says how.  The first row that fits applies::

    the search finds                                            the values
    several types, or a wrapper that uses ``value``             stay as pushed
    a function that assigns ``job.value``                       stay as pushed
    one type, HELD or NAMED, and no rival                       have that type
    one type, HELD or NAMED with a rival, or CALLED with none   have it if they fit it and lose no field
    anything else                                               stay as pushed

A *rival* is another type, or another function of the program that uses ``value``, within any reach.

House rule: an inferred TypedDict never drops a key, except inside a class.  An inferred class ignores unknown fields
only if it is found without a rival, where the function would fail on a dict.
"""

from collections.abc import Callable
from types import FunctionType, MethodType
from typing import Any

import attrs

from trio_raft._values.classes import type_of
from trio_raft.store._background.function import UserFunction
from trio_raft.store._background.job_typing.annotation import is_plain, own_type
from trio_raft.store._background.job_typing.search import Reach, search
from trio_raft.store._errors import InvalidArgument
from trio_raft.store._log import logger
from trio_raft.store._typed.kinds import name_of
from trio_raft.store._typed.unknown_fields import has_all_fields, with_all_keys
from trio_raft.store._typed.values import ANY, check_value_type, from_plain

_IF_CERTAIN = "; a class ignores the fields that it lacks"
_IF_UNCERTAIN = ", except for values that do not fit it or would lose a field"


@attrs.frozen
class Inferred:
    """A ``value_type`` that was inferred, because the worker's function declares none."""

    kind: Any
    is_certain: bool


def choose_value_type(function: Callable[[Any], object] | UserFunction, value_type: Any = ANY) -> Any:
    """Return the type as which a worker reads job values: ``value_type``, the annotated type, or an ``Inferred``.

    Returns ``object`` if there is none.  Passing the result as ``value_type`` again repeats no warning.  Raises
    TypeError.
    """
    if isinstance(value_type, Inferred):
        return value_type
    if value_type is not ANY:
        check_value_type(value_type)
        return value_type
    outer = function.function if isinstance(function, UserFunction) else function
    if (kind := own_type(outer)) is not ANY:
        return kind
    return _infer(outer) or object


def read_job_value(plain: Any, value_type: Any, what: str) -> Any:
    """Convert a job's stored value to ``value_type``, which is a result of ``choose_value_type``."""
    if not isinstance(value_type, Inferred):
        return plain if value_type is object else from_plain(plain, value_type, what)
    try:
        value = with_all_keys(plain, from_plain(plain, value_type.kind, what))
    except InvalidArgument:
        if value_type.is_certain:
            raise
        return plain
    return value if value_type.is_certain or has_all_fields(plain, value) else plain


def _infer(function: Any) -> Inferred | None:
    widest = search(function, Reach.STORED)
    shorter = (search(function, reach) for reach in Reach if reach < Reach.STORED)
    found = next((each for each in shorter if each.kinds), widest)
    has_rival = widest.has_reader or len(widest.kinds) > 1
    is_near = found.reach <= Reach.NAMED
    is_usable = is_near or (found.reach is Reach.CALLED and not has_rival)
    needs_plain = found.has_reading_wrapper or widest.has_converter
    if len(found.kinds) == 1 and is_usable and not needs_plain:
        inferred = Inferred(found.kinds[0], is_certain=is_near and not has_rival)
        name = name_of(inferred.kind)
        limit = _IF_CERTAIN if inferred.is_certain else _IF_UNCERTAIN
        _warn(function, f"declares no type, so {name} is inferred{limit}", name)
        return inferred
    if not all(map(is_plain, found.kinds)):
        names = " | ".join(map(name_of, found.kinds))
        _warn(function, f"gets values as they were pushed, although it may call a function of Job[{names}]", names)
    elif widest.problems:
        _warn(function, f"gets values as they were pushed: {widest.problems[0]}", "...")
    return None


def _warn(function: Any, finding: str, type_name: str) -> None:
    name = function.__qualname__ if type_of(function) in (FunctionType, MethodType) else type_of(function).__name__
    text = (
        "the worker's function %s %s. Pass value_type (object keeps values as they were pushed), "
        "annotate its job as Job[%s], or use functools.wraps in its decorator"
    )
    logger.warning(text, name, finding, type_name)
