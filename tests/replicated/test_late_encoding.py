"""A copy is encoded after commands have gone on, and still has the state of its moment."""

import random
from collections import deque
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Any

import pytest

import trio_raft
from trio_raft._classes.snapshots import to_the_end
from trio_raft._server.machine.host import host_of
from trio_raft._values.digest_parts import parts_of


@dataclass(frozen=True)
class Row:
    price: Decimal
    at: datetime
    parts: list[Any]


class Table(trio_raft.Replicated):
    rows: dict[int, Any] = {}

    @trio_raft.command
    def disturb(self, seed: int) -> None:
        for key in random.Random(seed).sample(list(self.rows), 50):
            row = self.rows.pop(key)
            nested, members, queue, data, shared = row.parts
            nested[0].append(key)
            members.add(-key)
            queue.appendleft(key)
            data.append(1)
            shared.append(key)
            self.rows[key] = Row(row.price + 1, row.at + timedelta(1), row.parts)


class Zone(tzinfo):
    offset = timedelta(hours=1)

    def utcoffset(self, _):
        return self.offset


def filled():
    table = Table()
    shared = []
    for n in range(500):
        parts = [[[n]], {n}, deque([n]), bytearray(2), shared]
        table.rows[n] = Row(Decimal(n), datetime.fromtimestamp(n, UTC), parts)
    return table


def test_commands_between_the_pieces_do_not_change_a_snapshot():
    table = filled()
    pieces = []
    for piece in table.snapshot():
        pieces.append(piece)
        table.disturb(len(pieces))
    assert len(pieces) > 3
    assert b"".join(filled().snapshot()) == b"".join(pieces) != b"".join(table.snapshot())


def test_commands_after_the_capture_do_not_change_a_digest():
    table = filled()
    captured = host_of(table).capture_for_digest()
    table.disturb(0)
    assert to_the_end(parts_of(host_of(filled()).capture_for_digest())) == to_the_end(parts_of(captured))


def test_a_foreign_zone_is_read_during_the_copy():
    table = Table()
    zone = Zone()
    table.rows[0] = datetime(2020, 1, 1, tzinfo=zone)
    expected = b"".join(table.snapshot())
    pieces = table.snapshot()
    zone.offset = None
    assert expected == b"".join(pieces)
    with pytest.raises(ValueError, match=r"Table\.rows\[0\] cannot be saved.*no offset"):
        table.snapshot()
