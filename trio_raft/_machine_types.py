"""The types of commands and results that a state machine declares."""

import inspect
from typing import Any, TypeVar, cast, get_args, get_origin

from trio_raft._errors import ConfigurationError
from trio_raft.abc import StateMachine

Machine = StateMachine[Any, Any] | type[StateMachine[Any, Any]]
"""A state machine or its class."""


def result_type(machine: Machine) -> Any:
    """The declared type of a machine's results; ``Any`` if there is none."""
    declared = _declared_types(machine)
    return machine.result_type or (declared[1] if declared else Any)


def command_type(machine: StateMachine[Any, Any]) -> Any:
    """The type of a machine's commands: its ``command_type``, or the one in its class statement.

    Raises ConfigurationError if there is neither, if ``apply`` is async, and for anything but a StateMachine.
    """
    if isinstance(machine, type):
        raise ConfigurationError("", f"pass an instance of the state machine, {machine.__name__}(), not the class")
    if not isinstance(cast("object", machine), StateMachine):
        raise ConfigurationError(
            "",
            f"the state machine must be an instance of a class that is derived from trio_raft.StateMachine, not of "
            f"{type(machine).__name__}",
        )
    if inspect.iscoroutinefunction(machine.apply):
        raise ConfigurationError(
            "",
            f"{type(machine).__name__}.apply must be a plain function, not async: its result may depend only on the "
            f"state and the command",
        )
    return declared_command_type(machine)


def declared_command_type(machine: Machine) -> Any:
    """``command_type`` without its other checks."""
    if machine.command_type is not None:
        return machine.command_type
    if declared := _declared_types(machine):
        return declared[0]
    name = (machine if isinstance(machine, type) else type(machine)).__name__
    raise ConfigurationError(
        "",
        f"the class {name} does not say the type of its commands: derive it from "
        f"trio_raft.StateMachine[Command, Result], or set its command_type",
    )


def _declared_types(machine: Machine) -> tuple[Any, ...]:
    """The types of commands and results in the machine's class statement; empty if it does not say them."""
    for cls in (machine if isinstance(machine, type) else type(machine)).__mro__:
        for base in cls.__dict__.get("__orig_bases__", ()):
            if get_origin(base) is StateMachine and not isinstance(get_args(base)[0], TypeVar):
                return get_args(base)
    return ()
