"""This checkout writes the samples of ``tests/golden/`` anew, and the last release opens them whole."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

OLD, NEW = "9445ab2f", None


@pytest.mark.parametrize(
    ("writer", "sample"),
    [
        ("busy_store", "stores/new_own"),
        ("busy_programs", "classes/new_killed"),
        ("busy_programs", "databases/new"),
        ("doubting_programs", "doubts/new_database_killed"),
        pytest.param("busy_store", "stores/new", marks=pytest.mark.soak),
        pytest.param("busy_programs", "classes/new", marks=pytest.mark.soak),
        pytest.param("busy_programs", "databases/new_killed", marks=pytest.mark.soak),
        pytest.param("doubting_programs", "doubts/new_class", marks=pytest.mark.soak),
        pytest.param("doubting_programs", "doubts/new_class_killed", marks=pytest.mark.soak),
        pytest.param("doubting_programs", "doubts/new_database", marks=pytest.mark.soak),
    ],
)
def test_release_opens_what_this_checkout_has_stored(writer, sample, python_of, tmp_path):
    archive = tmp_path / f"{sample}.tar.xz"
    archive.parent.mkdir()

    def run(module, release):
        command = [sys.executable, "-m", module, archive]
        return subprocess.check_output(command, text=True, timeout=120, **python_of(release))

    run(f"tests.golden.{writer}", NEW)
    package = run("tests.releases.sample_reader", OLD)
    assert Path(package).is_relative_to(python_of(OLD)["cwd"])
