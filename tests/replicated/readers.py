"""Reads of every kind beside each member of a simulated bank.

Each read returns the bank's total, and the number of its receipts, which only grows.  So a linearizable or lease read
must find at least as many as were acknowledged, or seen anywhere, before it began.  A stale read must find as many as
were seen on its own node.
"""

from collections import Counter
from contextlib import suppress

import trio

from trio_raft.testing._client import NOT_TAKEN
from trio_raft.testing._world.determinism import divide

MISSED_RECEIPTS = "has missed receipts"

CONSISTENCIES = ("linearizable", "lease", "lease", "stale")

PAUSE_SECONDS = 0.4
"""On average, between two turns of a member."""

CROWD, CROWD_SHARE = 8, 0.15
"""So many reads begin together, in this share of the turns."""

CANCELLED_SHARE = 0.15

PATIENCE_SECONDS = 1


class Readers:
    """``ways`` has functions for ``read``, and queries, by name.  ``acknowledged`` returns a number of receipts.

    ``may_fail`` gets a node, and says whether a fault explains an OSError there.
    """

    def __init__(self, seed, ways, *, total, acknowledged, counts, may_fail=lambda node: False):
        self.counts = counts
        self._random = divide(seed, "readers")
        self._ways = ways
        self._total = total
        self._acknowledged = acknowledged
        self._may_fail = may_fail
        self._seen = Counter()
        """The most receipts, by node.  Each start makes a new node."""

    async def run(self, node, *, until):
        random = self._random
        while not until.is_set():
            async with trio.open_nursery() as nursery:
                for _ in range(CROWD if random.random() < CROWD_SHARE else 1):
                    is_hasty = random.random() < CANCELLED_SHARE
                    patience = 10 ** random.uniform(-5, -2) if is_hasty else PATIENCE_SECONDS
                    nursery.start_soon(self.read, node, random.choice(CONSISTENCIES), patience)
                await trio.sleep(random.expovariate(1 / PAUSE_SECONDS))

    async def read(self, node, consistency, patience=PATIENCE_SECONDS):
        try:
            with trio.move_on_after(patience) as scope, suppress(*NOT_TAKEN):
                await self._read(node, consistency, self._random.choice([*self._ways]))
        except OSError:
            if not self._may_fail(node):
                raise
            self.counts["queries that a replaced file made fail"] += 1
        if scope.cancelled_caught:
            self.counts["reads: cancelled"] += 1

    async def _read(self, node, consistency, way):
        least = self._seen[node] if consistency == "stale" else max([self._acknowledged(), *self._seen.values()])
        call = node.read if way == "read" else node.query
        total, receipts = await call(self._ways[way], consistency=consistency)
        what = f"{consistency} {way}"
        assert total == self._total, f"a {what} on {node.node_id} has found the total {total}"
        assert receipts >= least, f"a {what} on {node.node_id} {MISSED_RECEIPTS}: it found {receipts} of {least}"
        self._seen[node] = max(self._seen[node], receipts)
        self.counts[f"reads: {what}"] += 1
