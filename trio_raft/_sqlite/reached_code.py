"""This module collects the source that the checks at a database's start read.

That is what the code hashes have reached (``_classes/code_hashes/``), and all methods of the class.  The hashes miss a
method that ``getattr`` finds, and there are none for a class that ``type`` has made.

House rule: no module is parsed here, because a syntax tree takes 200 times its source's memory.
"""

import ast
from types import FunctionType
from typing import Any

from trio_raft._classes.methods import Method
from trio_raft._server.deploys.builds import Reached
from trio_raft._values.syntax_trees import definition_of

_NOT_OF_PROGRAM = "trio_raft", "typing"
_ANY_NAME = "*"
"""Stands for the name that ``getattr(self, ...)`` looks up."""


def code_of_class(cls: Any) -> list[Reached]:
    """The methods of a database class and of its own bases, and then the statements that they reach.

    A method may be there twice.  Each counts as reached by a command, except queries, ``expire``, ``__init__``, and the
    helpers that only queries and ``__init__`` name.
    """
    declaration = cls.__raft_declaration__
    commands = {each.method.name for each in declaration.commands.values()}
    apart = {"expire", "__init__", *declaration.methods} - commands
    classes: list[type] = [
        each for each in cls.__mro__[:-1] if each.__module__.partition(".")[0] not in _NOT_OF_PROGRAM
    ]
    functions = [_function_in(member) for each in classes for member in vars(each).values()]
    found = [definition_of(each) for each in functions if isinstance(each, FunctionType)]
    methods = [each for each in found if isinstance(each, ast.FunctionDef)]
    apart |= _helpers_of(apart - {"expire"}, methods) - commands
    own = [Reached(each, is_member=True, by_command=each.name not in apart) for each in methods]
    return [*own, *declaration.code_hashes.reached()]


def _helpers_of(roots: set[str], methods: list[ast.FunctionDef]) -> set[str]:
    """The methods that only ``roots`` name, directly or not.  Empty if another method may find them by ``getattr``."""
    helpers = _named_from(roots, methods) & {each.name for each in methods}
    of_others = _named_from({each.name for each in methods} - helpers, methods)
    return set() if _ANY_NAME in of_others else helpers - of_others


def _named_from(roots: set[str], methods: list[ast.FunctionDef]) -> set[str]:
    """``roots``, and the names of all attributes that these methods use, directly or not."""
    named: set[str] = set()
    new = roots
    while new:
        named |= new
        new = {_attribute_in(node) for each in methods if each.name in new for node in ast.walk(each)} - named
    return named


def _attribute_in(node: ast.AST) -> str:
    match node:
        case ast.Attribute(attr=name):
            return name
        case ast.Call(ast.Name("getattr"), [ast.Name("self"), *_]):
            return _ANY_NAME
        case _:
            return ""


def _function_in(member: Any) -> object:
    if isinstance(member, Method):
        return member.function
    if isinstance(member, property):
        return member.fget
    return getattr(member, "__func__", member) if type(member) in (classmethod, staticmethod) else member
