"""Real nodes in a process that reaches its limit of open files."""

import subprocess
import sys

import pytest

from tests.support.extent import extent

KINDS = ("plain", "class", "store", "database")


@pytest.mark.parametrize(
    ("kind", "size"),
    extent([("store", 1)], [(kind, size) for kind in KINDS for size in (1, 3)]),
)
def test_nodes_outlast_a_lack_of_descriptors(tmp_path, request, kind, size):
    """Each acknowledged write is on each member once, and the log is not flooded."""
    command = [sys.executable, "-m", "tests.support.without_descriptors", kind, str(size), tmp_path]
    done = subprocess.run(
        command, cwd=request.config.rootpath, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "too many open files" in done.stderr
    assert "no control socket" not in done.stderr
    assert "Traceback" not in done.stderr
