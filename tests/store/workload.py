"""Programs that use every feature of the store, and note what they see.  ``promises`` checks their notes.

The same code runs in the simulator and in real processes, on Trio, asyncio and threads.

House rule: a call is noted before it begins, and its result after it ends.  So the notes of a killed program are sound.
"""

import itertools
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import trio

from trio_raft import NoLeader, OutcomeUnknown, SessionExpired
from trio_raft.store import Add, Batch, Conflict, Job, LeaseLost, Push, Put, Store

TTL = 5.0
"""The shortest that the store grants."""

LOCKS = {"mutex": 1, "pair": 2, "ended": 1}
"""Name → limit."""

ENDED = "ended"
"""The lock for ``end_lock``.  Its holders may overlap, but their fenced writes may not."""

QUEUE, FAILED_QUEUE = "jobs", "jobs/failed"
ATTEMPTS, BACKOFF = 2, 0.7
"""Small, so that jobs reach the failed queue within a run."""

COUNTERS, COUNTER_TTL = "counters/", 2.0
"""The prefix of the keys that ``add`` creates with a ttl, and that ``delete_prefix`` deletes."""

LAST_KEY = "key/last"
"""Written when all else is done."""

NOT_WRITTEN = (Conflict, LeaseLost, NoLeader)
UNSURE = (OutcomeUnknown, SessionExpired)
OUTAGE = (NoLeader, *UNSURE)

Note = dict[str, Any]


class JobFailed(Exception):
    """A worker gives its job back."""


