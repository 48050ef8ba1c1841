"""The history of a run: what the clients called, and which results they got.

A ``History`` is recorded during the run, and ``check_linearizable`` checks it afterwards.  A call can end in three
ways::

    call = history.begin("client 1", "x", Write(3))
    call.complete(result)      the client got this result
    call.fail()                the operation certainly had no effect: it is removed from the history
    (neither)                  unknown: it may have taken effect, may do so later, or never

House rule: the order of operations is defined by event numbers.  Each start and each end of a call gets the next
number.  The times in seconds are only for the reader, because several events can have the same virtual time.
"""

import enum
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, Final, overload

import attrs


class Unknown(enum.Enum):
    """The type of ``UNKNOWN``."""

    UNKNOWN = "unknown"

    def __repr__(self) -> str:
        return "unknown"


UNKNOWN: Final = Unknown.UNKNOWN
"""The result of an operation if its client got no answer."""


MAX_VALUE_CHARS = 120
"""The length in characters beyond which the description of an action or a result is shortened."""


@attrs.frozen
class Operation:
    """One call of a client.  If it took effect, it did so at one moment between its start and its end."""

    client: str
    key: Hashable
    """The object that the operation uses.  Each key is checked separately."""
    action: Hashable
    """The operation in terms of the model, for example ``Write(3)``."""
    invoked: int
    """The sequence number of the call's start, among all starts and ends in the history."""
    returned: int | None = None
    """The sequence number of the call's end, among all starts and ends in the history; None without an answer."""
    result: Any = UNKNOWN
    invoked_at: float = 0.0
    """Time of the start, in seconds on the history's clock."""
    returned_at: float | None = None

    def __str__(self) -> str:
        end = "?" if self.returned is None else self.returned
        said = f"{shortened(self.action)} on {self.key!r} -> {shortened(self.result)}"
        return f"{self.client}: {said} (events {self.invoked} to {end})"


class History:
    """The operations of all clients, in the order of their starts.

    ``now`` returns the time for ``describe``; without it the event numbers are used.
    """

    def __init__(self, now: Callable[[], float] | None = None) -> None:
        self._now = now
        self._events = 0
        self._operations: dict[int, Operation] = {}
        """The operations, keyed by the event number of their start, and so in the order in which they began."""

    def begin(self, client: str, key: Hashable, action: Hashable) -> "Call":
        """Record the start of an operation.

        TypeError: ``key`` or ``action`` is not hashable; use an ``attrs.frozen`` class with hashable fields.
        """
        hash((key, action))
        number, time = self._next_event()
        self._operations[number] = Operation(client, key, action, number, invoked_at=time)
        return Call(self, number)

    def keys(self) -> list[Hashable]:
        """All keys, in the order of their first operations."""
        return list(dict.fromkeys(operation.key for operation in self))

    def of_key(self, key: Hashable) -> list[Operation]:
        """The operations on one key.  ``check_linearizable`` accepts this list, too."""
        return [operation for operation in self if operation.key == key]

    def describe(self) -> str:
        """One line for each operation, in the order of their starts."""
        return describe(self)

    def __iter__(self) -> Iterator[Operation]:
        return iter(list(self._operations.values()))

    def __len__(self) -> int:
        return len(self._operations)

    @overload
    def __getitem__(self, place: int) -> Operation: ...
    @overload
    def __getitem__(self, place: slice) -> list[Operation]: ...
    def __getitem__(self, place: int | slice) -> Operation | list[Operation]:
        return list(self._operations.values())[place]

    # ------------------------------------------------------------------------------------ called by Call

    def end(self, number: int, result: object) -> None:
        """Record the result of the operation whose start has the event number ``number``."""
        operation = self._open(number)
        returned, time = self._next_event()
        self._operations[number] = attrs.evolve(operation, returned=returned, returned_at=time, result=result)

    def forget(self, number: int) -> None:
        """Remove the operation whose start has the event number ``number``, because it had no effect."""
        self._open(number)
        del self._operations[number]

    def _open(self, number: int) -> Operation:
        operation = self._operations.get(number)
        if operation is None:
            raise RuntimeError(f"the call of event {number} has failed already; a call can end only once")
        if operation.returned is not None:
            raise RuntimeError(f"this call has ended already: {operation}; a call can end only once")
        return operation

    def _next_event(self) -> tuple[int, float]:
        self._events += 1
        return self._events, float(self._events) if self._now is None else self._now()


@attrs.frozen(eq=False)
class Call:
    """A running operation, made by ``History.begin``.  If it never ends, its result stays unknown.

    Ending it twice raises RuntimeError.
    """

    _history: History
    _number: int

    def complete(self, result: object = None) -> None:
        """Record the result.  A refusal that the model knows, such as False for a failed swap, is a result."""
        self._history.end(self._number, result)

    def fail(self) -> None:
        """Remove the operation: it certainly has no effect, now or later.

        Do not use this after a timeout or a lost connection, because then the outcome is unknown.
        """
        self._history.forget(self._number)


def shortened(value: object) -> str:
    """The repr of a value, shortened in the middle: the last entries of a list that grows are important."""
    text = repr(value)
    return (
        text if len(text) <= MAX_VALUE_CHARS else f"{text[: MAX_VALUE_CHARS // 2]} ... {text[-MAX_VALUE_CHARS // 2 :]}"
    )


def describe(operations: Iterable[Operation]) -> str:
    """One aligned line for each operation: times, client, key, action and result."""
    rows = [
        (
            f"{operation.invoked_at:.6g}",
            "?" if operation.returned_at is None else f"{operation.returned_at:.6g}",
            operation.client,
            repr(operation.key),
            f"{shortened(operation.action)} -> {shortened(operation.result)}",
        )
        for operation in operations
    ]
    if not rows:
        return "(no operations)"
    begin, end, client, key = (max(len(row[column]) for row in rows) for column in range(4))
    return "\n".join(
        f"{row[0]:>{begin}} to {row[1]:>{end}}  {row[2]:<{client}}  {row[3]:<{key}}  {row[4]}" for row in rows
    )
