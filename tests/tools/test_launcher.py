"""The entry point of the command."""

import subprocess
import sys

import pytest

from trio_raft._cli import launcher

pytestmark = pytest.mark.real_clock

INTERRUPTED_IMPORT = """
import runpy, sys

class Interrupt:
    def find_spec(self, name, *_):
        if name == "trio":
            raise KeyboardInterrupt

sys.meta_path.insert(0, Interrupt())
sys.exit(runpy.run_path(sys.argv[1])["launch"]())
"""


def test_ctrl_c_during_the_imports_gives_one_line():
    command = [sys.executable, "-c", INTERRUPTED_IMPORT, launcher.__file__]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (ended.returncode, ended.stderr) == (130, "interrupted\n")
