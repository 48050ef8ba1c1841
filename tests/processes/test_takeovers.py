"""A new process takes over a member's directory and storage, while the old one still serves writes."""

import json
import subprocess
import sys

import pytest

from tests.processes.programs import ROOT
from tests.support.extent import extent

pytestmark = pytest.mark.usefixtures("warm_starts")


@pytest.mark.parametrize(
    ("machine", "size", "takeovers"),
    [("sqlite", 1, extent(4, 300)), *extent([], [("hand-written", 1, 60), ("sqlite", 3, 40)])],
)
def test_a_takeover_applies_nothing_twice_and_skips_nothing(machine, size, takeovers):
    """Half of the predecessors get SIGTERM, and half SIGKILL.  No successor builds its database again (S8)."""
    command = [sys.executable, "-m", "tests.processes.takeovers", machine, str(takeovers), f"--size={size}"]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    counts = json.loads(ended.stdout)
    assert counts["takeovers by SIGTERM"] == counts["takeovers by SIGKILL"] == takeovers // 2
