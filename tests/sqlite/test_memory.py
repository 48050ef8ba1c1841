"""A connection lasts for months, so nothing may stay behind when the node uses it."""

import sqlite3
import weakref
from gc import get_objects

import pytest

from tests.sqlite.machines import Sql

pytestmark = pytest.mark.real_clock

TABLES = "".join(f"create table t{number} (n);" for number in range(100))
UNSWEPT = 450
"""Python drops the dead references of a connection after each 200 cursors."""


class WithRows(Sql):
    migrations = (TABLES,)

    def connection_opened(self, db):
        db.row_factory = sqlite3.Row


def dead_references():
    return sum(type(each) is weakref.ref and each() is None for each in get_objects())


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("use", "times"),
    [(lambda node: node.verify(), 8), (lambda node: node.read(lambda _machine: None), 800)],
    ids=["digests", "reads without SQL"],
)
async def test_a_member_keeps_no_reference_for_each_cursor(one_node, path, use, times):
    async with one_node(WithRows(path)) as node:
        await node.propose(Sql.run("insert into t0 values (1)"))
        before = dead_references()
        for _ in range(times):
            await use(node)
        assert dead_references() - before < UNSWEPT
