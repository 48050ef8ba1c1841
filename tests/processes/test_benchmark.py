"""The throughput benchmark prints its rows, and ends cleanly after Ctrl-C."""

import signal
import sys
from pathlib import Path

import pytest
import throughput

from tests.processes.programs import THROUGHPUT, run_program, start_program, wait_until_no_process_names

pytestmark = pytest.mark.processes


async def test_benchmark_rows(tmp_path: Path) -> None:
    """The last line is a list with one row for each number of callers, and concurrent callers share syncs."""
    ended = await run_program(THROUGHPUT, "--callers=1,16", "--seconds=0.3", "--json", f"--directory={tmp_path}")
    assert ended.status == 0, ended
    one, sixteen = ended.last_json
    assert (one["callers"], sixteen["callers"]) == (1, 16)
    for row in (one, sixteen):
        assert row["writes_per_second"] > 0
        assert row["p99_ms"] >= row["p50_ms"] > 0
        assert row["cpu_us_per_command"] > row["leader_cpu_us_per_command"] > 0
    assert one["entries_per_sync"] == pytest.approx(1, abs=0.2)
    assert sixteen["entries_per_sync"] > 2
    assert list(tmp_path.iterdir()) == []


async def test_benchmark_over_tls(tmp_path: Path) -> None:
    """With --tls, the nodes get certificates, and the benchmark measures the same."""
    ended = await run_program(THROUGHPUT, "--tls", "--callers=16", "--seconds=0.3", "--json", f"--directory={tmp_path}")
    assert ended.status == 0, ended
    [row] = ended.last_json
    assert row["writes_per_second"] > 0


async def test_benchmark_of_monitoring(tmp_path: Path) -> None:
    """With --monitoring, there is a row without scrapes, and one with them."""
    options = ("--monitoring", "--callers=4", "--seconds=1", "--json", f"--directory={tmp_path}")
    ended = await run_program(THROUGHPUT, *options)
    assert ended.status == 0, ended
    without, scraped = ended.last_json
    assert (without["scraped"], without["ratio"], scraped["scraped"]) == ("no", 1, "yes")
    assert scraped["ratio"] > 0


async def test_benchmark_interrupted(tmp_path: Path) -> None:
    """Ctrl-C ends the benchmark and its nodes, and removes its directory."""
    options = ("--callers=4", "--seconds=600", f"--directory={tmp_path}")
    async with start_program(THROUGHPUT, *options, with_errors=True) as program:
        await program.wait_for_output(" leads; ")
        assert await program.end_with(signal.SIGINT) == 130
    await wait_until_no_process_names(tmp_path)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("wrong", ["--callers=0", "--callers=many", "--seconds=-1", "--command-bytes=7"])
def test_benchmark_wrong_arguments(
    wrong: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A wrong argument ends the program with status 2, and is named."""
    monkeypatch.setattr(sys, "argv", ["throughput.py", wrong])
    with pytest.raises(SystemExit) as ended:
        throughput.read_arguments()
    assert ended.value.code == 2
    assert wrong.split("=", maxsplit=1)[0] in capsys.readouterr().err
