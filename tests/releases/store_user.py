"""A member of a store, or a client, on the last release or on this checkout.

    member MEMBERS DIRECTORY ID
    client MEMBERS

MEMBERS is JSON.  A line of its input names a method and arguments, and gets one line in reply, both as JSON.
"""

import itertools
import json
import logging
import secrets
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import trio

import trio_raft
from tests.releases.member import SETTINGS
from tests.support.extent import extent
from trio_raft.store import Add, Push, StoreMachine, open_store, use_store

TTL = 60
TOGETHER = extent(8, 20)
SECONDS_BETWEEN_JOBS = extent(0.4, 0.2)


class User:
    def __init__(self, store, nursery):
        self.store, self.nursery = store, nursery
        self.pushed, self.worked, self.is_pushing = [], trio.Event(), True
        self.pusher_ended, self.may_leave, self.left = trio.Event(), trio.Event(), trio.Event()

    async def source(self):
        return trio_raft.__file__

    # ------------------------------------------------------------------------------------ a member

    async def lead(self):
        node = self.store.node
        await node.wait_leader()
        if await node.verify_leader() != node.node_id:
            await node.transfer_leadership(node.node_id)

    async def wait_heard(self):
        """A restarted member can know its leader before the leader has got its first answer."""
        node = self.store.node
        with trio.fail_after(60):
            while True:
                status = await node.status()
                [age] = [each.last_contact_age for each in status.members if each.id == node.node_id]
                if status.health == "healthy" and age is not None and age < 0.5:
                    return
                await trio.sleep(0.05)

    async def snapshot(self):
        await self.store.node.snapshot()

    async def verify(self):
        verification = await self.store.node.verify()
        return [sorted(verification.digests), verification.diverged, verification.missing]

    # ------------------------------------------------------------------------------------ an application

    async def begin(self, name):
        """Hold a lock and a job until ``leave``, and push and finish other jobs.  Any error ends the process."""
        token = await self.nursery.start(self._hold, name)
        self.nursery.start_soon(self._push, name)
        self.nursery.start_soon(self._work)
        return token

    async def _hold(self, name, task_status):
        await self.store.push(f"long/{name}", name)
        async with self.store.lock(name, ttl=TTL) as self.lock, self.store.take(f"long/{name}", ttl=TTL) as job:
            task_status.started(self.lock.token)
            await self.may_leave.wait()
            await self.store.commit([Add(f"done/{job.value}")], holding=self.lock, finish=job)
        self.left.set()

    async def _push(self, name):
        for number in itertools.takewhile(lambda _: self.is_pushing, itertools.count()):
            await self.store.push("jobs", f"{name} {number}", holding=self.lock)
            self.pushed.append(f"{name} {number}")
            await trio.sleep(SECONDS_BETWEEN_JOBS)
        self.pusher_ended.set()

    async def _work(self):
        while True:
            async with self.store.take("jobs", ttl=TTL) as job:
                await trio.sleep(0.02)
                await self.store.commit([Add(f"done/{job.value}")], finish=job)
            self.worked.set()

    async def wait_jobs(self):
        for _ in range(extent(1, 3)):
            self.worked = trio.Event()
            await self.worked.wait()

    async def leave(self):
        self.is_pushing = False
        await self.pusher_ended.wait()
        self.may_leave.set()
        await self.left.wait()
        return self.pushed

    async def start_worker(self):
        """Half of the jobs fail once, and half are finished by their write."""

        async def work(job):
            self.calls += 1
            await trio.sleep(0.1)
            if job.value % 4 < 2 and job.attempt == 1:
                raise ConnectionError
            await self.store.commit([Add(f"shared/{job.value}")], finish=job if job.value % 2 else None)

        async def run(task_status):
            async with self.store.worker("shared", work, concurrency=2, ttl=TTL, backoff=0):
                task_status.started()
                await trio.sleep_forever()

        self.calls = 0
        await self.nursery.start(run)

    async def count_calls(self):
        return self.calls

    async def share_out(self, first, count):
        """Push jobs for the workers, and wait until none is left.  Returns the failed ones."""
        await self.store.commit([Push("shared", number) for number in range(first, first + count)])
        while (await self.store.list_jobs("shared")).items:  # noqa: ASYNC110
            await trio.sleep(0.1)
        return [job.value for job in (await self.store.list_jobs("shared/failed")).items]

    # ------------------------------------------------------------------------------------ checks

    async def count_under_lock(self, name, count):
        """Take a lock so many times, in the background.  ``counted`` returns what each turn counted under it."""

        async def take_turns():
            for _ in range(count):
                async with self.store.lock(name) as lock:
                    item = await self.store.get(name)
                    self.counts.append(item.value + 1 if item else 1)
                    await trio.sleep(0.02)
                    await self.store.put(name, self.counts[-1], holding=lock)
            self.has_counted.set()

        self.counts, self.has_counted = [], trio.Event()
        self.nursery.start_soon(take_turns)

    async def counted(self):
        await self.has_counted.wait()
        return self.counts

    async def tokens(self, name):
        return [holder.token for holder in await self.store.holders(name)]

    async def done(self, count, prefix="done/"):
        """Wait until so many jobs are done."""
        counts = {}
        async for batch in self.store.watch(prefix):
            counts |= {change.key.removeprefix(prefix): change.value for change in batch.changes}
            if len(counts) >= count:
                break
        return counts

    async def probe(self):
        """Use a lock and a queue.  Returns the number of probes so far, by all processes."""
        store = self.store
        async with store.lock("probe") as lock:
            await store.push("probe", 1, holding=lock)
            async with store.take("probe") as job:
                await store.commit([Add("probes")], finish=job)
        await self.add_together()
        return (await store.get("probes")).value

    async def add_together(self):
        """These calls go in batches."""
        key, sums = f"together/{secrets.token_hex(8)}", []

        async def add():
            sums.append(total := await self.store.add(key))
            assert (await self.store.get(key)).value >= total

        async with trio.open_nursery() as nursery:
            for _ in range(TOGETHER):
                nursery.start_soon(add)
        assert sorted(sums) == [*range(1, TOGETHER + 1)]


def member(members, directory, name):
    settings = {"members": members, "data_directory": Path(directory, name), "max_clients": 10, **SETTINGS}
    settings["snapshots"] = trio_raft.Snapshots(trailing_entries=0, pinned_entries=0)  # Large values need large chunks.
    return open_store(trio_raft.Config(node_id=name, cluster_id="store", **settings))


@asynccontextmanager
async def client(members):
    opening = trio_raft.open_client(members, "store", StoreMachine)
    async with opening as connected, use_store(connected) as store:
        yield store


async def main(role, members, *arguments):
    async with globals()[role](json.loads(members), *arguments) as store, trio.open_nursery() as nursery:
        user = User(store, nursery)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            name, *arguments = json.loads(line)
            print(json.dumps(await getattr(user, name)(*arguments)), flush=True)  # noqa: T201
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    trio.run(main, *sys.argv[1:])
