"""This module ensures that each state machine belongs to one node, which gets it empty."""

import weakref
from typing import Any

from trio_raft._errors import ConfigurationError
from trio_raft._server.machine.host import MachineHost
from trio_raft.abc import StateMachine

_claimed: "weakref.WeakValueDictionary[int, StateMachine[Any, Any]]" = weakref.WeakValueDictionary()
"""By ``id()``: the machines that nodes have or had.  A machine may define ``__eq__``, so a set could not hold it."""


def claim_machine(host: MachineHost) -> None:
    """Reserve a machine for one node.  Raises ConfigurationError if a node has it, or had it before.

    A node applies its whole log to an empty machine.  In a used one, every command would count twice.
    """
    for each in host.machines:
        if id(each) in _claimed:
            name = type(each).__name__
            raise ConfigurationError(
                "",
                f"this {name} was already passed to a node, and holds its state. Each node fills an empty state "
                f"machine from its log: pass a new one to each open_node, for example {name}()",
            )
    host.require_new()
    _claimed.update({id(each): each for each in host.machines})


def release_machine(host: MachineHost) -> None:
    """Let another node use this state machine, because this node did not start, or the machine has its own storage."""
    for each in host.machines:
        _claimed.pop(id(each), None)
