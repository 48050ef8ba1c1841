"""Subclasses of the plain types, such as a rendered template, a ``StrEnum`` or a ``Counter``.

House rule: a subclass is stored as its base only if that loses no data.  Its behaviour is not data.
"""

import functools
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from typing import Any

from trio_raft._values.classes import type_of
from trio_raft.store._typed.kinds import CACHED
from trio_raft.store._typed.misfit import Misfit

_LAZY_TEXTS = {"Promise", "LazyString", "_LazyString", "LazyProxy"}
"""The classes of lazy translations in Django, Flask-Babel, speaklater and Babel."""


def _copy_list(value: Any) -> list[Any]:
    items: list[Any] = type_of([]).copy(value)
    if items != [*value]:
        raise _hides_items(value, "list")
    return items


def _copy_dict(value: Any) -> dict[Any, Any]:
    """Copy an instance of a dict subclass into a dict, in the subclass's order, which ``move_to_end`` may change."""
    held, shown = dict(type_of({}).items(value)), {key: value[key] for key in [*value]}
    if held != shown or held != dict(value.items()):
        raise _hides_items(value, "dict")
    return {key: held[key] for key in shown}


def _hides_items(value: Any, base: str) -> Misfit:
    return Misfit(f"its {type_of(value).__name__} holds other items than it shows; convert it to a {base} yourself")


_COPIES: dict[Any, Callable[[Any], Any]] = {
    # Not ``str(value)``, which a subclass may override: Django's returns itself.
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    bytes: bytes.__bytes__,
    list: _copy_list,
    dict: _copy_dict,
}


@functools.lru_cache(CACHED)
def base_of(cls: Any) -> Any:
    """Return the storable built-in type, such as str or dict, of which ``cls`` is a subclass.

    None if there is none, or if ``cls`` is itself such a type.
    """
    return None if cls is bool else next((base for base in cls.__mro__[1:] if base in _COPIES), None)


def as_base(value: Any) -> Any:
    """Shallow-copy an instance of a subclass into its built-in base type, such as str or dict.

    Any other value is returned as it is.  Raises Misfit if the copy would lose data.
    """
    if (base := base_of(cls := type_of(value))) is None:
        return value
    plain = _COPIES[base](value)
    if isinstance(value, Enum):  # A label belongs to the class, and a reader that names the class gets it back.
        if value.value != plain:
            raise Misfit(f"its {cls.__name__} has a value that differs from its {base.__name__}; pass one of them")
    elif (names := _attributes(value)) and not _reduces_to(base, value):
        advice = f"convert it to a plain {base.__name__}, or use a dataclass"
        raise Misfit(f"its {cls.__name__} would lose its attribute {min(map(str, names))!r:.40}; {advice}")
    return plain


def _attributes(value: Any) -> set[Any]:
    if getattr(value, "__dict__", None) is value:  # Its attributes are its items.
        return set()
    state: Any = object.__getstate__(value)
    parts: Any = state if type_of(state) is tuple else [state]  # Attributes in slots come second.
    return {name for part in parts if part for name in part} - {"__orig_class__"}  # As ``Counter[str]()`` has.


def _reduces_to(base: Any, value: Any) -> bool:
    """Whether ``value.__reduce__`` says that a copy is just a ``base``, without attributes.

    That is how the results of Django REST framework leave out their serializer.
    """
    with suppress(Exception):
        maker, _, *state = value.__reduce__()
        return maker is base and not any(state)
    return False


def lazy_advice(value: object) -> str:
    """Return advice to append to an error message if the value is a lazy translation; otherwise an empty string."""
    is_lazy = any(each.__name__ in _LAZY_TEXTS for each in type_of(value).__mro__)
    return "; it is a lazy text, such as a translation, so convert it with str()" if is_lazy else ""
