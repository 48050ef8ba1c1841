"""Real processes of 0.19.0, the newest release whose nodes the handshake refuses."""

import subprocess
import sys

import pytest
import trio

from tests.releases.member import until
from tests.releases.test_rolling_upgrade import NEW
from tests.releases.test_store_upgrade import cluster, ports
from tests.support.releases import COMMITS

__all__ = ["cluster", "ports"]

pytestmark = pytest.mark.processes

REFUSED = COMMITS["0.19.0"]


def names_both_ways(text):
    phrases = ("before 0.20.0", "Stop all members, upgrade them", "first upgrade each to 0.20.0")
    return all(phrase in text for phrase in phrases)


async def test_both_sides_are_told_how_to_upgrade(cluster, python_of):
    """The upgraded members serve without the old one, which rejoins with its data once it is upgraded too.

    A client of that release keeps working.
    """

    async def put_by_client(release, member):
        words = ["put", "key", "value", "--cluster-id=store", f"--address={cluster.addresses[member]}", "--timeout=5"]
        options = {"capture_stdout": True, "stderr": subprocess.STDOUT, "check": False, **python_of(release)}
        client = await trio.run_process([sys.executable, "-m", "trio_raft", *words], **options)
        return client.returncode, " ".join(client.stdout.decode().split())

    await cluster.start_founders(REFUSED, REFUSED, REFUSED)
    await cluster.call("n3", "lead")
    assert await cluster.call("n3", "probe") == 1
    for name in "n1", "n2":
        await cluster.kill(name)
    async with trio.open_nursery() as nursery:
        for name in "n1", "n2":
            nursery.start_soon(cluster.start, name, NEW)
    await cluster.call("n1", "lead")
    assert await cluster.call("n1", "probe") == 2

    with trio.fail_after(60):
        await until(lambda: all(names_both_ways(cluster.log_of(name).read_text()) for name in ("n1", "n3")))
    status, refusal = await put_by_client(NEW, "n3")
    assert status != 0
    assert names_both_ways(refusal), refusal
    status, output = await put_by_client(REFUSED, "n1")
    assert status == 0, output
    status, refusal = await put_by_client(COMMITS["0.12.0"], "n1")
    assert status != 0
    assert "before 0.13.0, which is too old. Upgrade the client" in refusal

    await cluster.kill("n3")
    await cluster.start("n3", NEW)
    await cluster.call("n3", "wait_heard")
    await cluster.call("n3", "lead")
    assert await cluster.call("n3", "probe") == 3