class User:
    """One life of a program, on Trio.  ``pace``: average seconds between two steps of each task."""

    stops_at_once = True
    """Does a block end at the moment at which its lease is lost?  Not if the process can be paused."""

    lock_ttls: tuple[float, ...] = (TTL, TTL, TTL, 10, 60)

    def __init__(self, store: Store, name: str, seed: object, write: Callable[[Note], object], pace: float) -> None:
        self.store, self.name, self.pace = store, name, pace
        self.random = random.Random(f"{seed}/{name}")
        self._write = write
        self._numbers = itertools.count()

    # ------------------------------------------------------------------------------------ what differs without Trio

    def now(self) -> float:
        return trio.current_time()

    async def sleep(self, seconds: float) -> None:
        await trio.sleep(seconds)

    async def within(self, seconds: float, step: Callable[[], Awaitable[None]]) -> None:
        """Run the step, and cancel it after so many seconds."""
        with trio.move_on_after(seconds):
            await step()

    # ------------------------------------------------------------------------------------ tasks

    def steps(self) -> list[Callable[[], Awaitable[None]]]:
        return [self.use_key, self.use_lock, self.push_job, self.take_job, self.maintain]

    async def repeat(self, step: Callable[[], Awaitable[None]], must_stop: Callable[[], bool]) -> None:
        while not must_stop():
            await self.rest()
            patience = self.random.choice([0.001, 0.004, 0.3]) if self.random.random() < 0.2 else 3 * TTL
            with suppress(*OUTAGE):
                await self.within(patience * self.random.uniform(0.5, 1), step)

    async def follow(self) -> None:
        """Watch until the last key is written.  Often the watch is cancelled, resumed, or begun again."""
        prefix = self.random.choice(["", "key/"])
        watch, revision, is_done = self.store.watch(prefix), None, False

        async def next_batch() -> None:
            nonlocal revision, is_done
            batch = await anext(watch)
            self.note("batch", prefix=prefix, after=revision, revision=batch.revision, changes=changes_of(batch))
            revision, is_done = batch.revision, any(change.key == LAST_KEY for change in batch.changes)

        while not is_done:
            with suppress(NoLeader):
                await self.within(self.random.choice([0.001, 3 * TTL, 3 * TTL, 3 * TTL]), next_batch)
            chance = self.random.random()
            if chance < 0.01:
                watch, revision = self.store.watch(prefix), None
            elif chance < 0.1:
                await self.rest()
                watch = self.store.watch(prefix, after=self.random.choice([revision, watch.revision]))
                self.note("resumed")
        self.note("caught up")

    # ------------------------------------------------------------------------------------ steps

    async def use_key(self) -> None:
        store, value = self.store, self.new_id()
        key, kind = self.random.choice(["key/a", "key/b"]), self.random.choice(["get", "put", "swap", "add", "add"])
        if kind == "put":
            await self.call(value, "put", key, lambda: store.put(key, value))
        elif kind == "add":
            await self.call(value, "add", "key/sum", lambda: store.add("key/sum"))
        else:
            key = self.random.choice([key, "key/sum"]) if kind == "get" else key
            self.note("begin", id=(read := self.new_id()), kind="get", key=key)
            item = await store.get(key)
            found, revision = (item.value, item.revision) if item else (None, None)
            self.note("end", id=read, outcome="done", result=found)
            if kind == "swap":
                await self.rest()
                swap = partial(store.put, key, value, expect=revision)
                await self.call(value, "swap", key, swap, expected=found, expect=revision)

    async def use_lock(self) -> None:
        [name], asked, lock = self.random.choices(list(LOCKS), [3, 2, 1]), self.now(), None
        ttl = self.random.choice(self.lock_ttls)

        def note_held() -> None:
            # The time is read first: the check then covers it, even if the process is paused in between.
            time = self.now()
            lock.check()
            self.note("held", time=time, lock=name, token=lock.token, asked=asked)

        async def write(**options: Any) -> None:
            key, value = f"fenced/{name}", self.new_id()
            put = self.store.put
            await self.call(value, "fenced", key, lambda: put(key, value, holding=lock), token=lock.token, **options)

        try:
            async with self.store.lock(name, ttl=ttl, limit=LOCKS[name], wait=self.random.random() < 0.9) as lock:
                try:
                    note_held()
                    await self.store.put(f"holder/{lock.token}", name, lease=lock)
                    if name == ENDED and self.random.random() < 0.5:
                        await self.end_locks(ENDED)
                    for _ in range(self.random.choice([1, 1, 2, 4])):
                        await write()
                        await self.rest()
                        note_held()
                finally:
                    if self.stops_at_once:
                        self.note("held", lock=name, token=lock.token, asked=asked)
        except Conflict:
            return
        except LeaseLost:
            self.note("lease lost")
        else:
            if self.random.random() < 0.6:
                return
        if lock is not None:
            # As a holder that was paused, and does not know that its time is over.
            await self.rest()
            await write(is_late=True)

    async def push_job(self) -> None:
        await self.rest()
        job, delay = self.new_id(), self.random.choice([0, 0, 0, 0.3, 2.5])
        # The key tells later whether a push without an answer was applied.
        changes = [Push(QUEUE, job, delay=delay), Put("pushed", job)]
        await self.call(job, "push", "pushed", lambda: self.store.commit(changes), delay=delay)

    async def take_job(self, *, may_wait: bool = True) -> None:
        job, how = None, self.random.choice(["finish", "finish", "leave", "fail"])

        async def finish() -> None:
            value = self.new_id()
            changes = [Put("finished", value), Add("finishes")]
            await self.call(value, "finish", "finished", lambda: self.store.commit(changes, finish=job), job=job.value)

        try:
            async with self.take(QUEUE, wait=may_wait and self.random.random() < 0.8) as job:
                if job.value[-1] in "05":  # These jobs always fail.
                    how = "fail"
                else:
                    await self.rest()
                if how == "leave":
                    self.note("worked", job=job.value)
                    return
                if how == "finish":
                    await finish()
                if not job.is_finished:
                    time = self.now()
                    job.check()
                    self.note("failing", time=time, job=job.value, attempt=job.attempt)
                    raise JobFailed
        except Conflict:
            self.note("no job due")
        except (JobFailed, LeaseLost) as error:
            if isinstance(error, LeaseLost):
                self.note("lease lost")
            if job is not None:
                await finish()  # Too late, unless the release is still under way.

    async def maintain(self) -> None:
        await self.sleep(self.random.uniform(0, 6 * self.pace))
        step = self.random.choice([self.count, self.count, self.delete_counters, self.repair_job, self.repair_job])
        await (step() if self.random.random() < 0.85 else self.end_locks(ENDED))

    async def count(self) -> None:
        key = COUNTERS + self.random.choice("ab")
        self.note("counted", key=key, total=await self.store.add(key, ttl=COUNTER_TTL))

    async def delete_counters(self) -> None:
        self.note("prefix deleted", keys=await self.store.delete_prefix(COUNTERS))

    async def repair_job(self) -> None:
        if not (queues := (await self.store.list_queues(QUEUE)).items):
            return
        jobs = (await self.store.list_jobs(queue := self.random.choice(queues).name)).items
        for job in jobs:
            self.note("listed", job=job.value, queue=queue, used=job.attempts)
        if jobs:
            job, kind = self.random.choice(jobs), self.random.choice(["requeue", "delete"])
            repair = self.store.requeue_job if kind == "requeue" else self.store.delete_job
            await self.call(self.new_id(), kind, "", lambda: repair(job.id), job=job.value)

    async def end_locks(self, prefix: str) -> None:
        for lock in (await self.store.list_locks(prefix)).items:
            for holder in lock.holders:
                end = partial(self.store.end_lock, lock.name, holder.token)
                await self.call(self.new_id(), "end lock", "", end, token=holder.token)

    # ------------------------------------------------------------------------------------ notes

    async def call(self, value: str, kind: str, key: str, write: Callable[[], Awaitable[Any]], **more: Any) -> None:
        """Note a write of this unique value, and its outcome if that is known."""
        self.note("begin", id=value, kind=kind, key=key, **more)
        try:
            result = await write()
        except NOT_WRITTEN as error:
            # The checks know only these classes, and not their subclasses.
            outcome = next(each.__name__ for each in NOT_WRITTEN if isinstance(error, each))
            self.note("end", id=value, outcome=outcome, result=None)
        except UNSURE:
            pass
        else:
            self.note("end", id=value, outcome="done", result=result)

    @asynccontextmanager
    async def take(self, queue: str, *, wait: bool = True) -> AsyncIterator[Job]:
        """Note the request for a job, and its delivery or its end without one."""
        self.note("asking", id=(request := self.new_id()))
        job = None
        try:
            async with self.store.take(queue, ttl=TTL, wait=wait, attempts=ATTEMPTS, backoff=BACKOFF) as job:
                self.note("taken", id=request, job=job.value, queue=queue, used=job.attempt - 1)
                yield job
        except BaseException as error:
            if job is None:
                self.note("not taken", id=request, is_refused=isinstance(error, Conflict))
            raise

    def note(self, what: str, **fields: Any) -> None:
        self._write({"what": what, "who": self.name, "time": self.now(), **fields})

    def new_id(self) -> str:
        return f"{self.name}#{next(self._numbers)}"

    async def rest(self) -> None:
        await self.sleep(self.random.uniform(0, 2 * self.pace))


