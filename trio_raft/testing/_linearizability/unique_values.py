"""Finds the values that a history writes only once, and the operations that saw them.

Such a value never returns once it is overwritten.  So all operations that saw it must come before the next write.

House rule: this decides only which orders ``search`` tries first, never whether an order is correct.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from contextlib import suppress
from typing import Any

from trio_raft.testing._linearizability import models
from trio_raft.testing._linearizability.history import Operation


def readers_by_state(
    model: models.Model[Any, Any], *, known: Sequence[Operation], unknown: Sequence[Operation]
) -> dict[Hashable, list[int]]:
    """For each state whose value is written only once: the positions in ``known`` of the operations that saw it."""
    if type(model) not in (models.Register, models.KeyValue):  # A subclass may give the actions another meaning.
        return {}
    initial = model.initial()
    first = initial[0] if initial else None
    writes = Counter([first])
    for operation in (*known, *unknown):
        action = operation.action
        if isinstance(action, models.Write | models.Put):
            writes[action.value] += 1
        elif isinstance(action, models.Delete):
            writes[None] += 1
        elif isinstance(action, models.CompareAndSwap) and operation.result:  # UNKNOWN is true: it may have written.
            writes[action.new] += 1
    readers = {value: list[int]() for value, count in writes.items() if count == 1}
    for number, operation in enumerate(known):
        action = operation.action
        with suppress(KeyError, TypeError):  # The value is not unique, or a result is not hashable.
            if isinstance(action, models.Read | models.Get):
                readers[operation.result].append(number)
            elif isinstance(action, models.CompareAndSwap) and operation.result is True:
                readers[action.expected].append(number)
    return {initial if value is first else (value,): numbers for value, numbers in readers.items()}
