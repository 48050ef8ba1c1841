"""Sixteen plain threads on each of three members write and read through faults: see ``plain_threads``."""

import random

import pytest

from tests.processes.plain_threads import checks
from tests.processes.plain_threads.cluster import FAULTS, run_cluster
from tests.support.extent import extent

pytestmark = pytest.mark.usefixtures("warm_starts")


async def run_and_check(directory, faults, machine, *, inline_writes=False, mutant=None):
    options = {"machine": machine, "inline_writes": inline_writes, "mutant": mutant}
    return checks.check(await run_cluster(directory, 0, random.Random(random.random()), faults, **options))


@pytest.mark.alone  # A member must install each snapshot before the others have written the next.
@pytest.mark.parametrize(
    ("machine", "inline_writes", "faults"),
    [
        ("class", True, ["kills of a follower", "pauses of the leader", "partitions of the leader"]),
        ("sqlite", False, ["kills of the leader", "pauses of the leader", "partitions of a follower"]),
    ],
)
async def test_reads_keep_their_consistency_through_faults(tmp_path, machine, inline_writes, faults):
    """No read sees half a command.  Only stale reads miss writes, and they never go backwards (Q1, Q2, Q5)."""
    counts = await run_and_check(tmp_path, extent(faults, FAULTS), machine, inline_writes=inline_writes)
    assert counts["installed snapshots"] > 0


@pytest.mark.soak
@pytest.mark.parametrize(
    ("mutant", "machine", "finding"),
    [
        ("caller-skips-lease", "class", checks.NOT_LINEARIZABLE),
        ("caller-skips-lease", "sqlite", checks.NOT_LINEARIZABLE),
        ("caller-beside-apply", "class", checks.HALF_A_COMMAND),
    ],
)
async def test_the_checks_catch_a_mutant(tmp_path, mutant, machine, finding):
    faults = ["pauses of the leader", "long sleeps of the leader's event loop"]
    with pytest.raises(AssertionError, match=finding):
        await run_and_check(tmp_path, faults, machine, mutant=mutant)


def test_a_stale_read_may_go_backwards_only_beside_another_or_in_another_process():
    def read(count, began, ended, process="a"):
        return {"consistency": "stale", "count": count, "began": began, "ended": ended, "process": process}

    checks.check_stale_reads([read(2, 0, 2), read(1, 1, 3), read(0, 4, 5, process="b"), read(2, 4, 5)])
    with pytest.raises(AssertionError, match=checks.BACKWARDS):
        checks.check_stale_reads([read(2, 0, 2), read(1, 3, 4)])
