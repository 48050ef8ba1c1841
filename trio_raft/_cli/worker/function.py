"""Imports the user's function, and decides whether it runs in threads, on asyncio or on Trio.

House rule: every mistake is an InvalidArgument that names it.  Found later, it would use up the attempts of every job.
"""

import ast
import functools
import inspect
from collections.abc import Callable, Iterator
from typing import Any

import attrs

from trio_raft._cli.references import load_reference
from trio_raft._cli.worker.log import log
from trio_raft.store import InvalidArgument
from trio_raft.store._background.function import check_function
from trio_raft.store._background.job_type import choose_value_type
from trio_raft.store._typed.values import ANY

_OF_TRIO = ("trio.", "trio_raft.store.connect_store.")
_OF_ASYNCIO = ("asyncio.", "trio_raft.aio.")
"""Prefixes of the imports which show that a module uses asyncio."""


@attrs.frozen
class Function:
    call: Callable[[Any], Any]
    style: str
    value_type: Any


@log.importing()
def load_function(reference: str, *, style: str | None, value_type: str | None) -> Function:
    call = _load(reference)
    try:
        check_function(call)
        named = _load(value_type) if value_type else ANY
        kind = object if value_type and named is ANY else choose_value_type(call, named)
    except TypeError as error:
        advice = str(error).replace("Pass value_type", "Pass --value-type")
        raise InvalidArgument(f"{reference}: {advice}") from None
    if style == "threads" and _is_async(call):
        raise InvalidArgument(f"{reference} is async, so it cannot run in threads. Leave out --run-in")
    return Function(call, style or _style_of(call, reference), kind)


def _load(reference: str) -> Any:
    return load_reference(reference, InvalidArgument)


def _style_of(call: Any, reference: str) -> str:
    inner = inspect.unwrap(call)
    while isinstance(inner, functools.partial):
        inner = inspect.unwrap(inner.func)  # pyright: ignore[reportUnknownMemberType, reportUnknownArgumentType]
    if not _is_async(call):
        if _is_async(inner):  # The wrapper may return the coroutine, or run an event loop of its own.
            raise InvalidArgument(f"{reference} is a plain wrapper of an async function. Choose with --run-in")
        return "threads"
    imports = [f"{name}." for name in _imports_beside(inner)]
    uses_trio, uses_asyncio = (any(each.startswith(kind) for each in imports) for kind in (_OF_TRIO, _OF_ASYNCIO))
    return "trio" if uses_trio and not uses_asyncio else "asyncio"


def _is_async(call: Any) -> bool:
    return inspect.iscoroutinefunction(call) or inspect.iscoroutinefunction(call.__class__.__call__)


def _imports_beside(call: Any) -> Iterator[str]:
    """Yield the names that the module of ``call`` imports.  Parses its source, to find imports inside functions too."""
    module: Any = inspect.getmodule(call)
    try:
        tree = ast.parse(inspect.getsource(module))
    except (OSError, TypeError, SyntaxError):
        yield from (each.__name__ for _, each in inspect.getmembers(module, inspect.ismodule))
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            yield from (f"{node.module}.{each.name}" for each in node.names)
