"""The task that keeps a mirror up to date.  It repeats one step, which depends on its state::

    state       it has                                    the step                                    next state
    loading     a new watch                               lists all keys, which replace the old ones  caught up
    behind      no proof that it has all changes          asks for the changes, without waiting       caught up, if
                                                                                                        those were all
    caught up   all changes until its last question,      takes the changes that the member sends,    as above
                  and is current                            and then asks as above

After an error, or when the mirror is no longer current, a task that had caught up is behind.  After HistoryGone it is
loading.  In each state, readers keep the keys that they have.

House rule: the task changes only a copy of the items, and shows the copy to readers when it has a whole revision.
"""

import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import trio

from trio_raft import NoLeader, lease_clock
from trio_raft.store._background.mirror import Items, Mirror, View
from trio_raft.store._background.tasks import Background
from trio_raft.store._client.fail_fast import Guard
from trio_raft.store._client.values import Batch, Change
from trio_raft.store._client.watch import Watch
from trio_raft.store._errors import HistoryGone, InvalidArgument
from trio_raft.store._log import logger
from trio_raft.store._typed.values import from_plain

CONFIRM_SECONDS = 1.0
"""How often an idle mirror asks the store whether it has missed a change."""

CURRENT_SECONDS = 3.0
"""How long a mirror counts as up to date after the store has confirmed it.  This outlasts an election."""

UNCONFIRMED_SECONDS = 1.5
"""For how long after a member's heartbeat has confirmed that a mirror is up to date, the mirror need not poll."""

CHANGES_PER_STEP = 500
"""How many changes are converted between checkpoints.  More would delay a member's heartbeats in this process."""

Publish = Callable[[Callable[[], None]], object]
"""A callback that runs a function in the thread or event loop of the mirror's readers."""


class MirrorTask:
    """Keeps a ``Mirror`` up to date in the background.  ``watch`` makes a new watch of the prefix."""

    def __init__(self, background: Background, prefix: str, watch: Callable[[], Watch], value_type: Any) -> None:
        self._background = background
        self._prefix = prefix
        self._new_watch = watch
        self._value_type = value_type
        self._now = lease_clock()
        self._mirror = Mirror[Any](prefix)
        self._view = View(Items(), current_until=-math.inf)
        """The latest items and how long they count as up to date; ``_show`` hands them to the mirror."""
        self._publish: Publish = lambda show: show()
        self._watch = watch()
        self._is_loading = True
        self._has_caught_up = False
        self._may_begin = trio.Event()
        """Set when the first keys are loaded, or when the task has ended without them."""
        self._has_block_ended = False

    @asynccontextmanager
    async def follow(self, publish: Publish | None, wait: float, guard: Guard) -> AsyncIterator[Mirror[Any]]:
        """Yield a mirror, and keep it up to date during the block.

        Waits up to ``wait`` seconds for the first load.  If ``wait`` is finite, a NoLeader from ``guard`` only ends
        that wait, and is not raised.
        """
        passing = () if wait == math.inf else (NoLeader,)
        async with self._background.run(self._run, grace=0):
            with suppress(*passing), trio.move_on_after(wait), guard(may_write=False):
                await self._may_begin.wait()
            if self._may_begin.is_set() and not self._mirror.revision:
                raise trio.ClosedResourceError("the store is closed")
            if wait > 0 and not self._mirror.revision:
                self._background.begin_outage("it begins without its keys")
            if publish is not None:
                self._publish = publish
            try:
                yield self._mirror
            finally:
                self._has_block_ended = True
                self._mirror._expire()  # noqa: SLF001

    async def _run(self) -> None:
        try:
            await self._background.keep_trying(self._step, self._step)
        finally:
            self._may_begin.set()

    # ------------------------------------------------------------------------------------ asking

    async def _step(self) -> None:
        is_first = not self._view.items.revision
        asked_at = self._now()
        may_wait = self._has_caught_up and asked_at < self._view.current_until
        self._has_caught_up = False
        try:
            batches = await self._wait_for_changes() if may_wait else []
            if not batches:
                asked_at = self._now()
                batches = await self._poll(wait=False)
        except HistoryGone as error:
            self._load_again(error)
            return
        await self._update(batches, current_at=asked_at if self._has_caught_up else -math.inf)
        # A slow first load is confirmed once more, so that the block begins with a mirror that is current.
        if not is_first or self._mirror.is_current:
            self._may_begin.set()
        self._background.end_trouble()

    async def _wait_for_changes(self) -> list[Batch]:
        """Wait briefly for changes, and return the batches not yet applied.  If none, the caller should poll."""
        seconds = await self._take_sent_changes()
        if seconds > 0:
            with trio.move_on_after(seconds):
                return await self._poll(wait=True)
        return []

    async def _poll(self, *, wait: bool) -> list[Batch]:
        batches, self._has_caught_up = await self._watch._poll(wait=wait)  # noqa: SLF001
        return batches

    async def _take_sent_changes(self) -> float:
        """Apply the changes that the member sends, while it confirms that there are no others.

        Returns for how many seconds the caller should then wait for changes with an ordinary query.  If an error
        persists, that query raises it.
        """
        with self._watch._open() as query:  # noqa: SLF001
            if query is None:
                return CONFIRM_SECONDS
            gives_up_at = self._now() + CONFIRM_SECONDS
            has_ended = False
            while not has_ended:
                news = None
                with trio.move_on_after(max(gives_up_at - self._now(), 0)):
                    news = await query.take()
                if news is None:
                    return 0
                answers, current_at = news
                has_ended = query.settled  # Before the next await: an answer that comes during it must be taken.
                gives_up_at = max(gives_up_at, current_at + UNCONFIRMED_SECONDS)
                batches = [batch for answer in answers for batch in self._watch._note(answer)]  # noqa: SLF001
                await self._update(batches, current_at=current_at)
            if not query.failed:
                return 0
            # No further heartbeat will come, so poll as early as a mirror without heartbeats would.
            return gives_up_at - self._now() - (UNCONFIRMED_SECONDS - CONFIRM_SECONDS)

    def _load_again(self, error: HistoryGone) -> None:
        """Begin to reload all keys, because the mirror was disconnected for too long or the store was restored."""
        self._background.begin_trouble(error, "the store no longer has its revision, so it loads all keys again")
        self._watch = self._new_watch()
        self._is_loading = True
        self._has_caught_up = False
        self._view = View(self._view.items, current_until=-math.inf)
        self._publish(self._show)

    # ------------------------------------------------------------------------------------ showing

    async def _update(self, batches: list[Batch], *, current_at: float) -> None:
        """Apply the batches and publish the result, which has every write that had completed at ``current_at``."""
        items = self._view.items
        if batches:
            items = Items(None if self._is_loading else items, batches[-1].revision)
            self._is_loading = False
            await self._apply(items, [change for batch in batches for change in batch.changes])
        self._view = View(items, max(self._view.current_until, current_at + CURRENT_SECONDS))
        self._publish(self._show)

    async def _apply(self, items: Items, changes: list[Change]) -> None:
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
                items.misfits[key] = str(error)
                problems.append(str(error))
            if number % CHANGES_PER_STEP == 0:
                await trio.lowlevel.checkpoint()
        items.finish()
        if problems:
            more = f". The values of {len(problems) - 1} other keys do not fit either" if len(problems) > 1 else ""
            logger.warning("%s cannot be read in full, because %s%s", self._background.name, problems[0], more)

    def _show(self) -> None:
        if not self._has_block_ended:
            self._mirror._show(self._view)  # noqa: SLF001
