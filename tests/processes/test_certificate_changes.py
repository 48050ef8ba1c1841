"""A cluster changes its certificates while it writes, in the steps of docs/security.md: nothing is lost."""

import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from trio_raft.__main__ import main

pytestmark = pytest.mark.usefixtures("warm_starts")

NAMES = ("n1", "n2", "n3")
TIMEOUT_SECONDS = 120.0


@asynccontextmanager
async def under_load(demo: Any, directory: Path, *, tls: bool) -> AsyncIterator[tuple[Any, list[str]]]:
    """The example cluster and its events. At the end of the block, all nodes must have every acknowledged write."""
    events: list[str] = []
    options = ["--heartbeat-timeout=0.5", "--snapshot-threshold=0", "--trailing=0"]
    async with trio.open_nursery() as children:
        feed = demo("cluster").Feed(show=lambda line: events.append(line.text))
        cluster = demo("cluster").Cluster(
            children, feed, directory, size=len(NAMES), node_options=options, timeout_seconds=TIMEOUT_SECONDS, tls=tls
        )
        writes = demo("writes").Writes(cluster, writers=16)
        await cluster.start()
        await cluster.leader_in_time("start")
        async with trio.open_nursery() as load:
            load.start_soon(partial(writes.write_steadily, per_second=200))
            yield cluster, events
            writes.finish()
        verdict = await demo("script").verify(cluster, writes)
        assert verdict.good, events
        assert writes.ledger.count(demo("writes").Outcome.ACKNOWLEDGED) > 0
        children.cancel_scope.cancel()


@pytest.mark.soak
async def test_change_to_tls(demo: Any, tmp_path: Path) -> None:
    """All nodes restart twice in turn: first they use TLS where they can, and then they require it (A1)."""
    tls = tmp_path / "tls"
    assert main(["certificates", str(tls), *(f"{name}=127.0.0.1:{place}" for place, name in enumerate(NAMES, 1))]) == 0
    async with under_load(demo, tmp_path, tls=False) as (cluster, events):
        before = {name: child._arguments for name, child in cluster.children.items()}
        for options in (["--tls-optional"], []):
            for name, child in cluster.children.items():
                child._arguments = [*before[name], f"--tls={tls / name}", *options]
            await demo("changes").restart_one_by_one(cluster, "restart")
        assert any(" over TLS, and knows it by its certificate" in event for event in events), events


@pytest.mark.soak
async def test_change_of_the_authority(demo: Any, tmp_path: Path) -> None:
    """The members change from one authority to another, one step after the other (A1)."""
    old, new, both = tmp_path / "certificates", tmp_path / "new", tmp_path / "both.pem"
    assert main(["certificates", str(new), *(f"{name}=127.0.0.1:{place}" for place, name in enumerate(NAMES, 1))]) == 0
    async with under_load(demo, tmp_path, tls=True) as (cluster, events):

        async def replace(copy: Callable[[str], object]) -> None:
            """Change the files of every node, and wait until each has loaded them."""
            events.clear()
            for name in NAMES:
                copy(name)
            with trio.fail_after(TIMEOUT_SECONDS):
                while len({event[:2] for event in events if "has loaded its changed certificates" in event}) < 3:
                    await cluster.wait_change()

        both.write_bytes((old / "authority.pem").read_bytes() + (new / "authority.pem").read_bytes())
        await replace(lambda name: shutil.copy(both, old / name / "authority.pem"))
        await replace(
            lambda name: [shutil.copy(new / name / file, old / name / file) for file in ("certificate.pem", "key.pem")]
        )
        for name in NAMES:
            shutil.copy(new / "authority.pem", old / name / "authority.pem")
        # Each node loads the last change when it starts again, and all connections are new.
        await demo("changes").restart_one_by_one(cluster, "restart")
