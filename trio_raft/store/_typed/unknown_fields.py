"""The fields of a stored value that its type does not know.  ``value`` is what was read from ``plain``."""

from typing import Any

from trio_raft._values.classes import type_of
from trio_raft.store._typed.converter import fields_in
from trio_raft.store._typed.kinds import fields_of, is_record


def with_all_keys(plain: Any, value: Any) -> Any:
    """Return ``value``, which was read from ``plain``, with the keys put back that its TypedDicts left out.

    It does not look inside instances of other classes, which may have moved data around.
    """
    cls = type_of(value)
    if cls in (list, tuple) and type_of(plain) is list:
        items = map(with_all_keys, plain, value)
        return list(items) if cls is list else tuple(items)
    if cls is not dict or type_of(plain) is not dict:
        return value
    if value.keys() <= plain.keys():
        return {key: with_all_keys(item, value.get(key, item)) for key, item in plain.items()}
    return dict(zip(value, map(with_all_keys, plain.values(), value.values()), strict=True))  # Its keys are converted.


def has_all_fields(plain: Any, value: Any) -> bool:
    """Whether ``value``, which was read from the stored data ``plain``, has kept every key of it, at any depth."""
    cls = type_of(value)
    if value is plain or type_of(plain) not in (list, dict):
        return True
    if getattr(cls, "__pydantic_root_model__", False):
        return has_all_fields(plain, value.root)
    if type_of(plain) is list:
        if cls in (set, frozenset):  # The order is gone, so any item stands for all.
            return all(has_all_fields(item, next(iter(value), None)) for item in plain)
        return not issubclass(cls, list | tuple) or all(map(has_all_fields, plain, value))
    if is_record(cls):
        by_name = fields_in(value)
        value = by_name | {field.key: by_name.get(field.name) for field in fields_of(cls)}
    elif not issubclass(cls, dict):
        return False
    elif not value.keys() <= plain.keys():  # Its keys are converted.
        return len(value) == len(plain) and all(map(has_all_fields, plain.values(), value.values()))
    return all(key in value and has_all_fields(item, value[key]) for key, item in plain.items())
