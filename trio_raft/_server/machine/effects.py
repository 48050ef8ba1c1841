"""This module tells from its source whether a statement may change the state, for ``conversions.py``.

A call that stands alone is there for its effect.  So it counts as a change, unless it logs, or calls a function whose
source shows no change.  A call whose result is used counts only inside such a function, and only if it is known to
change something, as ``pop`` does.  The method of another object is looked up by its name, in the module's classes.
"""

import ast
import inspect
import re
from collections import Counter, OrderedDict, deque
from collections.abc import Iterator
from typing import Any

from trio_raft._values.syntax_trees import definition_of

MAX_CALL_DEPTH = 5
"""How many functions inside each other are read.  A deeper one counts as a change."""

_LOG_LEVELS = {"trace", "debug", "info", "success", "warn", "warning", "error", "exception", "critical", "fatal"}
_HARMLESS = {*_LOG_LEVELS, "print", "pprint", "syslog", "msg"}
_STREAMS = "sys.stdout.", "sys.stderr."
_CHANGING = {"pop", "popitem", "popleft", "setdefault", "update", "append", "extend", "add", "remove", "clear", "sort"}
_OF_COLLECTIONS = {name for kind in (dict, list, set, deque, Counter, OrderedDict) for name in dir(kind)}
_EXECUTING = {"execute", "executemany", "executescript"}
_SELECT = re.compile(r"""f?['"]+(\s|\\n)*select\b""", re.IGNORECASE)
_IDLE = ast.Pass, ast.Import, ast.ImportFrom, ast.Assert, ast.Raise, ast.Continue, ast.Break
_NEW_VALUES = ast.Constant, ast.List, ast.Set, ast.Dict, ast.ListComp, ast.SetComp, ast.DictComp
_CONSTRUCTORS = {"list", "set", "dict", "sorted", "sum", "Counter", "defaultdict", "Decimal"}


class Effects:
    """Judges the statements of one function."""

    def __init__(self, cls: type, stack: list[Any], *, is_result_used: bool = False) -> None:
        """``stack``: the functions that lead to this one, and then itself.  ``cls`` is the class of ``self``."""
        self._cls = cls
        self._stack = stack
        self._is_result_used = is_result_used
        self._globals: dict[str, Any] = getattr(inspect.unwrap(stack[-1]), "__globals__", {})
        definition = definition_of(stack[-1])
        self._nodes = [] if definition is None else list(ast.walk(definition))
        self._scratch = _scratch_variables(self._nodes)

    def has_effect(self, statement: ast.AST) -> bool:
        """May this statement, which holds no other, change the state?"""
        match statement:
            case ast.Assign(targets):
                return not all(map(self._is_local, targets))
            case ast.AnnAssign(target):
                return not self._is_local(target)
            case ast.AugAssign(ast.Name(name) | ast.Subscript(ast.Name(name))):
                return name not in self._scratch
            case ast.Return(ast.Call() as call) if not self._is_result_used:
                return self._may_change(call, stands_alone=True)
            case ast.Expr(ast.Call() as call):
                return self._may_change(call, stands_alone=True)
            case ast.Expr(ast.Constant()) | ast.Return():
                return False
            case _:
                return not isinstance(statement, _IDLE)

    def _is_local(self, target: ast.expr) -> bool:
        match target:
            case ast.Tuple(parts) | ast.List(parts):
                return all(map(self._is_local, parts))
            case ast.Subscript(ast.Name(name)):
                return name in self._scratch
            case _:
                return isinstance(target, ast.Name)

    def _may_change(self, call: ast.Call, *, stands_alone: bool) -> bool:
        """May the call change the state?  It ``stands_alone`` if nothing uses its result."""
        path = ast.unparse(call.func)
        owner, _, name = path.rpartition(".")
        is_log = name == "log" and (len(call.args) + len(call.keywords) > 1 or owner in self._globals)
        is_logging = is_log or name in _HARMLESS or path.startswith(_STREAMS)
        if (is_logging and owner != "self") or owner in self._scratch or path in ("all", "any"):
            return False
        function = getattr(self._cls, name, None) if owner == "self" else self._globals.get(path)
        if inspect.isfunction(function) or inspect.ismethod(function):
            is_the_programs = owner == "self" or function.__module__ == self._globals.get("__name__")
            if is_the_programs or stands_alone:
                return self._has_effect_in(self._cls, function, stands_alone=stands_alone)
        if name in _EXECUTING:
            return not any(_SELECT.match(ast.unparse(each)) for each in call.args[:1])
        is_of_object = owner not in ("", "self") and not inspect.ismodule(self._globals.get(owner))
        if is_of_object and name not in _OF_COLLECTIONS and (methods := self._methods_named(name)):
            return any(self._has_effect_in(cls, method, stands_alone=stands_alone) for cls, method in methods)
        return not is_logging and (stands_alone or name in _CHANGING)

    def _methods_named(self, name: str) -> list[tuple[type, Any]]:
        """The methods with this name in the classes that the module defines or imports, and in their subclasses."""
        classes = [each for each in self._globals.values() if inspect.isclass(each) and hasattr(each, name)]
        for cls in classes:
            classes.extend(type.__subclasses__(cls))  # The loop visits those too.
        methods = [(cls, inspect.getattr_static(cls, name, None)) for cls in classes]
        return [(cls, method) for cls, method in methods if inspect.isfunction(method)]

    def _has_effect_in(self, cls: type, function: Any, *, stands_alone: bool) -> bool:
        inner = Effects(cls, [*self._stack, function], is_result_used=not stands_alone)
        return function not in self._stack and inner.has_any_effect()

    def has_any_effect(self) -> bool:
        """May the whole function change the state?  True if it cannot be read."""
        return not self._nodes or len(self._stack) > MAX_CALL_DEPTH or any(self._effects())

    def _effects(self) -> Iterator[bool]:
        for node in self._nodes:
            if isinstance(node, ast.Call):
                yield self._may_change(node, stands_alone=False)
            elif isinstance(node, ast.stmt) and not hasattr(node, "body") and not isinstance(node, ast.Match):
                yield self.has_effect(node)


def _scratch_variables(nodes: list[ast.AST]) -> set[str]:
    """The local variables that only ever get a new value, such as ``total = 0`` or ``seen = set()``."""
    scratch: set[str] = set()
    others: set[str] = set()
    for node in nodes:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), value=value):
                is_made = isinstance(value, ast.Call) and ast.unparse(value.func).rpartition(".")[2] in _CONSTRUCTORS
                (scratch if is_made or isinstance(value, _NEW_VALUES) else others).add(name)
            case _:
                pass
    return scratch - others
