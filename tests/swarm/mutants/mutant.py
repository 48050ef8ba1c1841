"""The type of a mutant (a deliberate bug), and the three decorators that make one from a function.

* ``@replaces``: the function takes the place of a function of the package.
* ``@wraps``: likewise, but it gets the original as its first argument.
* ``@patches``: the function returns several patches, for a mistake that needs more than one.

The first paragraph of the function's docstring describes the mistake.

A failed run shows something about a mutant only if the right check has failed: a check of the rule that the mutant
breaks, or one that the mutant names in ``also_caught_by``, with the reason.
"""

import inspect
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from typing import Any

import attrs

from trio_raft._values.annotations import signature_of
from trio_raft.testing._world.errors import NO_NODE_FAILS

Patch = AbstractContextManager[None]
"""A context manager that monkeypatches ``trio_raft`` during its block."""

Decorator = Callable[[Callable[..., Any]], "Mutant"]


@attrs.frozen
class Mutant:
    """A deliberate fault in the code."""

    name: str
    rule: str
    """The id of the invariant that the mutant breaks, such as ``R6``."""
    description: str
    """The mistake in one sentence.  Empty under ``python -OO``, which drops docstrings."""
    applied: Callable[[], Patch]
    """Makes a context manager that patches the package during a block."""
    also_caught_by: Mapping[str, str] = attrs.field(factory=dict[str, str])
    """Maps other checks that may catch the mutant (a rule's id, or the start of a check's name) to the reason."""

    def is_caught_by(self, check: str) -> bool:
        """Whether this check is expected to find the mutant."""
        rules = rules_of(check)
        return self.rule in rules or any(key in rules or check.startswith(key) for key in self.also_caught_by)


def node_fails_with(what: str) -> str:
    """The name of the check that fails if a node fails with this error."""
    return f"{NO_NODE_FAILS}: {what}"


def rules_of(check: str) -> list[str]:
    """Extract the ids of invariants, such as ``R6``, from the name of a check."""
    return re.findall(r"\b[A-Z]\d+\b", check)


def replaces(
    name: str, rule: str, target: object, attribute: str, *, also_caught_by: Mapping[str, str] | None = None
) -> Decorator:
    """Make a mutant in which the decorated function replaces a function, method or property getter of ``target``."""
    return _decorator(name, rule, also_caught_by, partial(replaced, target, attribute))


def wraps(
    name: str, rule: str, target: object, attribute: str, *, also_caught_by: Mapping[str, str] | None = None
) -> Decorator:
    """Make a mutant in which the decorated function replaces a function or method of ``target``.

    The decorated function gets the original as its first argument.
    """
    return _decorator(name, rule, also_caught_by, partial(wrapped, target, attribute))


def patches(name: str, rule: str, *, also_caught_by: Mapping[str, str] | None = None) -> Decorator:
    """Make a mutant from a function that returns patches, such as ``replaced`` and ``wrapped``, to apply together."""
    return _decorator(name, rule, also_caught_by, _together)


def _decorator(
    name: str, rule: str, also_caught_by: Mapping[str, str] | None, patch: Callable[[Any], Patch]
) -> Decorator:
    def decorate(function: Callable[..., Any]) -> Mutant:
        description = " ".join((function.__doc__ or "").partition("\n\n")[0].split())
        return Mutant(name, rule, description, partial(patch, function), also_caught_by or {})

    return decorate


@contextmanager
def _together(make: Callable[[], Sequence[Patch]]) -> Iterator[None]:
    with ExitStack() as stack:
        for patch in make():
            stack.enter_context(patch)
        yield


@contextmanager
def replaced(target: object, attribute: str, faulty: Any) -> Iterator[None]:
    """Replace an attribute of a class or module during a block."""
    original = getattr(target, attribute)
    _check_arguments(original, faulty)
    setattr(target, attribute, property(faulty) if isinstance(original, property) and callable(faulty) else faulty)
    try:
        yield
    finally:
        setattr(target, attribute, original)


@contextmanager
def wrapped(target: object, attribute: str, wrapper: Callable[..., Any]) -> Iterator[None]:
    """Replace a function or method during a block by a wrapper, which gets the original as its first argument."""
    original = getattr(target, attribute)
    _check_arguments(original, partial(wrapper, original))

    def faulty(*arguments: object, **options: object) -> object:
        # Unlike a ``partial``, a function gets ``self`` when it is called as a method.
        return wrapper(original, *arguments, **options)

    with replaced(target, attribute, faulty):
        yield


def returning(value: object) -> Callable[..., object]:
    """A replacement that does nothing but return this value."""

    def faulty(*_: object, **__: object) -> object:
        return value

    return faulty


def _check_arguments(original: object, faulty: Any) -> None:
    """Raise TypeError unless ``faulty`` takes the arguments of the original: a run would fail for the wrong reason."""
    if inspect.isfunction(original):
        parameters = signature_of(original).parameters.values()
        named = {each.name: None for each in parameters if each.kind is each.KEYWORD_ONLY}
        others = [each for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]
        signature_of(faulty).bind(*others, **named)
