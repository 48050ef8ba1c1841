"""``trio-raft lock --every``: of the machines that start the same cron line, one claims the period.

The claim comes before the lock.  So the others end at once, and a wait for the lock does not shift the next period.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import trio

from trio_raft._cli.store.connection import Connection
from trio_raft._errors import RaftError
from trio_raft.store import Conflict, Store
from trio_raft.store._format.commands_v3 import STARTED

CLAIMED_SHARE = 0.9
"""Of the period.  Cron's next start may be a little early, or an hour early when summer time begins."""


@asynccontextmanager
async def claim_period(
    connection: Connection, name: str, period: float, *, was_used: Callable[[], bool]
) -> AsyncIterator[bool]:
    """Yields whether the period is ours.  If it was not used by the end of the block, a later start may have it."""
    store, key = connection.store, STARTED + name
    with connection.reading():
        revision = await _claim(store, key, period)
    try:
        yield revision is not None
    finally:
        if revision is not None and not was_used():
            with trio.move_on_after(connection.timeout, shield=True), suppress(RaftError):
                await store.delete(key, expect=revision)


async def _claim(store: Store, key: str, period: float) -> str | None:
    """The revision of our claim, or None if the period is taken."""
    while True:
        with suppress(Conflict):
            if (item := await store.get(key)) is None:
                return await store.put(key, period, ttl=CLAIMED_SHARE * period, expect=None)
            if not (isinstance(item.value, int | float) and item.value <= period):
                # The period was shortened.  That run may have begun a moment ago, so it counts for one more of ours.
                await store.put(key, period, ttl=CLAIMED_SHARE * period, expect=item.revision)
            return None
