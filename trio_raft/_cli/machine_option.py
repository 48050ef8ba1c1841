"""Loads the user's state machine class, which ``--machine module:Class`` names."""

import inspect
from functools import partial
from typing import Any, TypeGuard

from trio_raft._cli.references import load_reference
from trio_raft._errors import ConfigurationError
from trio_raft._settings.mistakes import must_be
from trio_raft.abc import StateMachine


def load_machine_class(reference: str) -> type[StateMachine[Any, Any]]:
    """Import the state machine class that ``reference`` names as ``module:Class``.  Raises ConfigurationError."""
    module, _, name = reference.partition(":")
    if not all(module.split(".")) or not all(part.isidentifier() for part in name.split(".")):
        raise must_be("machine", "MODULE:CLASS, such as blog:Blog for the class Blog in blog.py", reference)
    if module.endswith(".py") or "/" in module:
        raise must_be("machine", "MODULE:CLASS with a module's name, such as blog:Blog, and no file's path", reference)
    found = load_reference(reference, partial(ConfigurationError, "machine"))
    if not _is_machine_class(found):
        problem = f"{reference} is no class that derives from trio_raft.ReplicatedSQLite, Replicated or StateMachine"
        raise ConfigurationError("machine", f"{problem}. Name such a class, not an instance or a function")
    if inspect.isabstract(found):
        raise ConfigurationError("machine", f"{reference} is abstract. Name the class that derives from it")
    return found


def _is_machine_class(found: object) -> TypeGuard[type[StateMachine[Any, Any]]]:
    return isinstance(found, type) and issubclass(found, StateMachine)
