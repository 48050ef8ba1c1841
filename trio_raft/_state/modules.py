"""Finds the modules of a replicated class, and those that they import at their top.

A snapshot may name what these hold.  All of them are loaded wherever the class is, so each member finds the same, also
after a restart.

House rule: nothing is imported.
"""

import ast
import inspect
import sys
from collections.abc import Iterable, Iterator
from functools import lru_cache
from types import FunctionType, ModuleType
from typing import Any

from trio_raft._values.classes import type_of


def is_of_program(module: object) -> bool:
    """Is this the name of a module outside the standard library and this one?"""
    package = str(module).partition(".")[0]
    return package not in sys.stdlib_module_names and package != "trio_raft"


def modules_of(classes: Iterable[type]) -> list[ModuleType]:
    """Each once, in the order of the classes."""
    return _loaded(each.__module__ for each in classes)


def namespace_of(module: ModuleType) -> dict[str, Any]:
    """``vars`` would make a lazy module load."""
    namespace: dict[str, Any] = object.__getattribute__(module, "__dict__")
    return namespace


def imported_whole(module: ModuleType) -> list[ModuleType]:
    """What it has from ``import x`` and ``from x import submodule``."""
    return [each for each in list(namespace_of(module).values()) if issubclass(type_of(each), ModuleType)]


def imported_by(module: ModuleType) -> list[ModuleType]:
    """Also those of ``import x.y``, and those that define what it has from ``from x import y``."""
    namespace = namespace_of(module)
    members = list(namespace.values())
    definitions = [each if issubclass(type_of(each), type | FunctionType) else type_of(each) for each in members]
    submodules = [name for name in _dotted_imports(module) if name.partition(".")[0] in namespace]
    return imported_whole(module) + _loaded([*submodules, *(each.__module__ for each in definitions)])


def _loaded(names: Iterable[str]) -> list[ModuleType]:
    found: Iterator[Any] = map(sys.modules.get, dict.fromkeys(names))
    return [each for each in found if issubclass(type_of(each), ModuleType)]


@lru_cache(256)
def _dotted_imports(module: ModuleType) -> list[str]:
    """Only the source tells.  The package ``x`` also has the submodules that anybody else has imported so far."""
    try:
        statements: list[ast.AST] = [ast.parse(inspect.getsource(module))]
    except (OSError, TypeError, SyntaxError, ValueError):
        return []
    for each in statements:
        if isinstance(each, ast.Module | ast.If | ast.Try):
            statements += each.body
    return [alias.name for each in statements if isinstance(each, ast.Import) for alias in each.names]
