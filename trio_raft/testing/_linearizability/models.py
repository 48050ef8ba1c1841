"""Models: how an object behaves when one client at a time uses it.  The history of a run is compared with a model.

A model is a state machine without servers.  It defines the first state, and the state after each operation, given the
result that the client saw.  Write your own in a few lines::

    class Counter(Model[int, Increment | Read]):
        def initial(self):
            return 0

        def step(self, state, action, result):
            after = state + 1 if isinstance(action, Increment) else state
            return after if result in (UNKNOWN, after) else None

This module has ``Register``, ``KeyValue`` and ``AppendList``, with their actions.  They ignore the results of plain
writes; only reads and compare-and-swaps say something about the state.

House rule: a model is a pure function.  ``step`` may be called in any order, also for states that never existed.
"""

import abc
from collections.abc import Hashable
from typing import Any, Generic, TypeVar

import attrs

from trio_raft.testing._linearizability.history import UNKNOWN, Operation

StateT = TypeVar("StateT")
ActionT = TypeVar("ActionT")


class Model(abc.ABC, Generic[StateT, ActionT]):
    """The sequential behaviour of an object.  ``initial`` and ``step`` are required; the other methods speed up the
    check.

    States are hashable, immutable, and not None.
    """

    @abc.abstractmethod
    def initial(self) -> StateT:
        """The state before the first operation."""

    @abc.abstractmethod
    def step(self, state: StateT, action: ActionT, result: Any) -> StateT | None:
        """The state after ``action``, or None if ``action`` cannot return this result in this state.

        ``result`` is ``UNKNOWN`` if the client got no answer; then any result is possible.
        """

    def key(self, operation: Operation) -> Hashable:
        """The object that an operation uses.  Each object is checked separately.

        Default: the key in the history.  Return a constant if your operations use several keys.
        """
        return operation.key

    def only_read(self, action: ActionT, result: Any) -> bool:  # noqa: ARG002 (for subclasses)
        """Whether an action with this result never changes the state.  Return False if in doubt.

        True for reads, and for a failed compare-and-swap.
        """
        return False

    def observed(self, action: ActionT, result: Any) -> StateT | None:  # noqa: ARG002 (for subclasses)
        """The state that the action must have found to return this result, if there is only one; otherwise None."""
        return None

    def can_reach(self, state: StateT, later: StateT) -> bool:  # noqa: ARG002 (for subclasses)
        """Whether the object can get from one state to the other.  Return True if in doubt.

        ``check_linearizable`` skips states from which the next observed state cannot be reached.  For a list that only
        grows this is essential: otherwise the check tries all orders of its entries.
        """
        return True


# ------------------------------------------------------------------------------------ register


@attrs.frozen
class Read:
    """Returns the value of the register, or all entries of the list."""


@attrs.frozen
class Write:
    """Set the value of the register.  Its result is ignored."""

    value: Hashable


@attrs.frozen
class CompareAndSwap:
    """Set ``new`` if the value is ``expected``.  Returns whether it did."""

    expected: Hashable
    new: Hashable


class Register(Model[tuple[Hashable], Read | Write | CompareAndSwap]):
    """The model of a single value, which starts as ``initial``.

    Actions: ``Read``, ``Write`` and ``CompareAndSwap``.
    """

    def __init__(self, initial: Hashable = None) -> None:
        self._initial = initial

    def initial(self) -> tuple[Hashable]:
        return (self._initial,)  # in a tuple, because the value may be None and a state may not

    def step(
        self, state: tuple[Hashable], action: Read | Write | CompareAndSwap, result: Any
    ) -> tuple[Hashable] | None:
        match action:
            case Read():
                return state if result is UNKNOWN or result == state[0] else None
            case Write(value):
                return (value,)
            case CompareAndSwap(expected, new):
                swapped = state[0] == expected
                return _after_swap((new,) if swapped else state, swapped, result)
        raise _not_known(self, action, "Read, Write and CompareAndSwap")

    def only_read(self, action: Read | Write | CompareAndSwap, result: Any) -> bool:
        return isinstance(action, Read) or (isinstance(action, CompareAndSwap) and not result)


# ------------------------------------------------------------------------------------ key-value


@attrs.frozen
class Get:
    """Returns the value of the key, or None without one."""


@attrs.frozen
class Put:
    """Set the value of the key.  Its result is ignored."""

    value: Hashable


@attrs.frozen
class Delete:
    """Remove the key.  Its result is ignored."""


class KeyValue(Model[tuple[Hashable, ...], Get | Put | Delete | CompareAndSwap]):
    """A map, empty at first.  Actions: ``Get``, ``Put``, ``Delete`` and ``CompareAndSwap``.

    For a compare-and-swap, a missing key has the value None.
    """

    def initial(self) -> tuple[Hashable, ...]:
        return ()

    def step(
        self, state: tuple[Hashable, ...], action: Get | Put | Delete | CompareAndSwap, result: Any
    ) -> tuple[Hashable, ...] | None:
        found = state[0] if state else None
        match action:
            case Get():
                return state if result is UNKNOWN or result == found else None
            case Put(value):
                return (value,)
            case Delete():
                return ()
            case CompareAndSwap(expected, new):
                swapped = found == expected
                return _after_swap((new,) if swapped else state, swapped, result)
        raise _not_known(self, action, "Get, Put, Delete and CompareAndSwap")

    def only_read(self, action: Get | Put | Delete | CompareAndSwap, result: Any) -> bool:
        return isinstance(action, Get) or (isinstance(action, CompareAndSwap) and not result)


# ------------------------------------------------------------------------------------ append list


@attrs.frozen
class Append:
    """Append a value to the list.  Its result is ignored."""

    value: Hashable


class AppendList(Model[tuple[Hashable, ...], Read | Append]):
    """A list that only grows, empty at first.  Actions: ``Read``, which returns all entries, and ``Append``.

    One read shows all writes, so this finds lost, repeated and reordered writes with fewer reads than a register.
    """

    def initial(self) -> tuple[Hashable, ...]:
        return ()

    def step(self, state: tuple[Hashable, ...], action: Read | Append, result: Any) -> tuple[Hashable, ...] | None:
        match action:
            case Read():
                return state if result is UNKNOWN or tuple(result) == state else None
            case Append(value):
                return (*state, value)
        raise _not_known(self, action, "Read and Append")

    def only_read(self, action: Read | Append, result: Any) -> bool:  # noqa: ARG002 (a read is one whatever it returns)
        return isinstance(action, Read)

    def observed(self, action: Read | Append, result: Any) -> tuple[Hashable, ...] | None:
        return tuple(result) if isinstance(action, Read) else None

    def can_reach(self, state: tuple[Hashable, ...], later: tuple[Hashable, ...]) -> bool:
        return later[: len(state)] == state


# ------------------------------------------------------------------------------------ helpers


def _after_swap(state: StateT, swapped: bool, result: Any) -> StateT | None:
    return state if result is UNKNOWN or result == swapped else None


def _not_known(model: Model[Any, Any], action: object, known: str) -> TypeError:
    return TypeError(f"{type(model).__name__} does not support the action {action!r}, only {known}")
