"""Exceptions that are ordinary failures, but break code that handles them carelessly."""

import concurrent.futures
import dataclasses

import attrs


@dataclasses.dataclass(frozen=True)
class FrozenDataclass(Exception):
    order: int = 7


@attrs.frozen
class FrozenAttrs(Exception):
    order: int = 7


class ListsTexts(Exception):
    exceptions = ("row 3: no price",)


class Empty(Exception):
    """As a collection of validation errors, it is false."""

    def __len__(self):
        return 0


class NoTruth(Exception):
    def __bool__(self):
        raise ValueError("the truth value of an array is ambiguous")


class NoText(Exception):
    def __str__(self):
        raise KeyError("message")

    __repr__ = __str__


class LooksUpAttributes(Exception):
    """As the errors of some HTTP clients do.  ``traceback`` asks for ``__notes__``."""

    def __getattr__(self, name):
        raise KeyError(name)


class NeedsArguments(Exception):
    """It can be neither copied nor pickled."""

    def __init__(self, *, status=503):
        super().__init__(status, "unavailable")


class CancelledError(Exception):
    """Of an order, say."""


class TextAsCause(Exception):
    __cause__ = "the text of a remote traceback"


class HidesItsMembers(ExceptionGroup):
    exceptions = ()


def hidden_members():
    return HidesItsMembers("filtered", [ValueError("is hidden")])


def own_cause():
    error = ValueError("its own cause")
    error.__cause__ = error
    return error


def frozen_cause():
    error = ValueError("has a frozen cause")
    error.__cause__ = FrozenDataclass()
    return error


def frozen_group():
    return ExceptionGroup("two rows", [FrozenDataclass(), ListsTexts()])


def deep_group():
    error = ValueError("at the bottom")
    for _ in range(3000):
        error = ExceptionGroup("nested", [error])
    return error


def long_chain():
    error = ValueError("the first")
    for _ in range(3000):
        later = ValueError("a later one")
        later.__context__ = error
        error = later
    return error


def broken_syntax_error():
    return SyntaxError("in a template", ("file", "no line", "no offset", 7))


CHEAP = {
    FrozenDataclass: "FrozenDataclass",
    FrozenAttrs: "FrozenAttrs",
    ListsTexts: "ListsTexts",
    Empty: "Empty",
    NoTruth: "NoTruth",
    NoText: "NoText",
    LooksUpAttributes: "LooksUpAttributes",
    NeedsArguments: "NeedsArguments",
    CancelledError: "CancelledError",
    concurrent.futures.CancelledError: "CancelledError",
    MemoryError: "MemoryError",
    RecursionError: "RecursionError",
    TextAsCause: "TextAsCause",
    hidden_members: "is hidden",
    own_cause: "its own cause",
    frozen_cause: "has a frozen cause",
    frozen_group: "FrozenDataclass",
    broken_syntax_error: "SyntaxError",
}
"""What makes each, and a part of the error that its job must show."""

ALL = CHEAP | {deep_group: "at the bottom", long_chain: "a later one"}
