"""``Store.mirror``: a local copy of the keys under a prefix.

House rule: a dict that readers can see never changes.  A new one replaces it, so reading takes no lock.
"""

import math
import os
import weakref
from collections.abc import AsyncIterator, Callable, ItemsView, Iterator, Mapping, ValuesView
from contextlib import asynccontextmanager, suppress
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NoReturn

import trio

from trio_raft import NoLeader, lease_clock
from trio_raft.store._background.tasks import Background
from trio_raft.store._client.fail_fast import Guard
from trio_raft.store._client.leases import ValueT
from trio_raft.store._client.values import Batch, Change
from trio_raft.store._client.watch import Watch
from trio_raft.store._errors import HistoryGone, InvalidArgument
from trio_raft.store._log import logger
from trio_raft.store._typed.values import from_plain

CONFIRM_SECONDS, CURRENT_SECONDS = 1.0, 3.0
"""A quiet mirror asks so often whether it lacks a change, and is current for so long.  That outlasts an election."""

UNCONFIRMED_SECONDS = 1.5
"""It need not ask while its member's beats say that it was current less than so long ago."""

CHANGES_PER_STEP = 500
"""Converting more would delay the heartbeats of a member in this process."""

Publish = Callable[[Callable[[], None]], object]
"""Calls a function where the mirror's readers run."""


class _Items(dict[str, Any]):
    def __init__(self, before: "_Items | None" = None, revision: str = "") -> None:
        super().__init__(before or {})
        self.revision = revision
        self.misfits: dict[str, str] = {} if before is None else before.misfits.copy()
        """Why each key was left out."""

    def __missing__(self, key: str) -> NoReturn:
        error = KeyError(key)
        if key in self.misfits:
            error.add_note(self.misfits[key])
        elif not self.revision:
            error.add_note("The mirror has not loaded its keys yet. Use get, with a default")
        raise error


class Mirror(Mapping[str, ValueT]):
    """A read-only mapping of the keys under a prefix, without the prefix.  Made by ``Store.mirror``.

    Any thread may read it, and no read waits.  Once loaded, it equals the store at some revision.  Two reads may see
    two revisions, so use ``dict(mirror)`` or ``items()`` for keys that belong together.  Readers share its values: do
    not change them.  In a forked child, reading raises RuntimeError.
    """

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._items = _Items()
        self._current_until = -math.inf
        self._now = lease_clock()
        _mirrors[id(self)] = self

    @property
    def revision(self) -> str:
        """The revision of the store that it shows.  Empty until it has loaded its keys."""
        return self._items.revision

    @property
    def is_current(self) -> bool:
        """Has the store confirmed, in the last three seconds, that it lacks no change?  False after its block."""
        return self._now() < self._current_until

    if TYPE_CHECKING:

        def __getitem__(self, key: str) -> ValueT: ...

    else:
        # ``dict(mirror)`` calls these two.  They run no Python code, so no other thread can apply a commit in between.
        __getitem__ = property(attrgetter("_items.__getitem__"))
        keys = property(attrgetter("_items.keys"))

    def __iter__(self) -> Iterator[str]:
        return iter(self._items.keys())

    def __len__(self) -> int:
        return len(self._items.keys())

    def items(self) -> ItemsView[str, ValueT]:
        """The keys and values of one revision."""
        return self._items.items()

    def values(self) -> ValuesView[ValueT]:
        """The values of one revision."""
        return self._items.values()

    def __repr__(self) -> str:
        return f"<Mirror of {self._prefix!r}, {'' if self.is_current else 'not '}current>"


