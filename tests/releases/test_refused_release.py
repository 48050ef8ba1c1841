"""Real processes of 0.12.0, the newest release that the handshake refuses."""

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

REFUSED = COMMITS["0.12.0"]


def names_both_ways(text):
    phrases = ("before 0.13.0", "Stop all members, upgrade them", "first upgrade each to 0.18.0")
    return all(phrase in text for phrase in phrases)


async def test_both_sides_are_told_how_to_upgrade(cluster, python_of):
    """The upgraded members serve without the old one, which rejoins with its data once it is upgraded too."""

    async def refusal_of_client(release, member):
        words = ["put", "key", "value", "--cluster-id=store", f"--address={cluster.addresses[member]}", "--timeout=5"]
        options = {"capture_stdout": True, "stderr": subprocess.STDOUT, "check": False, **python_of(release)}
        client = await trio.run_process([sys.executable, "-m", "trio_raft", *words], **options)
        assert client.returncode != 0
        return " ".join(client.stdout.decode().split())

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
    for release, member in (REFUSED, "n1"), (NEW, "n3"):
        refusal = await refusal_of_client(release, member)
        assert names_both_ways(refusal), refusal

    await cluster.kill("n3")
    await cluster.start("n3", NEW)
    await cluster.call("n3", "wait_heard")
    await cluster.call("n3", "lead")
    assert await cluster.call("n3", "probe") == 3
