"""Like ``store_user.py``, with singletons.  It runs on 0.4.0 and later."""

import logging
import sys
import time
from collections import defaultdict
from functools import partial

import trio

from tests.releases.store_user import TTL, User, main


class ScheduleUser(User):
    def __init__(self, store, nursery):
        super().__init__(store, nursery)
        self.starts, self.blocks, self.has_run = defaultdict(list), {}, trio.Event()
        self.records = defaultdict(list)

    async def enter(self, name, rule):
        """Begin the block of a singleton."""

        async def job(lock):
            self.starts[name].append(time.time())
            if hasattr(lock, "due"):  # Not in 0.4.0.
                self.records[name].append([lock.due.timestamp(), lock.token])
            self.has_run.set()

        async def run(task_status):
            async with self.store.singleton(name, job, ttl=TTL, **rule):
                task_status.started()
                await may_leave.wait()
            left.set()

        may_leave, left = self.blocks[name] = trio.Event(), trio.Event()
        await self.nursery.start(run)

    async def exit(self, name):
        may_leave, left = self.blocks.pop(name)
        may_leave.set()
        await left.wait()

    async def runs(self, name, count=0):
        """When each began, after waiting for so many."""
        while len(self.starts[name]) < count:
            self.has_run = trio.Event()
            await self.has_run.wait()
        return self.starts[name]

    async def dues_and_tokens(self):
        """Of all runs, by name."""
        return self.records

    async def holder(self, name):
        """Its process and its token; or None."""
        return next(([each.value["pid"], each.token] for each in await self.store.holders(name)), None)

    async def leases(self):
        return (await self.store.usage()).leases

    async def wait_for_format(self, number):
        while await self.store_format() < number:  # noqa: ASYNC110
            await trio.sleep(0.1)

    async def schedule(self, name, period):
        """Not for 0.4.0.  Waits until the store lists it with this period, which is 0 for cron."""
        from trio_raft.store._client.schedules import list_schedules

        while True:
            async for page in list_schedules(self.store._calls, name):
                for each in page:
                    if (each.schedule.name, each.schedule.period) == (name, period):
                        return {key: getattr(each.schedule, key) for key in ("base", "next", "overdue")}
            await trio.sleep(0.1)

    async def run_now(self, name):
        """Not for 0.4.0."""
        from trio_raft.store._format.commands_v3 import StoreRepairScheduleV3

        await self.store._calls.propose(StoreRepairScheduleV3(name, remove=False))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    trio.run(partial(main, *sys.argv[1:], kind=ScheduleUser))
