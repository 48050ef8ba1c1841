"""Loads what a program loads at its first use, because the writer of a snapshot may have used it, and the reader not.

That is a name behind a module's ``__getattr__``, a module of ``importlib.util.LazyLoader``, a ``lazy import`` of
Python 3.15, or an import inside a function.

A restore first asks the program's modules for a missing name (``load_name``).  If a class is still missing, it runs the
imports that it finds in the source of the methods (``load_used``).  Neither adds to the classes that a state may hold.

An import that fails, and that the state does not need, is only logged.

Not every lazily loaded enum, subclass of a built-in type, or sentinel is out of reach.  The first two cannot be saved
if only a function imports them, or if a ``__getattr__`` returns them without storing them in its module.  A sentinel
cannot be saved behind ``lazy import``.  It cannot be restored if only a function assigns it, if its name is computed,
or if another lazily loaded one has its name.

House rule: only the program's own code names a module to import.  A snapshot never does.
"""

import ast
import logging
import sys
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future  # noqa: TID251
from contextlib import contextmanager
from importlib import import_module
from importlib.machinery import PathFinder
from importlib.util import resolve_name
from types import FunctionType, ModuleType
from typing import Any, TypeVar
from weakref import WeakSet

from trio_raft._log_text import foreign_log_text
from trio_raft._state import modules, unfinished
from trio_raft._values.classes import type_of

T = TypeVar("T")

IMPORT_SECONDS = 5.0
"""How long a restore waits for an import, which may be deadlocked with a module that waits for the restore."""

_waited_for: WeakSet[ModuleType] = WeakSet()
"""The modules whose unfinished import has already timed out, so that no restore waits for them again."""


def load_name(name: str, classes: Iterable[type]) -> None:
    """Trigger any lazy loading of the global ``name``, which comes from a snapshot.

    It is looked up in the modules of ``classes``, and in the modules that those import.
    """
    if not name.isidentifier() or name.startswith("__"):
        return
    asked: list[ModuleType] = []
    for own in modules.modules_of(classes):
        for each in modules.lazy_imports(modules.namespace_of(own)):
            _member(own, each)
        asked += own, *modules.imported_by(own)
    for module in {id(each): each for each in asked}.values():
        with _loading():
            if _may_load(name, module) and not _names_a_module(name, module):
                _bounded(getattr, module, name)


def _may_load(name: str, module: ModuleType) -> bool:
    """Could reading ``name`` from ``module`` load anything?

    Most modules load nothing.  Asking one takes long, and a snapshot may have thousands of changed constants.
    """
    namespace = modules.namespace_of(module)
    return type_of(module) is not ModuleType or "__getattr__" in namespace or name in namespace


def _names_a_module(name: str, package: ModuleType) -> bool:
    """Is ``name`` an importable module, in ``package`` or at top level?  Some packages import any name asked for."""
    folders = [*modules.namespace_of(package).get("__path__", ()), *sys.path]
    return name in sys.stdlib_module_names or PathFinder.find_spec(name, folders) is not None


# ---------------------------------------------------------------------------------------------- what the source uses


def load_used(classes: Iterable[type]) -> list[object]:
    """Load what the methods of ``classes`` import or read from modules, and likewise for the functions they use.

    Returns the values used by functions with a ``global`` statement, which may keep them.  No global is assigned here.
    """
    kept: list[object] = []
    pending: list[Any] = list(classes)
    seen = set(pending)
    while pending:
        used: list[object] = []
        for module in modules.modules_of(pending):
            names = {each.__name__ for each in pending if sys.modules.get(each.__module__) is module}
            for function in _functions_in(module, names):
                values = _used_by(function, module)
                used += values
                if any(isinstance(each, ast.Global) for each in ast.walk(function)):
                    kept += values
        pending = [each for each in used if _is_function_of_program(each) and each not in seen]
        seen.update(pending)
    return kept


def _is_function_of_program(value: object) -> bool:
    return type_of(value) is FunctionType and modules.is_of_program(value.__module__)


