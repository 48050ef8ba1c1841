"""The operator's commands for the store, against ``trio-raft serve`` of a release that lacks their calls."""

import subprocess
import sys

import pytest

from tests.support.ports import held_ports

pytestmark = pytest.mark.processes

TOOL = [sys.executable, "-m", "trio_raft"]
ID = "0000000000000001-0000000000000001"


@pytest.mark.parametrize(
    ("release", "refused"),
    [
        ("4e4a419", ["locks", f"queue requeue {ID}", "delete --prefix --yes a"]),
        ("8f1b4dd2", ["usage a", "clients", "namespace list", "namespace block shop"]),
    ],
)
def test_commands_work_or_ask_for_an_upgrade(tmp_path, python_of, release, refused):
    def call(words):
        command = [*TOOL, *words.split(), *address, "--timeout", "30"]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, **python_of(None))

    with held_ports() as (port,):
        address = "--address", f"127.0.0.1:{port}"
        with subprocess.Popen([*TOOL, "serve", *address, "--data-directory", tmp_path], **python_of(release)) as old:
            try:
                for words in ("quota 1GiB", "queue push mail ann"):
                    assert call(words).returncode == 0
                assert call("put a abc").stderr == ""
                assert call("list --sizes").stdout == "a\t4\n"
                usage = call("usage")
                assert (usage.returncode, usage.stdout.count("\n")) == (0, 5)
                assert "list --sizes" in usage.stderr
                for words in refused:
                    result = call(words)
                    assert (result.returncode, result.stdout) == (1, "")
                    assert "Upgrade all members" in result.stderr
            finally:
                old.kill()
