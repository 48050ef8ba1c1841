"""The rows of ``trio-raft usage``: which prefixes, keys and queues fill the store.

House rules: the command keeps only the largest rows, however many there are.  Scripts search the lines above the table
for ``size``, ``quota``, ``keys``, ``jobs`` and ``leases``, so the table avoids these words.
"""

from collections.abc import AsyncIterator, Iterator
from typing import NamedTuple

from trio_raft._cli.store.connection import Connection
from trio_raft._cli.store.output import cell
from trio_raft.store._format.commands_v3 import SEPARATORS, StoreSharesV3

MAX_ROWS = 20


class Share(NamedTuple):
    kind: str
    name: str | None
    items: int
    size: int


async def read_shares(connection: Connection, prefix: str, total: int | None) -> list[Share]:
    """Return the largest prefixes, keys and queues by size, followed by rows that sum up the rest.

    Without a ``prefix``, the sizes add up to ``total``, if that is given.
    """
    largest: list[Share] = []
    others = {kind: Share(kind, None, 0, 0) for kind in ("other-key", "other-job")}
    for of_jobs in (False, True):
        async for page in _pages(connection, prefix, of_jobs=of_jobs):
            largest = sorted(largest + page, key=lambda share: -share.size)
            for share in largest[MAX_ROWS:]:
                kind, _, items, size = others["other-job" if share.kind == "queue" else "other-key"]
                others[kind] = Share(kind, None, items + share.items, size + share.size)
            del largest[MAX_ROWS:]
    shares = largest + [share for share in others.values() if share.items]
    if not prefix and total is not None and (change := total - sum(share.size for share in shares)):
        shares.append(Share("changed", None, 0, change))  # The pages are not from one state of the store.
    return shares


async def _pages(connection: Connection, prefix: str, *, of_jobs: bool) -> AsyncIterator[list[Share]]:
    """Yield pages with the sizes of keys and prefixes, or of queues.  A row that spans two answers is merged."""
    start, job, page = "", "", list[Share]()
    while True:
        with connection.reading():
            start, job, *parts = await connection.calls.query(StoreSharesV3(of_jobs, prefix, start, job))
        for name, items, size in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            if page and (last := page[-1]).name == name:
                page[-1] = last._replace(items=last.items + items, size=last.size + size)
            else:
                is_prefix = name != prefix and name[-1] in SEPARATORS
                page.append(Share("queue" if of_jobs else "prefix" if is_prefix else "key", name, items, size))
        if not start:
            yield page
            return
        yield page[:-1]
        del page[:-1]


def table_of(shares: list[Share], total: int) -> Iterator[str]:
    if shares:
        yield f"{'BYTES':>14}  {'SHARE':>5}  {'ITEMS':>9}  {'KIND':<9}  NAME"
    for kind, name, items, size in shares:
        share = f"{round(100 * size / total)}%" if total else "-"
        yield f"{size:>14,}  {share:>5}  {items:>9,}  {kind:<9}  {'-' if name is None else cell(name)}"