def _functions_in(module: ModuleType, names: set[str]) -> Iterator[ast.AST]:
    """Yield the syntax trees of the module's functions in ``names``, and of the methods of its classes in ``names``."""
    for parent in ast.walk(modules.source_of(module)):
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                owner = parent if isinstance(parent, ast.ClassDef) else node
                if owner.name in names:
                    yield node


def _used_by(function: ast.AST, module: ModuleType) -> list[object]:
    """Run only the imports in ``function``.  Return what they bind, and the globals and module attributes it reads."""
    nodes = list(ast.walk(function))
    imported: dict[str, object] = {}
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            with _loading():
                imported |= _imported_by(node, module)

    def value_of(node: ast.AST) -> object:
        match node:
            case ast.Name(name) if name in imported:
                return imported[name]
            case ast.Name(name) if name in modules.namespace_of(module):
                return _member(module, name)
            case ast.Attribute(owner, name):
                return _member(value_of(owner), name)
            case ast.Call(called, [ast.Constant(str(name)), *_]) if value_of(called) is import_module:
                with _loading():
                    return _import(resolve_name(name, module.__package__))
            case _:
                pass
        return None

    return [*imported.values(), *map(value_of, nodes)]


def _imported_by(statement: ast.Import | ast.ImportFrom, module: ModuleType) -> Iterator[tuple[str, object]]:
    """Run an import ``statement``, and yield the names that it would bind, with their values."""
    for alias in statement.names:
        if isinstance(statement, ast.ImportFrom):
            source = _import(modules.source_name(statement, module))
            if not _bounded(hasattr, source, alias.name):
                _import(f"{source.__name__}.{alias.name}")
            yield alias.asname or alias.name, getattr(source, alias.name)
        else:
            loaded = _import(alias.name)
            package = alias.name.partition(".")[0]
            yield (alias.asname, loaded) if alias.asname else (package, sys.modules[package])


def _import(name: str) -> ModuleType:
    """Import the module ``name``.  If an import of it in progress does not end in time, return it unfinished.

    It begins no import that would get stuck, because the program would then find that module half made.
    """
    if all(map(_ends_in_time, unfinished.needed_by(name))):
        return _bounded(import_module, name)
    if name not in sys.modules:
        raise ImportError(f"{name} needs a module that is still being imported")
    return sys.modules[name]


def _ends_in_time(module: ModuleType) -> bool:
    if module not in _waited_for:
        try:
            _bounded(import_module, module.__name__)
        except TimeoutError:
            _waited_for.add(module)
    return module not in _waited_for


def _bounded(load: Callable[..., T], *arguments: object) -> T:
    """Call ``load``, which may import modules, and raise TimeoutError if it hangs.

    A module that opens its node while it is imported keeps its lock, and waits for this restore.
    """
    if not unfinished.being_imported():
        return load(*arguments)
    outcome: Future[T] = Future()

    def run() -> None:
        try:
            outcome.set_result(load(*arguments))
        except (Exception, SystemExit) as error:
            outcome.set_exception(error)

    # A plain thread, not one of the environment's workers, because nothing may wait for it to end.
    thread = threading.Thread(target=run, name="trio_raft lazy import", daemon=True)  # noqa: TID251
    thread.start()
    thread.join(IMPORT_SECONDS)
    if not outcome.done():
        raise TimeoutError(f"it took over {IMPORT_SECONDS:g} s. Import the module before you open the node")
    return outcome.result()


def _member(owner: object, name: str) -> object:
    """Return the attribute ``name`` of ``owner`` if that is a module and has it; otherwise None.

    Other objects are not asked, because reading their attributes may do anything.
    """
    if issubclass(type_of(owner), ModuleType):
        with _loading():
            return _bounded(getattr, owner, name)
    return None


@contextmanager
def _loading() -> Generator[None, None, None]:
    """Log and suppress the failure of a lazy import, because the snapshot may not need that module."""
    try:
        yield
    except AttributeError:
        pass
    except (Exception, SystemExit) as error:  # A script exits if it dislikes its host or the arguments.
        logging.getLogger("trio_raft").info("a lazy import has failed during a restore: %s", foreign_log_text(error))
