"""Where a machine finds the node that has it: for ``StateMachine.notify``, and to refuse changes from outside."""

from collections.abc import Callable, Hashable, Iterable
from contextvars import ContextVar

listeners: dict[int, Callable[[Hashable], object]] = {}
"""The callback for ``notify`` of each running machine, by ``id()``.  An attribute would become part of its state."""

EVERY_TOPIC: Hashable = object()
"""A special topic whose notification wakes all waiting queries of a database."""


def _nobody(topic: Hashable) -> None:
    hash(topic)  # Raises for a wrong topic, as a node would.


applying = ContextVar[Callable[[Hashable], object]]("applying", default=_nobody)
"""The ``notify`` callback of the node that is applying an entry.  Nested state machines reach their node through it."""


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
