"""Very short runs of the benchmarks of a class.  The figures must be there, but their values depend on the machine."""

import pytest
from comparison.systems import BENCHMARKS

from tests.processes.programs import run_program

pytestmark = pytest.mark.processes


@pytest.mark.usefixtures("warm_starts")
async def test_each_load_has_the_times_of_both_checkouts():
    options = [f"--baseline={BENCHMARKS.parent}", "--state=defaultdict", "--keys=10", "--rounds=1", "--json"]
    ended = await run_program(BENCHMARKS / "class_cpu.py", *options)
    assert ended.status == 0, ended
    assert [row["load"] for row in ended.last_json] == ["write", "64-writes", "snapshot", "digest", "restore"]
    assert all(row["ms"] > 0 and row["baseline_ms"] > 0 for row in ended.last_json)


@pytest.mark.soak
async def test_each_state_has_its_memory_before_and_after_a_restore():
    ended = await run_program(BENCHMARKS / "class_memory.py", "--keys=10", "--json")
    assert ended.status == 0, ended
    assert [row["state"] for row in ended.last_json if row["figure"] > 0] == ["records", "dicts"]
