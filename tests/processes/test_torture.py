"""The torture program with real power cuts, where the machine allows them."""

import json
import signal
from pathlib import Path

import pytest

from tests.processes.programs import ROOT, start_program, wait_until_no_process_names
from tests.support.extent import extent
from tests.support.warm_starts import FILLS_SEGMENTS
from tests.torture.tally import CONTROL_RUN

pytestmark = pytest.mark.usefixtures("warm_starts")

TORTURE = ROOT / "tests" / "torture" / "__main__.py"


@pytest.fixture(autouse=True)
def real_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    """The power cuts must meet the same writes as in production."""
    monkeypatch.setenv(FILLS_SEGMENTS, "1")


@pytest.mark.alone
async def test_interrupted_run(tmp_path: Path) -> None:
    """The control run loses writes and the faults lose none. SIGTERM then ends everything, and leaves no file and no
    process.
    """
    options = ("--minutes=60", "--only=nodes", "--json", f"--directory={tmp_path}")
    async with start_program(TORTURE, *options) as program:
        await program.wait_until(lambda output: output.count("acknowledged") > extent(1, 2))
        program.process.send_signal(signal.SIGTERM)
        await program.wait_until(lambda output: '"status"' in output and output.endswith("\n"))
        assert await program.process.wait() == 130, program.output
    result = json.loads(program.output.splitlines()[-1])
    assert result["error"] == "interrupted"
    found = result["nodes"]
    assert found["total"]["lost"] == 0
    assert found["total"]["acknowledged"] > 0
    assert found["control_detected"] is (CONTROL_RUN not in found["skipped"])
    assert list(tmp_path.iterdir()) == []
    await wait_until_no_process_names(tmp_path)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("subject", "minutes", "counted"),
    [
        ("store", 0.1, ("batches", "lock handovers", "jobs finished", "snapshots")),
        ("sqlite", 0.01, ("rejected transfers", "totals", "integrity checks", "snapshots")),
    ],
)
async def test_short_run(tmp_path: Path, subject: str, minutes: float, counted: tuple[str, ...]) -> None:
    """The control run loses writes. Then the cluster keeps all its promises, and its load has done everything."""
    options = (f"--minutes={minutes}", f"--only={subject}", "--json", f"--directory={tmp_path}")
    async with start_program(TORTURE, *options) as program:
        while '"status"' not in program.output:
            await program.wait_until(lambda output, old=program.output: output != old and output.endswith("\n"))
        status = await program.process.wait()
    result = json.loads(program.output.splitlines()[-1])
    assert (status, result["error"]) == (0, "")
    found = result[subject]
    assert found["total"]["lost"] == 0
    assert all(found["counts"][what] > 0 for what in counted)
    assert found["control_detected"] is (CONTROL_RUN not in found["skipped"])
    assert list(tmp_path.iterdir()) == []
    await wait_until_no_process_names(tmp_path)
