"""pydantic converts its own models, so that their aliases, validators and serializers apply.

House rule: this never imports pydantic.  A program that has a model has done so.
"""

import functools
import json
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from trio_raft._values.annotations import signature_of
from trio_raft.store._typed.coercions import NOTHING, is_same, part_in_error
from trio_raft.store._typed.kinds import CACHED
from trio_raft.store._typed.misfit import Misfit

_MANY_ERRORS = 100
_FROM_THE_MODEL = {"gt", "ge", "lt", "le", "min_length", "max_length", "pattern", "expected", "class", "class_name"}
"""The context keys of pydantic's errors that come from the model and not from the value, and so are safe to show."""


@functools.lru_cache(CACHED)
def adapter_of(model: Any) -> Any:
    """Return the model's pydantic ``TypeAdapter``.

    Raises TypeError if pydantic is too old, or the model incomplete.
    """
    pydantic = sys.modules["pydantic"]
    if not hasattr(pydantic.TypeAdapter, "rebuild"):
        raise TypeError(f"{model.__name__} needs pydantic 2.10 or newer, not {pydantic.VERSION}")
    try:
        adapter = pydantic.TypeAdapter(model)
        adapter.rebuild()
    except NameError as error:
        raise TypeError(f"{model.__name__} is not fully defined: {str(error).splitlines()[0]}") from None
    return adapter


def keeps_enums(cls: Any) -> bool:
    """Whether the class keeps enum members in its fields as they are.

    A pydantic model with ``use_enum_values`` does not: it replaces each by its value, except in a default.
    """
    return not getattr(cls, "model_config", {}).get("use_enum_values")


def dump_model(value: Any, model: Any) -> Any:
    """Dump a pydantic model in JSON mode; or in Python mode if that fails, as with binary data or an attrs class."""
    fields = model.__pydantic_fields__.values()
    by_alias = all(each.serialization_alias in (None, each.validation_alias) for each in fields)
    dump = functools.partial(adapter_of(model).dump_python, value, by_alias=by_alias, round_trip=True, warnings=False)
    try:
        return dump(mode="json")
    except ValueError:
        return dump(mode="python")


def read_model(plain: Any, model: Any, written: Callable[[Any], Any], check: Callable[..., None]) -> Any:
    """Build a pydantic model from a stored value, refusing coercions.  Raises Misfit, and whatever a validator raises.

    ``written`` converts a model to its stored form.  ``check`` runs a ``coercions.Check``.
    """
    validate, invalid = _validator(plain, model), sys.modules["pydantic"].ValidationError
    errors: list[Any] = []
    try:
        value = validate(strict=True)
    except invalid as error:
        errors, value = _errors(error), NOTHING
    coercions = [*filter(_is_coercion, errors)]
    if value is NOTHING:
        # Outside of JSON, and behind a validator that runs first, strict mode takes no text as a date, and no list as a
        # tuple.
        try:
            value = validate(strict=False)
        except invalid as error:
            raise _misfit((coercions or _errors(error))[0]) from None
    if not coercions:
        with suppress(Misfit):
            check(None, NOTHING)
            return value
    form = written(value)  # Only now, because it takes as long as the reading.
    for each in coercions:
        if not _is_at(each, form):
            raise _misfit(each)
    check({step for each in errors if _is_at(each, plain) for step in each["loc"]}, form)
    return value


def _is_at(error: Any, plain: Any) -> bool:
    """Whether ``plain`` holds exactly the input that a pydantic ``error`` refused, at that error's location."""
    return is_same(part_in_error(plain, error), error["input"])


def version_advice(cls: Any) -> str:
    """Return advice to append to an error message if the class is a pydantic 1 model; otherwise an empty string."""
    bases = getattr(cls, "__mro__", ())
    if any(each.__module__.startswith("pydantic.") and "__config__" in vars(each) for each in bases):
        return "; it is a model of pydantic 1 or pydantic.v1, and the store needs a model of pydantic 2.10 or newer"
    return ""


def _validator(plain: Any, model: Any) -> Callable[..., Any]:
    adapter = adapter_of(model)
    options = {"by_name": True} if _reads_by_name() else {}
    try:
        return functools.partial(adapter.validate_json, json.dumps(plain), **options)
    except TypeError:
        return functools.partial(adapter.validate_python, plain, **options)


@functools.cache
def _reads_by_name() -> bool:
    """Whether pydantic's validation accepts the option ``by_name``, as it does from version 2.11 on."""
    return "by_name" in signature_of(sys.modules["pydantic"].TypeAdapter.validate_json).parameters


def _errors(invalid: Any) -> Any:
    is_short = invalid.error_count() < _MANY_ERRORS
    return invalid.errors(include_url=is_short, include_context=is_short)


def _is_coercion(error: Any) -> bool:
    """Whether an error of pydantic's strict mode is about input that lax mode could accept only by coercion."""
    if "[key]" in error["loc"]:
        return False
    if error["type"] in ("int_type", "float_type", "bool_type", "string_type"):
        return True
    is_number = isinstance(error["input"], int | float)
    return bool(is_number and error["type"].startswith(("date", "time_type", "model_type")))


def _misfit(error: Any) -> Misfit:
    is_safe = "url" in error and _FROM_THE_MODEL.issuperset(error.get("ctx", ()))  # Only pydantic's own have a URL.
    return Misfit(error["msg"] if is_safe else f"pydantic refused it ({error['type']})", *error["loc"])
