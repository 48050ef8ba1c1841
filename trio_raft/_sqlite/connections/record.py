"""A *record* is what one method has written, as bytes.  This module defines them, and needs no ``sqlite3``.

It is a stream of msgpack, so that neither its writer nor its reader holds all rows as objects::

    [log time, seed of random(), [SQL text, ...]]
    for each step:    [number of its text, changed rows, has its last row failed?, answers]    [row, ...]

A *step* runs one statement for one or more *rows* of parameters.  Its *answers* are a stream, too: one for each call
that the statement has made to the program's functions and aggregates.

    the call has                 its answer is
    returned                     the result
    raised                       ``RAISED``
    also written, through SQL    [one of those, the steps of these writes]

A method that has written nothing has an empty record.

House rule: logs hold these bytes, so they must never change.
"""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import msgpack

Row = tuple[Any, ...] | dict[str, Any]

RAISED = ()


class Header(NamedTuple):
    time: float
    """What ``'now'`` means, in seconds since 1970."""
    seed: str
    """Empty if no statement has drawn a random number."""
    texts: Sequence[str]


class Step(NamedTuple):
    sql: str
    rows: Sequence[Row]
    changes: int | None
    """How many rows the step has changed; None if that may differ between members."""
    has_failed: bool
    answers: bytes


def items_in(stream: bytes) -> Iterator[Any]:
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=len(stream))
    unpacker.feed(stream)
    return iter(unpacker)


def read_record(record: bytes) -> tuple[Header, Iterator[Step]]:
    """Split a record that is not empty.  The steps are decoded one at a time."""
    items = items_in(record)
    header = Header(*next(items))
    return header, steps_in(items, header.texts)


def steps_in(items: Iterator[Any], texts: Sequence[str]) -> Iterator[Step]:
    number: int
    for number, changes, has_failed, answers in items:
        yield Step(texts[number], next(items), changes, has_failed, answers)