def changes_of(batch: Batch) -> list[list[Any]]:
    return [[change.kind, change.key, change.value] for change in batch.changes]


async def finish_run(user: User, first_revision: str) -> None:
    """After all faults and steps: do the jobs that are left, end the watches, and note the store's own history."""
    store, finished = user.store, set[str]()
    old, expired_by = (await store.list(COUNTERS)).revision, user.now() + COUNTER_TTL + 1
    while (usage := await store.usage()).jobs or usage.leases:
        await user.end_locks("")  # A dead holder would keep its lock for up to a minute.
        waiting = [queue.name for queue in (await store.list_queues()).items if queue.waiting]
        for queue in waiting:
            # A request of a cancelled worker may still arrive, and get the job first.
            await user.within(TTL, lambda queue=queue: _finish_job(user, queue, finished))
        if not waiting:
            await user.sleep(0.5)
    while True:
        is_late = user.now() > expired_by
        if not (counters := (await store.list(COUNTERS)).items) or is_late:
            break
        await user.sleep(0.5)
    user.note("outlived", keys=[item.key for item in counters if item.revision <= old])
    last = await store.put(LAST_KEY, "end")
    page = await store.list()
    user.note("left over", jobs=[job.value for job in (await store.list_jobs(QUEUE)).items])
    user.note("final", first=first_revision, revision=page.revision, items={i.key: i.value for i in page.items})
    async for batch in store.watch(after=first_revision):
        user.note("history", revision=batch.revision, changes=changes_of(batch))
        if batch.revision >= max(last, page.revision):
            return


async def _finish_job(user: User, queue: str, finished: set[str]) -> None:
    async with user.take(queue) as job:
        assert job.value not in finished, f"the job {job.value} came back after it was finished"
        value = user.new_id()
        changes = [Put("finished", value), Add("finishes")]
        await user.call(value, "finish", "finished", lambda: user.store.commit(changes, finish=job), job=job.value)
        if job.is_finished:
            finished.add(job.value)
