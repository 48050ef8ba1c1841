"""Caches the events of watches as JSON.  Watches of the same keys share them, and so the work of fetching them.

A *view* is a watch's key range and options, and a *step* is a view's events at one revision.  Everything in the cache
can be fetched again.  So the oldest events are evicted at once, and no watch waits for memory.
"""

from collections import OrderedDict
from typing import NamedTuple

import trio

from trio_raft._etcd.answers import Writer, key_value
from trio_raft._etcd.replies import FAILURES
from trio_raft._etcd.turns import Line
from trio_raft.store.raw import Changes, RawStore, Record

KEPT_BYTES, STEP_BYTES = 32 << 20, 400
"""The size limit of the cache of watch events, and the overhead counted for each entry in it, in bytes."""
LITTLE_BYTES = 32 << 10
"""The most bytes of changes that a watch fetches without queueing.  One write can wake all watches at once."""
FRAGMENT_BYTES = 2 << 20


class View(NamedTuple):
    """A watch's key range and options, which determine its events, and its namespace, for fair queueing."""

    key: str
    end: str | None
    has_previous: bool
    filters: frozenset[str]
    has_fragments: bool
    namespace: str


class Step(NamedTuple):
    """A watch's events at the next revision that has any, as JSON.  It has no events if only other keys changed."""

    revision: int
    fragments: list[bytes]
    size: int


class Events:
    """A member's cache of watch events, keyed by a watch's ``View`` and the revision from which it asked for them."""

    def __init__(self, raw: RawStore) -> None:
        self._raw, self._line, self._size = raw, Line(2), 0
        self.kept = OrderedDict[tuple[View, int], Step]()
        self._fetches: dict[tuple[View, int], tuple[trio.Event, list[Exception]]] = {}

    async def next(self, view: View, since: int) -> Step:
        """Wait for a watch's next events, from revision ``since`` on.  Raises the errors of ``RawStore.changes``."""
        while (step := self.kept.get((view, since))) is None:
            if (fetch := self._fetches.get((view, since))) is None:
                return await self._fetch_for_all(view, since)
            ended, errors = fetch
            await ended.wait()
            if errors:
                raise errors[0]  # Or each watch in turn would wait for a leader.
        return step

    async def _fetch_for_all(self, view: View, since: int) -> Step:
        ended, errors = self._fetches[view, since] = trio.Event(), list[Exception]()
        try:
            little = await self.changes(view, since, wait=True, at_most=LITTLE_BYTES)
            if little.next > since:
                return await self._keep(view, since, little)
            async with self._line.place(view.namespace):
                return await self._keep(view, since, await self.changes(view, since))
        except FAILURES as error:
            errors.append(error)
            raise
        finally:
            del self._fetches[view, since]
            ended.set()

    async def changes(self, view: View, since: int, *, wait: bool = False, at_most: int | None = None) -> Changes:
        return await self._raw.changes(*view[:2], since=since, previous=view.has_previous, wait=wait, at_most=at_most)

    async def _keep(self, view: View, since: int, changes: Changes) -> Step:
        """Encode ``changes`` as JSON events, cache one ``Step`` for each revision, and return the first."""
        revisions: dict[int, list[str]] = {}
        texts = await Writer().each(_event(view, *item) for item in changes.items)
        for (record, _), text in zip(changes.items, texts, strict=True):
            revisions.setdefault(record.modified, []).append(text)
        steps = [_step(view, *each) for each in revisions.items()] or [_step(view, changes.next - 1, [])]
        for step in steps:
            if self.kept.setdefault((view, since), step) is step:
                self._size += step.size
            since = step.revision + 1
        while self._size > KEPT_BYTES and len(self.kept) > len(steps):
            self._size -= self.kept.popitem(last=False)[1].size
        return steps[0]


def _step(view: View, revision: int, events: list[str]) -> Step:
    fragments, size = list[list[str]](), 0
    for event in filter(None, events):
        if not fragments or (view.has_fragments and size >= FRAGMENT_BYTES):
            fragments.append([])
            size = 0
        fragments[-1].append(event)
        size += len(event)
    size = STEP_BYTES + len(view.key) + len(view.end or "") + sum(map(len, events))
    return Step(revision, [",".join(each).encode() for each in fragments], size)


def _event(view: View, record: Record, previous: Record | None) -> str:
    """Return the JSON of one watch event, or "" if the watch's filters exclude it."""
    if ("NOPUT" if record.version else "NODELETE") in view.filters:
        return ""
    kind = "" if record.version else '"type":"DELETE",'
    before = f',"prev_kv":{key_value(previous)}' if previous else ""
    return f'{{{kind}"kv":{key_value(record)}{before}}}'
