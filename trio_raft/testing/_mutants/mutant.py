"""The type of a mutant, and how to make one by replacing a function of the package during a block.

A failed run shows something about a mutant only if the right check has failed: a check of the rule that the mutant
breaks, or one that the mutant names in ``also_caught_by``, with the reason.
"""

import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any

import attrs

from trio_raft.testing._world.errors import NO_NODE_FAILS


@attrs.frozen
class Mutant:
    """A deliberate fault in the code."""

    name: str
    rule: str
    """The id of the rule that it breaks."""
    description: str
    """The mistake in one sentence."""
    applied: Callable[[], AbstractContextManager[None]]
    """Makes a context manager that patches the package during a block."""
    also_caught_by: Mapping[str, str] = attrs.field(factory=dict[str, str])
    """Other checks that may find it: the id of a rule, or the beginning of a check's name → the reason."""

    def is_caught_by(self, check: str) -> bool:
        """Whether this check is expected to find the mutant."""
        rules = rules_of(check)
        return self.rule in rules or any(key in rules or check.startswith(key) for key in self.also_caught_by)


def node_fails_with(what: str) -> str:
    """The name of the check that fails if a node fails with this error."""
    return f"{NO_NODE_FAILS}: {what}"


def rules_of(check: str) -> list[str]:
    """The ids of the rules in the name of a check."""
    return re.findall(r"\b[A-Z]\d+\b", check)


Patch = Callable[[Any], Any]
"""Makes the wrong function from the original one."""


def mutant(
    name: str,
    rule: str,
    description: str,
    target: object,
    attribute: str,
    patch: Patch,
    *,
    also_caught_by: Mapping[str, str] | None = None,
) -> Mutant:
    """A mutant that replaces one function or method of the package."""
    return Mutant(name, rule, description, partial(patched, target, attribute, patch), also_caught_by or {})


@contextmanager
def patched(target: object, attribute: str, patch: Patch) -> Iterator[None]:
    """Replace a function or method during a block.

    Raises TypeError if the new one does not take the arguments of the original.  Otherwise the run would fail, but not
    because of the mistake.
    """
    original = getattr(target, attribute)
    faulty = patch(original)
    if inspect.isfunction(original) and inspect.isfunction(faulty):
        parameters = inspect.signature(original).parameters.values()
        named = {each.name: None for each in parameters if each.kind is each.KEYWORD_ONLY}
        others = [each for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
        inspect.signature(faulty).bind(*others, **named)
    setattr(target, attribute, faulty)
    try:
        yield
    finally:
        setattr(target, attribute, original)


def replace_with(faulty: object) -> Patch:
    """A patch that does not use the original function."""
    return lambda _: faulty


def returning(value: object) -> Patch:
    """A patch whose function always returns this value."""

    def faulty(*_: object, **__: object) -> object:
        return value

    return replace_with(faulty)
