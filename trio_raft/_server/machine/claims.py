"""Each state machine belongs to one node, which gets it empty."""

import weakref
from typing import Any

from trio_raft._calls.machine_types import Host
from trio_raft._errors import ConfigurationError
from trio_raft._server.machine.stored_data import require_defaults
from trio_raft.abc import StateMachine

_claimed: "weakref.WeakValueDictionary[int, StateMachine[Any, Any]]" = weakref.WeakValueDictionary()
"""By ``id()``: the machines that nodes have or had.  A machine may define ``__eq__``, so a set could not hold it."""


def claim_machine(machine: StateMachine[Any, Any]) -> None:
    """Reserve a machine for one node.  Raises ConfigurationError if a node has it, or had it before.

    A node applies its whole log to an empty machine.  In a used one, every command would count twice.
    """
    for each in with_guest(machine):
        if id(each) in _claimed:
            name = type(each).__name__
            raise ConfigurationError(
                "",
                f"this {name} was already passed to a node, and holds its state. Each node fills an empty state "
                f"machine from its log: pass a new one to each open_node, for example {name}()",
            )
    require_defaults(machine)
    _claimed.update({id(each): each for each in with_guest(machine)})


def release_machine(machine: StateMachine[Any, Any]) -> None:
    """Another node may have it: this one did not start, or the machine stores its state itself."""
    for each in with_guest(machine):
        _claimed.pop(id(each), None)


def with_guest(machine: StateMachine[Any, Any]) -> list[StateMachine[Any, Any]]:
    return [machine.own, machine] if isinstance(machine, Host) else [machine]
