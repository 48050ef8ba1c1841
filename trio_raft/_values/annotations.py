"""The only module that asks Python for annotations, so that a new Python needs one fix.

From Python 3.14 on, an annotation is evaluated when it is read.  So reading raises if it names what only a type checker
imports, even if the reader wants only the names of the parameters.

House rule: an annotation that cannot be evaluated comes as a string, as if the program had quoted it.
"""

import functools
import inspect
import sys
import typing
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, ForwardRef, get_args

Annotations = dict[str, Any]

_WRAPPERS = 16
"""The most layers of partial functions and callable objects that are unwrapped to find a function's globals."""

if sys.version_info >= (3, 14):
    from annotationlib import Format

    def _read(read: Callable[..., Annotations], option: str) -> Annotations:
        """Call ``read`` to get annotations.  Those that cannot be evaluated are returned as strings.

        ``option`` is the name of the keyword argument by which ``read`` takes an ``annotationlib.Format``.
        """
        with suppress(Exception):  # An annotation is any expression.
            return read()
        found = read(**{option: Format.STRING})
        with suppress(Exception):
            # Values are better than strings: they may be local to a function.
            found |= {name: each for name, each in read(**{option: Format.FORWARDREF}).items() if not _is_open(each)}
        return found

    def _signature(function: Any, *, follow_wrapped: bool) -> inspect.Signature:
        with suppress(Exception):
            return inspect.signature(function, follow_wrapped=follow_wrapped)
        read = functools.partial(inspect.signature, function, follow_wrapped=follow_wrapped)
        found = _read(lambda **options: _annotations_in(read(**options)), "annotation_format")
        return _annotated(read(annotation_format=Format.STRING), found)

    def annotations_of(owner: Any) -> Annotations:
        """The annotations of a function, or those in the body of a class."""
        return _read(functools.partial(inspect.get_annotations, owner), "format")

    def field_type(cls: type, name: str, recorded: Any) -> Any:
        """Return the annotation of the field ``name``: the one that dataclasses or attrs ``recorded``, if complete.

        One with unresolved names is read again, because it was recorded before later classes existed.
        """
        if not _is_open(recorded):
            return recorded
        return next((found[name] for found in map(annotations_of, cls.__mro__) if name in found), recorded)

    def _is_open(annotation: Any) -> bool:
        """Does ``annotation`` contain a name that Python could not resolve?"""
        parts = annotation if isinstance(annotation, list) else get_args(annotation)
        return isinstance(annotation, ForwardRef) or any(map(_is_open, parts))

else:
    _signature = inspect.signature

    def annotations_of(owner: Any) -> Annotations:
        """The annotations of a function, or those in the body of a class."""
        return inspect.get_annotations(owner)

    def field_type(cls: type, name: str, recorded: Any) -> Any:  # noqa: ARG001
        """Return a field's annotation, which before Python 3.14 is the one that dataclasses or attrs ``recorded``."""
        return recorded


def signature_of(function: Any, *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like ``inspect.signature``, but unresolvable annotations become strings.  Raises TypeError and ValueError."""
    return _signature(function, follow_wrapped=follow_wrapped)


def evaluated_signature(function: Any, names: Mapping[str, Any] | None = None) -> inspect.Signature:
    """Return the signature with string annotations evaluated where possible.  ``names`` override the globals."""
    signature, known = signature_of(function), {**_globals_of(function), **(names or {})}
    found = _annotations_in(signature)
    for name, annotation in found.items():
        with suppress(Exception):
            found[name] = evaluated(annotation, known)
    return _annotated(signature, found)


def hints_of(function: Any) -> Annotations:
    """Return ``typing.get_type_hints(function)``, or the unevaluated annotations if that fails."""
    try:
        return typing.get_type_hints(function)
    except (NameError, AttributeError, TypeError):
        return annotations_of(function)


def hints_with_extras(owner: Any) -> Annotations:
    """Return the type hints of ``owner``, keeping ``Annotated``; empty if any of them cannot be evaluated."""
    with suppress(Exception):  # An annotation is any expression.
        return typing.get_type_hints(owner, include_extras=True)
    return {}


def evaluated(annotation: Any, names: Mapping[str, Any]) -> Any:
    """Evaluate all strings in ``annotation``, using ``names``.  Raises what they raise, such as NameError."""
    holder = type("Holder", (), {"__annotations__": {"it": annotation}})
    return typing.get_type_hints(holder, {}, dict(names), include_extras=True)["it"]


def _annotations_in(signature: inspect.Signature) -> Annotations:
    found = {name: each.annotation for name, each in signature.parameters.items()}
    return found | {"return": signature.return_annotation}


def _annotated(signature: inspect.Signature, annotations: Annotations) -> inspect.Signature:
    parameters = [each.replace(annotation=annotations[name]) for name, each in signature.parameters.items()]
    return signature.replace(parameters=parameters, return_annotation=annotations["return"])


def _globals_of(function: Any) -> dict[str, Any]:
    """The names that the annotations of a callable can see."""
    for _ in range(_WRAPPERS):
        function = inspect.unwrap(function)
        if hasattr(function, "__globals__"):
            return dict(function.__globals__)
        kind: Any = function.__class__
        is_partial, is_class = issubclass(kind, functools.partial), issubclass(kind, type)
        function = function.func if is_partial else function.__init__ if is_class else kind.__call__
    return {}
