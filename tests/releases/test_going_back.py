"""What the releases say about a directory whose cluster has finished the upgrade."""

import subprocess
import sys

import pytest
import trio

from tests.golden.sample import Ledger, Pay, Write
from tests.support.samples import opened, unpack
from trio_raft import recovery

pytestmark = pytest.mark.processes


async def fill(new, upgraded, with_snapshot):
    unpack("9c4d34b", upgraded)
    for root in (new, upgraded, with_snapshot):
        async with opened(root, Ledger()) as node:
            await node.propose(Pay(1))
            for _ in range(40):  # More than one segment.
                await node.propose(Write("a" * 4000))
            if root is with_snapshot:
                await node.snapshot()


def contents(root):
    return {path: path.read_bytes() for path in root.rglob("*") if path.suffix in (".segment", ".snapshot", ".notes")}


@pytest.mark.parametrize("release", ["9c4d34b", "abc1bd2"])
def test_refused_by_version(release, python_of, tmp_path):
    """Nodes and tools raise IncompatibleVersion and change nothing, also for saved snapshots and recovered logs."""
    options = python_of(release)
    new, upgraded, with_snapshot, recovered = roots = [tmp_path / name for name in "abcd"]
    for root in roots:
        root.mkdir()
    trio.run(fill, new, upgraded, with_snapshot)
    recovery.save_snapshot(with_snapshot / "n1", with_snapshot / "saved.snapshot")
    recovery.recover([new / "n1"], to=recovered / "n1", node_id="n1", cluster_id="next", accept_data_loss=True)
    before = contents(tmp_path)
    command = [sys.executable, "-m", "tests.releases.reader", *roots]
    assert subprocess.check_output(command, text=True, timeout=60, **options).split() == ["IncompatibleVersion"] * 9
    assert contents(tmp_path) == before
