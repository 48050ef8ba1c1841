"""A copy is encoded after commands have gone on, and still has the state of its moment."""

import random
import sys
from collections import deque
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Any

import pytest

import trio_raft
from tests.replicated.graphs import assert_same_graph, restored
from tests.replicated.node_snapshots import node_snapshot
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


ZERO = Decimal("0.00")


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
    for piece in node_snapshot(table):
        pieces.append(piece)
        table.disturb(len(pieces))
    assert len(pieces) > 3
    assert b"".join(node_snapshot(filled())) == b"".join(pieces) != b"".join(node_snapshot(table))


def test_commands_after_the_capture_do_not_change_a_digest():
    table = filled()
    captured = host_of(table).capture_for_digest()
    table.disturb(0)
    assert to_the_end(parts_of(host_of(filled()).capture_for_digest())) == to_the_end(parts_of(captured))


def test_a_foreign_zone_is_read_during_the_copy():
    table = Table()
    zone = Zone()
    table.rows[0] = datetime(2020, 1, 1, tzinfo=zone)
    expected = b"".join(node_snapshot(table))
    pieces = node_snapshot(table)
    zone.offset = None
    assert expected == b"".join(pieces)
    with pytest.raises(ValueError, match=r"Table\.rows\[0\] cannot be saved.*no offset"):
        node_snapshot(table)


@pytest.mark.parametrize("number", [2, 3])
def test_leaves_that_were_put_off_stay_shared(number):
    """Each is met in a column of its own class, in one with None, and in a mixed one."""
    prices = [Decimal(n) for n in range(3000)]
    table = Table()
    table.rows = {0: list(range(5000)), 1: ([*prices, ZERO],), 2: [[[None, *prices]]], 3: [[[[[], *prices, 1]]]]}
    object.__setattr__(table, "_raft_format", number)
    replica = restored(table)
    assert_same_graph(table, replica)
    [alone], [[with_none]], [[[mixed]]] = (replica.rows[key] for key in (1, 2, 3))
    assert [*map(id, alone[:-1])] == [*map(id, with_none[1:])] == [*map(id, mixed[1:-1])]
    assert (alone[-1] is ZERO) == (number == 3)


def test_a_copy_that_nobody_reads_is_freed_in_steps():
    table = Table()
    table.rows[0] = ["a text"] * 400_000
    before = sys.getrefcount(table.rows[0][0])
    steps = host_of(table).copier.in_steps(lambda: None)
    held = [sys.getrefcount(table.rows[0][0]) - before for _ in steps]
    assert max(held) > 390_000
    assert max(earlier - later for earlier, later in zip(held, [*held[1:], 0], strict=True)) < 100_000


def steps_of_a_check(value):
    table = Table()
    table.rows[0] = value
    return len(list(host_of(table).copier.in_steps(lambda: None)))


def test_a_small_but_deep_state_is_copied_without_a_pause():
    chain = []
    for _ in range(100):
        chain = [chain]
    assert steps_of_a_check(chain) == 0


def test_the_steps_of_a_copy_do_not_depend_on_addresses():
    """Or a simulation would not repeat.  Each of the sparse objects has a page of its own."""
    dense = [bytearray(1) for _ in range(1500)]
    sparse = [bytearray(1) for _ in range(450_000)][::300]
    assert steps_of_a_check(dense) == steps_of_a_check(sparse)
