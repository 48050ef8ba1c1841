"""Three members of a store, and two clients in this process. All five use keys, batches, locks and jobs all the time.

The load goes on during the comparisons, so that locks and jobs are held from one fault to the next.
"""

import json
import logging
import random
import traceback
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from cluster_demo.child import Child
from cluster_demo.cluster import Feed
from cluster_demo.processes import Message
from tests.store.workload import Note, finish_run
from tests.torture import store_verdict
from tests.torture.members import Members
from tests.torture.store_load import FIRST_REVISION, PACE, Client
from tests.torture.subject import TIMEOUT_SECONDS, Comparison, Subject
from trio_raft.store import connect_store

CLIENTS = ("client-1", "client-2")

MOST_CHANGES = 25_000
"""A trial ends after so many changes of keys. The checks read them all, and the store keeps only about 60,000."""

NOTES = "notes.jsonl"
"""The file in the trial's directory that has the users' notes, one in each line."""


class MemberProcess(Child):
    """Runs ``store_member`` in place of the example's node."""

    module = "tests.torture.store_member"
    on_note: Callable[[Note], None]

    def _receive(self, message: Message) -> None:
        if "note" in message:
            self.on_note(message["note"])
        super()._receive(message)


class StoreMembers(Members):
    process = MemberProcess


class StoreCluster(Subject):
    """See the top of this module."""

    COUNTED = ("batches", "writes in batches", "lock handovers", "jobs pushed", "jobs finished", "snapshots")

    def __init__(self, nursery: trio.Nursery, feed: Feed, directory: Path) -> None:
        self.cluster = StoreMembers(nursery, feed, directory)
        for member in self.cluster.children.values():
            member.on_note = self._take_note
        self._directory = directory
        self._notes: list[Note] = []
        self._batches: dict[int, int] = {}
        """The number of writes in each batch, by its index in the log."""
        self._errors: list[str] = []
        """Those that a client should never get."""
        self._acknowledged = self._changes = 0
        self._counts = Counter[str]()
        """These three are from the last comparison."""

    @asynccontextmanager
    async def in_use(self) -> AsyncIterator[None]:
        logging.getLogger().addHandler(log := logging.FileHandler(self._directory / "clients.log"))
        try:
            async with trio.open_nursery() as nursery:
                for name in CLIENTS:
                    nursery.start_soon(self._run_client, name)
                yield
                nursery.cancel_scope.cancel()
        finally:
            logging.getLogger().removeHandler(log)
            log.close()
            self._save_notes()

    async def compare(self) -> Comparison:
        notes, dumps = list(self._notes), dict[str, list[Note]]()

        async def dump(member: Child) -> None:
            if found := await self.cluster.ask(member, "dump"):
                dumps[member.name] = found[1]

        async with trio.open_nursery() as nursery:
            for member in self.cluster.running():
                nursery.start_soon(dump, member)
        # In a thread, so that the clients go on renewing their leases.
        lost, problems = await trio.to_thread.run_sync(store_verdict.compare, notes, dumps, abandon_on_cancel=True)
        problems += self._errors or ([] if problems else await self.cluster.compare_states())
        self.cluster.feed.say(f"{', '.join(sorted(dumps))} compared: {lost} lost, {len(problems)} problems")
        self._changes = max((sum(len(note.get("changes", ())) for note in each) for each in dumps.values()), default=0)
        writes = store_verdict.acknowledged(notes)
        counts = self._count(notes, Counter(write["kind"] for write in writes.values()))
        comparison = Comparison(len(writes) - self._acknowledged, lost, problems, counts - self._counts)
        self._acknowledged, self._counts = len(writes), counts
        return comparison

    def is_used_up(self) -> bool:
        return self._changes > MOST_CHANGES

    async def last_problems(self) -> list[str]:
        """Only an empty queue shows that no job was lost."""
        for member in self.cluster.running():
            await self.cluster.ask(member, "rest")
        with trio.move_on_after(TIMEOUT_SECONDS) as timeout:
            async with connect_store(self.cluster.addresses) as store:
                try:
                    await finish_run(Client(store, "last", 0, self._take_note, PACE), FIRST_REVISION)
                except Exception as error:
                    self._errors.append(f"the last jobs: {error!r}")
        self._save_notes()
        if timeout.cancelled_caught:
            raise self.cluster.timed_out("the last jobs and leases did not end")
        if self._errors:
            return self._errors
        problems = await trio.to_thread.run_sync(store_verdict.check_end, self._notes, abandon_on_cancel=True)
        return problems + await self.cluster.compare_states()

    async def _run_client(self, name: str) -> None:
        try:
            async with connect_store(self.cluster.addresses) as store:
                await Client(store, name, random.random(), self._take_note, PACE).work()
        except* Exception as group:
            self.cluster.feed.say("".join(traceback.format_exception(group)))
            self._errors.append(f"{name} got {group.exceptions[0]!r}")

    def _take_note(self, note: Note) -> None:
        if note["what"] != "logged batch":
            self._notes.append(note)
        elif note["size"] > 1:
            self._batches[note["index"]] = note["size"]

    def _count(self, notes: list[Note], writes: Counter[str]) -> Counter[str]:
        return Counter(
            {
                "batches": len(self._batches),
                "writes in batches": sum(self._batches.values()),
                "lock handovers": store_verdict.count_handovers(notes),
                "jobs pushed": writes["push"],
                "jobs finished": writes["finish"],
                "snapshots": sum(member.snapshots()[0] for member in self.cluster.children.values()),
            }
        )

    def _save_notes(self) -> None:
        with (self._directory / NOTES).open("w") as file:
            file.writelines(json.dumps(note) + "\n" for note in self._notes)
