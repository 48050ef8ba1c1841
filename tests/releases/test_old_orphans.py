"""Release 0.12.0 checks every foreign key at a switch, so it would stop at an orphan that later releases skip."""

import pytest

from tests.releases.orphan_member import NextFamilies
from tests.releases.test_class_upgrade import check_equal, reopen, start_founders
from tests.releases.test_rolling_upgrade import FOUNDERS, NEW, cluster, ports

__all__ = ["cluster", "ports"]

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("old", ["9e77a745"])
async def test_an_old_orphan_fails_an_unrelated_migration_until_the_last_member_is_upgraded(cluster, old):
    """No member stops, whichever release leads.  A snapshot after the switch keeps the way back open."""
    await start_founders(cluster, "Families", old, "orphan_member")
    await cluster.call("n1", "add_orphan")
    assert await cluster.call_all("orphans") == [1, 1, 1]

    cluster.machine = "NextFamilies"
    await reopen(cluster, "n1", NEW)
    await reopen(cluster, "n2", NEW)
    await reopen(cluster, "n3", old)
    for leader in "n3", "n1":
        await cluster.call(leader, "lead")
        refusal = await cluster.call(leader, "try_call", "migrate")
        await cluster.wait_writes()
        assert "foreign key" in refusal

    await reopen(cluster, "n3", NEW)
    assert await cluster.call("n1", "try_call", "migrate") is None
    for name in FOUNDERS:
        await cluster.call(name, "wait_snapshot", NextFamilies.state_version)

    await cluster.restart("n3", old)
    assert await cluster.call_all("orphans") == [1, 1, 1]
    await check_equal(cluster, compares_all=True)
    await cluster.check_nothing_is_lost()
