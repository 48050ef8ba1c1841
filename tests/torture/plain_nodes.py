"""The nodes of the example cluster, which run a small state machine of their own, under a steady load of writes."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import trio

from cluster_demo.cluster import Cluster, Feed
from cluster_demo.script import verify
from cluster_demo.writes import Outcome, Writes
from tests.torture.subject import NODES, TIMEOUT_SECONDS, Comparison, Subject

WRITES_PER_SECOND = 400.0

WRITERS = 16

NODE_OPTIONS = (
    "--heartbeat-timeout=0.5",
    # Small, so that log files begin and end all the time, and snapshots are taken.
    "--segment-bytes=131072",
    "--snapshot-threshold=1500",
    "--trailing=500",
)


class PlainNodes(Subject):
    """Each write has a new key, which every node must have."""

    def __init__(self, nursery: trio.Nursery, feed: Feed, directory: Path) -> None:
        self.cluster = Cluster(
            nursery, feed, directory, size=len(NODES), node_options=list(NODE_OPTIONS), timeout_seconds=TIMEOUT_SECONDS
        )
        self._writes = Writes(self.cluster, writers=WRITERS)
        self._acknowledged = 0

    @asynccontextmanager
    async def under_load(self) -> AsyncIterator[None]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(self._writes.write_steadily, per_second=WRITES_PER_SECOND))
            yield
            self._writes.finish()

    async def compare(self) -> Comparison:
        verdict = await verify(self.cluster, self._writes)
        before, self._acknowledged = self._acknowledged, self._writes.ledger.count(Outcome.ACKNOWLEDGED)
        problems = list(verdict.examples)
        if not verdict.identical:
            problems.append("the nodes have different contents")
        return Comparison(self._acknowledged - before, verdict.lost, problems)
