"""A local caller's flat rows are copied without encoding, but their classes are checked as for a client."""

from dataclasses import dataclass

import pytest

import trio_raft
from trio_raft._values.tables import ROWS_AT_ONCE
from trio_raft.testing import ClusterSettings, running_cluster


@dataclass
class Credit:
    account: str
    amount: int


@dataclass
class Debit:
    account: str
    amount: int


@pytest.mark.slow
@pytest.mark.parametrize("base", [trio_raft.Replicated, trio_raft.ReplicatedSQLite])
async def test_a_row_of_another_class_with_the_same_fields_is_refused(base, autojump_clock):
    class Ledger(base):
        if base is trio_raft.ReplicatedSQLite:
            migrations = ("create table unused (a)",)

        @trio_raft.query
        def rows(self, right: int, wrong: int) -> list[Credit]:
            return [Credit("ada", 1)] * right + [Debit("ada", 1)] * wrong

    async with running_cluster(Ledger, ClusterSettings(max_clients=1)) as cluster, cluster.open_client() as client:
        for caller in client, await cluster.wait_leader():
            for right in 0, 1, ROWS_AT_ONCE + 1:
                assert [Credit("ada", 1)] * right == await caller.query(Ledger.rows(right, 0))
                with pytest.raises(TypeError, match="does not have the declared type"):
                    await caller.query(Ledger.rows(right, 1))
