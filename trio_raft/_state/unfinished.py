"""Finds the modules that are still being imported, and tells from the sources whether another import would need them.

It cannot foresee an import that a function or a ``__getattr__`` makes.  The module that calls one stays half imported.

House rule: nothing is imported.  A conditional import counts, because a load that gets stuck harms the program.
"""

import ast
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.machinery import PathFinder
from importlib.util import resolve_name
from pathlib import PurePath
from types import ModuleType
from typing import Any

from trio_raft._state.modules import namespace_of
from trio_raft._values.classes import type_of

_FALSE_AT_IMPORT = ("TYPE_CHECKING", "__name__ == '__main__'")


def being_imported() -> dict[str, ModuleType]:
    """Return the modules whose top-level code some thread is still running, by name."""
    return {
        name: each
        for name, each in sys.modules.copy().items()
        if issubclass(type_of(each), ModuleType) and getattr(namespace_of(each).get("__spec__"), "_initializing", False)
    }


def needed_by(name: str) -> list[ModuleType]:
    """Return the modules, still being imported, for which an import of the module ``name`` would wait."""
    unfinished = being_imported()
    # Only the sources beside the unfinished modules are read, because a library does not import the program.
    roots = {root for each in unfinished.items() if (root := _root_of(*each))}
    reached = [name]
    for each in reached:
        if each not in sys.modules:
            package = each.rpartition(".")[0]
            found = [package] if package and package not in sys.modules else []
            found += [imported for root in roots for imported in _imports_of(each, root)]
            reached += sorted(set(found).difference(reached))
    return [unfinished[each] for each in reached if each in unfinished]


def _root_of(name: str, module: ModuleType) -> PurePath | None:
    """Return the ``sys.path`` entry that contains ``module``, or None if that is not known."""
    namespace = namespace_of(module)
    with suppress(LookupError, TypeError):
        return PurePath(namespace["__file__"]).parents[name.count(".") + ("__path__" in namespace)]
    return None


def _imports_of(name: str, root: PurePath) -> list[str]:
    """Return the names that the module ``name`` imports when it loads; empty if its source is not under ``root``."""
    with suppress(Exception):  # There may be no spec, and a loader may raise anything.
        spec: Any = PathFinder.find_spec(name, [str(root.joinpath(*name.split(".")[:-1]))])
        return list(_names_in(ast.parse(spec.loader.get_source(name)).body, spec.parent))
    return []


def _names_in(nodes: Iterable[ast.AST], package: str) -> Iterator[str]:
    for each in nodes:
        if getattr(each, "is_lazy", False) or isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef | ast.expr):
            continue
        if isinstance(each, ast.If) and ast.unparse(each.test).rpartition(".")[2] in _FALSE_AT_IMPORT:
            yield from _names_in(each.orelse, package)
        elif isinstance(each, ast.Import):
            for alias in each.names:
                yield from (alias.name, alias.name.partition(".")[0])
        elif isinstance(each, ast.ImportFrom):
            source = resolve_name("." * each.level + (each.module or ""), package)
            yield from (source, *(f"{source}.{alias.name}" for alias in each.names))
        else:
            yield from _names_in(ast.iter_child_nodes(each), package)
