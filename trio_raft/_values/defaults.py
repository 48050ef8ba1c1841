"""Is the default of a field the same on every server, and at every replay?

Calling its factory cannot tell: ``date.today`` gives the same answer twice.  So this looks at what the factory can
reach.  House rule: what is not known to be constant is not constant.
"""

import collections
import datetime
import decimal
import dis
import enum
import functools
import types
import uuid
from contextlib import suppress
from typing import Any, get_origin

from trio_raft._values.classes import declared_fields, is_record, only_stores, type_of

_PURE: tuple[Any, ...] = (
    *(bool, int, float, str, bytes, list, tuple, dict, set, frozenset, abs, len, max, min, round, sorted, sum),
    *(collections.deque, collections.defaultdict, collections.Counter, collections.OrderedDict),
    *(decimal.Decimal, uuid.UUID, datetime.date, datetime.time, datetime.timedelta),
)
"""The callables whose results depend only on their arguments.  That does not hold for all their methods."""

_DEPTH = 8
"""How many levels of nested calls are followed to decide whether a default factory is pure."""


@functools.lru_cache(1024)
def varying_defaults(kind: type, depth: int = 0) -> frozenset[str]:
    """The names of the fields of a record whose defaults are not known to be constant."""
    fields = declared_fields(kind)
    attributes = frozenset([*(field.name for field in fields), *(name for name in dir(str) if name[0] != "_")])
    return frozenset(
        field.name for field in fields if not all(_is_pure(each, attributes, depth) for each in field.default_calls)
    )


@functools.lru_cache(1024)
def constant_defaults(kind: type) -> dict[str, Any]:
    """Return a record class's defaults that are known to be constant, by field name.  Callers must not change them."""
    defaults: dict[str, Any] = {}
    for field in declared_fields(kind):
        if field.default and field.name not in varying_defaults(kind):
            with suppress(Exception):  # The default may depend on other fields.
                defaults[field.name] = field.default({})
    return defaults


def _is_pure(function: Any, attributes: frozenset[str], depth: int) -> bool:
    """Does the result of ``function`` depend only on its arguments?  It is allowed to read the named ``attributes``."""
    function = get_origin(function) or function
    kind = type_of(function)
    if kind is types.MethodDescriptorType:
        function = function.__objclass__
    if kind is enum.EnumType or any(function is each for each in _PURE):
        return True
    if depth == _DEPTH:
        return False
    if is_record(function):
        return only_stores(function) and not varying_defaults(function, depth + 1)
    if kind is not types.FunctionType or function.__defaults__ or function.__kwdefaults__:
        return False
    cells: Any = function.__closure__ or ()
    reached, read = [cell.cell_contents for cell in cells], set[str]()
    for step in dis.get_instructions(function):
        if step.opname == "LOAD_GLOBAL":
            reached.append(function.__globals__.get(step.argval, function.__builtins__.get(step.argval)))
        elif step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            read.add(step.argval)
        elif step.opcode in dis.hasname or step.opname == "MAKE_FUNCTION":
            return False
    members = [name for each in reached if type_of(each) is enum.EnumType for name in each.__members__]
    # An allowed field name may also name a method, such as ``date.today``.
    methods = [name for each in reached if each is not str for name in read if callable(getattr(each, name, None))]
    is_known = not methods and read <= attributes.union(members)
    return is_known and all(_is_pure(each, attributes, depth + 1) for each in reached)