class MirrorTask:
    """Keeps a mirror up to date.  ``watch`` makes a new watch of its prefix."""

    def __init__(self, background: Background, prefix: str, watch: Callable[[], Watch], value_type: Any) -> None:
        self._background, self._prefix, self._new_watch, self._value_type = background, prefix, watch, value_type
        self._mirror, self._now = Mirror[Any](prefix), lease_clock()
        self._watch, self._is_new_watch, self._has_caught_up = watch(), True, False
        self._state = _Items(), -math.inf
        """The items, and until when they are current.  The mirror gets both in ``_show``."""
        self._is_loaded, self._is_left = trio.Event(), False
        self._publish: Publish = lambda show: show()

    @asynccontextmanager
    async def follow(self, publish: Publish | None, wait: float, guard: Guard) -> AsyncIterator[Mirror[Any]]:
        """``wait``: seconds.  If it is finite, the block begins although the guard has ended the wait."""
        passing = () if wait == math.inf else (NoLeader,)
        async with self._background.run(self._run, grace=0):
            with suppress(*passing), trio.move_on_after(wait), guard(may_write=False):
                await self._is_loaded.wait()
            if self._is_loaded.is_set() and not self._mirror.revision:
                raise trio.ClosedResourceError("the store is closed")
            if wait and not self._mirror.revision:
                self._background.begin_outage("it begins without its keys")
            self._publish = publish or self._publish
            try:
                yield self._mirror
            finally:
                self._is_left, self._mirror._current_until = True, -math.inf  # noqa: SLF001

    async def _run(self) -> None:
        try:
            await self._background.keep_trying(self._step, self._step)
        finally:
            self._is_loaded.set()

    async def _step(self) -> None:
        asked, batches, is_first = self._now(), list[Batch](), not self._state[0].revision
        may_wait, self._has_caught_up = self._has_caught_up and asked < self._state[1], False
        try:
            if may_wait and (seconds := await self._follow()) > 0:
                with trio.move_on_after(seconds):
                    batches, self._has_caught_up = await self._watch._poll(wait=True)  # noqa: SLF001
            if not batches:
                asked = self._now()
                batches, self._has_caught_up = await self._watch._poll(wait=False)  # noqa: SLF001
        except HistoryGone as error:
            # It was away for too long, or the store was restored.  Readers keep the old keys until it has the new.
            self._background.begin_trouble(error, "the store no longer has its revision, so it loads all keys again")
            self._watch, self._is_new_watch, self._has_caught_up = self._new_watch(), True, False
            self._state = self._state[0], -math.inf
            self._publish(self._show)
            return
        await self._update(batches, asked if self._has_caught_up else -math.inf)
        # A slow first load is confirmed once more, so that the block begins with a mirror that is current.
        if not is_first or self._mirror.is_current:
            self._is_loaded.set()
        self._background.end_trouble()

    async def _follow(self) -> float:
        """Take the changes that the member sends, while it confirms that there are no others.

        Returns for how long an ordinary query should wait in its place.  That also raises an error which lasts.
        """
        with self._watch._open() as query:  # noqa: SLF001
            if query is None:
                return CONFIRM_SECONDS
            gives_up = self._now() + CONFIRM_SECONDS
            while True:
                news = None
                with trio.move_on_after(max(gives_up - self._now(), 0)):
                    news = await query.take()
                if news is None:
                    return 0
                answers, current_at = news
                has_ended, gives_up = query.settled, max(gives_up, current_at + UNCONFIRMED_SECONDS)
                await self._update([batch for each in answers for batch in self._watch._note(each)], current_at)  # noqa: SLF001
                if has_ended:
                    return query.failed * (gives_up - self._now() - (UNCONFIRMED_SECONDS - CONFIRM_SECONDS))

    async def _update(self, batches: list[Batch], current_at: float) -> None:
        """With these batches, it has every write that had completed at ``current_at``."""
        items, current_until = self._state
        if batches:
            items, self._is_new_watch = _Items(None if self._is_new_watch else items, batches[-1].revision), False
            await self._apply(items, [change for batch in batches for change in batch.changes])
        self._state = items, max(current_until, current_at + CURRENT_SECONDS)
        self._publish(self._show)

    async def _apply(self, items: _Items, changes: list[Change]) -> None:
        problems: list[str] = []
        for number, change in enumerate(changes, 1):
            key = change.key.removeprefix(self._prefix)
            items.misfits.pop(key, None)
            try:
                if change.kind == "put":
                    items[key] = from_plain(change.value, self._value_type, f"the key {change.key!r}")
                else:
                    items.pop(key, None)
            except InvalidArgument as error:
                items.pop(key, None)
                problems.append(items.misfits.setdefault(key, str(error)))
            if not number % CHANGES_PER_STEP:
                await trio.lowlevel.checkpoint()
        if problems:
            more = f". It also leaves out {len(problems) - 1} other keys" if problems[1:] else ""
            logger.warning("%s leaves out a key, because %s%s", self._background.name, problems[0], more)

    def _show(self) -> None:
        if not self._is_left:
            self._mirror._items, self._mirror._current_until = self._state  # noqa: SLF001


class _Forked:
    """In place of the items in a forked child, where nothing would ever update them."""

    def __getattr__(self, name: str) -> NoReturn:
        raise RuntimeError(
            "this mirror is from before a fork. Open one in each process, for example in gunicorn's post_worker_init"
        )


_mirrors = weakref.WeakValueDictionary[int, Any]()


def _note_fork() -> None:
    for mirror in _mirrors.values():
        mirror._items, mirror._current_until = _Forked(), -math.inf  # noqa: SLF001


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_note_fork)
