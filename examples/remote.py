"""Lets the callers of a ported class stay as they are: docs/replicated-classes.md, 'Porting a class'.

With ``stock = Remote(Stock, node)``, the call ``stock.take("tea")`` proposes that command.  ``node`` is a node or a
client of ``trio_raft.sync``.  For type checkers, write ``typing.cast(Stock, Remote(...))``.

An exception in a method reaches the caller as ``MethodFailed``.  If your callers catch the original, such as KeyError,
list its exact class in ``errors``.  The wrapper then makes a new one from its text.  ``Rejected`` keeps its own class.

* Attributes and properties are refused, because a change of their copy would be lost.  So are ``len`` and ``in``.
* ``if stock:`` is always true.  So is ``if stock.empty:``, once that property has become a query.
* Results are copies, so ``stock.find("tea").count = 0`` does not change the state.
* After OutcomeUnknown or TimeoutError, the command may still run, so a retry may apply it twice.
* Another process may write between two calls.  So put a condition and its change into one command.
"""

import inspect
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

import trio_raft

Errors = Sequence[type[Exception]]


class Remote:
    def __init__(self, cls: type, node: Any, errors: Errors = ()) -> None:
        for name, method in inspect.getmembers(cls, inspect.isclass):
            if issubclass(method, trio_raft.Command):
                vars(self)[name] = bind(method, node.propose, errors)
            elif issubclass(method, trio_raft.Query):
                vars(self)[name] = bind(method, node.query, errors)

    def __getattr__(self, name: str, _value: object = None) -> NoReturn:
        raise AttributeError(f"cannot access {name}: use a @query (in tests, node.read) or a @command")

    __setattr__ = __delattr__ = __getattr__


def bind(method: Any, send: Callable[..., Any], errors: Errors) -> Callable[..., Any]:
    def call(*arguments: Any, **named: Any) -> Any:
        try:
            return send(method(*arguments, **named), timeout=10)
        except trio_raft.MethodFailed as error:
            for kind in errors:
                if kind.__name__ == error.exception:
                    raise kind(str(error).partition(": ")[2]) from error
            raise

    return call
