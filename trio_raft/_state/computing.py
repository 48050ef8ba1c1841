"""Runs a record's constructor to compute the fields that older code did not store, as a replay of the log would.

Such a constructor may set any field that has a default.  So digests let older code lack that field, whatever it holds.

A new field that a constructor computes differs between members if its source changes between their restarts.  If the
new field counts for the record's ``hash()``, a stored frozenset may not find the record until the next restart.

House rule: a result counts only if the constructor has left its arguments as they were.  One that doubles a price has
doubled the stored one before, and would compute from the wrong value.
"""

import copy
import logging
from collections import deque
from collections.abc import Collection
from typing import Any

from trio_raft._state.graph import Kind
from trio_raft._state.layouts import Layout
from trio_raft._values import classes

_PRIVATE = "__pydantic_private__"

SAFE_WAYS = "Make the field a property; or give it a constant default, and set it only from switch_version on"


class NotComputable(Exception):
    """Says that a constructor cannot compute a new field from the stored ones.

    The arguments are the name of the field, and what the constructor does.
    """


def new_fields(kind: Kind, layout: Layout) -> list[str]:
    """Return the fields that the class lacked when the snapshot was written, and that its constructor may compute."""
    stored = {*kind.fields, *kind.names, *kind.rebuilt}
    return [name for name in layout.computed_fields if name not in stored]


def computed(record: Any, layout: Layout, names: list[str], given: dict[str, Any], titles: set[str]) -> dict[str, Any]:
    """Run the constructor of ``record``, and return the values of the new fields ``names``.  Raises NotComputable.

    The record must have its stored attributes and the new fields' defaults.  The caller must undo the constructor's
    other changes.  ``given`` has the values of fields behind descriptors.  ``titles`` receives ``Class.field`` for each
    field that does not keep its default.
    """
    before = _values_of(record, layout) | given
    names = [name for name in names if name in layout.fields or name not in before]
    if not names:
        return {}
    taken = [name for name, field in layout.fields.items() if field.parameter and name in before and name not in names]
    arguments = {name: _shallow_copy(before[name]) for name in taken}
    defaults = _private_defaults(layout, names) | {name: before[name] for name in names if name in before}
    try:
        layout.cls.__init__(record, **{_keyword(layout, name): before[name] for name in taken})
    except Exception as error:
        if lacking := [name for name in names if name not in defaults and name in layout.fields]:
            raise NotComputable(lacking[0], f"raises {type(error).__name__} for the stored fields") from error
        return defaults
    after = _values_of(record, layout)
    made = {name: after[name] for name in names if name in after}
    changed = [name for name in taken if not classes.are_alike(arguments[name], after.get(name))]
    derived = [name for name in made if name not in defaults or not classes.are_alike(made[name], defaults[name])]
    if changed and derived:
        raise NotComputable(derived[0], f"would change the stored field {changed[0]!r} once more")
    titles.update(f"{layout.cls.__name__}.{name}" for name in derived)
    return made


def warn_of(titles: Collection[str]) -> None:
    """Log a warning that a restore has computed the fields named in ``titles``, which older code did not store."""
    logging.getLogger("trio_raft").warning(
        "a restore has computed %s, which older code did not store. If a command changes what such a field is "
        "computed from, members may compute different values and be fenced. %s",
        ", ".join(sorted(titles)),
        SAFE_WAYS,
    )


def put(record: Any, layout: Layout, values: dict[str, Any]) -> None:
    """Set fields or private attributes of ``record`` to ``values``, which ``computed`` has returned."""
    for name, value in values.items():
        if name not in layout.fields:
            object.__getattribute__(record, _PRIVATE)[name] = value
        elif setter := layout.setter(name):
            setter(record, value)


def _values_of(record: Any, layout: Layout) -> dict[str, Any]:
    """Return the attributes of ``record`` by name, including a pydantic model's private attributes."""
    values = layout.attributes(record)
    return values | (values.get(_PRIVATE) or {})


def _private_defaults(layout: Layout, names: Collection[str]) -> dict[str, Any]:
    privates = {name: layout.cls.__private_attributes__[name] for name in names if name not in layout.fields}
    defaults = {
        name: each.default_factory() if each.default_factory else each.default for name, each in privates.items()
    }
    return {name: copy.deepcopy(each) for name, each in defaults.items() if not _is_undefined(each)}


def _is_undefined(default: object) -> bool:
    return type(default).__name__ == "PydanticUndefinedType"


def _keyword(layout: Layout, name: str) -> str:
    alias = layout.cls.model_fields[name].validation_alias if classes.is_model(layout.cls) else None
    return alias if isinstance(alias, str) else layout.fields[name].parameter or name


def _shallow_copy(value: Any) -> Any:
    """Copy ``value`` if it is a standard mutable collection, because a constructor may change an argument in place."""
    return copy.copy(value) if classes.type_of(value) in (list, dict, set, deque, bytearray) else value
