"""Where a machine finds the node that has it: for ``StateMachine.notify``, and to refuse changes from outside."""

from collections.abc import Callable, Hashable, Iterable
from contextvars import ContextVar

listeners: dict[int, Callable[[Hashable], object]] = {}
"""By the ``id()`` of each machine that a node runs.  An attribute would become a part of the machine's state."""

EVERY_TOPIC: Hashable = object()
"""Wakes all waiting queries of a database."""


def _nobody(topic: Hashable) -> None:
    hash(topic)  # Raises for a wrong topic, as a node would.


applying = ContextVar[Callable[[Hashable], object]]("applying", default=_nobody)
"""The listener of the node that is applying an entry.  It hears the machines inside that node's machine."""


def add_listener(machines: Iterable[object], listener: Callable[[Hashable], object]) -> None:
    listeners.update(dict.fromkeys(map(id, machines), listener))


def remove_listener(machines: Iterable[object]) -> None:
    for machine in machines:
        listeners.pop(id(machine), None)


def is_applying() -> bool:
    return applying.get() is not _nobody


def is_run_by_node(machine: object) -> bool:
    return id(machine) in listeners


def is_off_limits(machine: object) -> bool:
    """Does a node run this machine, while the calling code is not applying an entry?"""
    return id(machine) in listeners and applying.get() is _nobody
