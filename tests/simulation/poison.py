"""Commands stop the members, and the operator rejects them: ``python -m tests.simulation.poison --seeds 0:500``.

Under random faults, callers send a few commands that raise ``MemoryError`` after half of their work.  The operator
knows only each member's error.  Members may be down meanwhile, or lose their disks.  In half of the runs, a migration
is deployed too, and a row makes it fail.  In the end, the operator deletes that row and asks for a new attempt.

* ``trio-raft reject`` never refuses the entry at which a member has stopped, and no member stops there twice.
* No caller gets a result of such a command.
* In the end, all members have the same ledger, with every acknowledged call and nothing of a rejected one.

The simulator itself checks that nobody is fenced, and that all members treat each command of a session alike.
A database stays in format 6, because later its leader fails such a command, and no member stops.
"""

import sys
from collections import Counter
from contextlib import suppress

import trio

from tests.simulation.hotel_runs import HotelRun, ledger_of
from tests.simulation.hotels import HOTEL, INN
from tests.store.simulated import main
from trio_raft import RaftError, StateMachineError, StorageError, StorageFull
from trio_raft.testing import run

POISON = 13
"""Nights."""

MOST_POISON = 10
"""Times that it is sent in a run."""

_SPOIL = f"\n        if nights == {POISON}:\n            raise MemoryError"
_IN_CLASS = "self.bookings[number] = Booking(70 * nights)"
_IN_DATABASE = "(number, 70 * nights, None))"

_HOLDS = """
    @command
    def hold(self, times: int) -> None:
        self.db.execute("delete from holds")
        self.db.executemany("insert into holds (room) values (?)", [(1,)] * times)
"""
_HOOK = """
    def switch_version(self, entry):
        if entry.version == 3:
            self.db.execute("insert into bookings (number, price) values (0, 0)")
            if self.db.execute("select count(*) from holds").fetchone()[0] > 1:
                raise ValueError("held twice")
            self.db.execute("delete from bookings where number = 0")

    @query"""

DATABASE = INN.replace(_IN_DATABASE, _IN_DATABASE + _SPOIL).replace('note)"', 'note); create table holds (room)"')
DATABASE += _HOLDS

KINDS = {
    "a class": (HOTEL.replace(_IN_CLASS, _IN_CLASS + _SPOIL),),
    "a database": (DATABASE,),
    "a failing script": (DATABASE, "[SCHEMA]", '[SCHEMA, "create unique index one_hold on holds (room)"]'),
    "a failing hook": (DATABASE, "[SCHEMA]", '[SCHEMA, "alter table holds add column guest"]', "\n    @query", _HOOK),
}
"""A program, and the changes of ``hotel`` that make its next version."""


class PoisonRun(HotelRun):
    def __init__(self, seed):
        super().__init__(seed, KINDS)
        self.counts = Counter([self.kind, f"{self.size} members"])
        self.poisoned = set()
        """Calls."""
        self.marked = set()
        """Each data directory with each entry that it has a mark for."""

    async def run(self):
        async with self.running() as cluster:
            for member in cluster.ids:
                cluster.expect_failure(member, StateMachineError)
            self.nursery.start_soon(self.operate)
            await cluster.until(lambda: self.past, "a first call, for which a database needs all members")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.nemesis.run)
                async with trio.open_nursery() as mistakes:
                    mistakes.start_soon(self.send_poison)
                    mistakes.start_soon(self.deploy_with_a_duplicate)
                await trio.sleep(self.random.uniform(0.3, 1.2))
                self.nemesis.stop()
            cluster.repair()
            self.is_writing = False
            await self.wait_until_calm()
            await self.check_ledgers()
            if self.new is not self.old:
                await self.finish_deploy()
                await self.check_ledgers()
            await self.check_finally()
        assert not self.has_doubted
        return self.counts

    async def send_poison(self):
        """Faults may keep it from the log.  So this goes on until a member has a mark."""
        least = self.random.randint(1, 3)
        for sent in range(MOST_POISON):
            if sent >= least and self.marked:
                return
            await trio.sleep(self.random.uniform(0.8, 2))
            await self.wait_for_service()
            await self.poison_perhaps_without_a_member()

    async def deploy_with_a_duplicate(self):
        """It is written while the last member is down, so the leader's trial finds it."""
        cluster = self.cluster
        if self.new is self.old:
            return
        await trio.sleep(self.random.uniform(0.5, 2))
        if self.size == 1:
            await self.try_to_hold_twice()
        *first, last = self.random.sample(cluster.ids, self.size)
        for member in (*first, last):
            if member == last:
                await self.wait_for_service()
            await cluster.until(lambda member=member: member in self.free_or_dead(), f"{member} is free")
            if member in self.nemesis.dead:
                continue  # It may stay so until the faults end.  The deploy is finished then.
            with self.nemesis.reserve(member):
                await cluster.kill(member)
                if member == last and first:
                    await self.try_to_hold_twice()
                await cluster.deploy(self.new, member)
                await cluster.start(member)
            await trio.sleep(self.random.uniform(0, 0.5))

    def free_or_dead(self):
        return [*self.nemesis.free(), *self.nemesis.dead]

    async def wait_for_service(self):
        """Otherwise most mistakes would not reach the log."""
        with trio.move_on_after(4):
            await self.cluster.until(self.are_current, "all members serve")

    async def try_to_hold_twice(self):
        with trio.move_on_after(5):
            while True:
                await trio.sleep(0.1)
                with suppress(RaftError, trio.ClosedResourceError):
                    if leader := self.cluster.leader():
                        await leader.propose(self.old.hold(2))
                        self.counts["duplicates"] += 1
                        return

    async def finish_deploy(self):
        cluster = self.cluster
        await trio.sleep(1)
        self.counts["runs with a failed switch"] += any(server.versions.failed_at for server in cluster.servers())
        await (await cluster.wait_leader()).propose(self.old.hold(1))
        await self.wait_until_calm()
        if behind := [member for member, machine in cluster.machines.items() if type(machine) is self.old]:
            await cluster.deploy(self.new, *behind)
        assert await (await cluster.wait_leader()).migrate() == 3
        await self.wait_until_calm()

    async def poison_perhaps_without_a_member(self):
        """That member returns late, with or without the entry, or with an empty disk."""
        cluster = self.cluster
        if len(self.nemesis.free()) < 3 or self.random.random() < 0.4:
            await self.poison()
            return
        late = self.random.choice(cluster.ids)
        self.counts["late members"] += 1
        with self.nemesis.reserve(late):
            await cluster.crash(late)
            await self.poison()
            await trio.sleep(self.random.uniform(0.5, 3))
            may_wipe = self.random.random() < 0.3 and cluster.can_lose(late) and len(self.nemesis.free()) == 2
            self.counts["late members with an empty disk"] += may_wipe
            await cluster.restart(late, disk="wiped" if may_wipe else "same")

    async def poison(self):
        """A member may send it twice, as a program does that retries without a session."""
        nodes = [node for node in self.cluster.nodes.values() if node]
        async with trio.open_nursery() as nursery:
            if nodes and self.random.random() < 0.5:
                for _ in range(self.random.choice((1, 1, 2))):
                    nursery.start_soon(self.call_with_poison, self.random.choice(nodes))
            else:
                self.nursery.start_soon(self.poison_from_outside)
            await trio.sleep(0.3)

    async def poison_from_outside(self):
        async with self.cluster.open_client() as client:
            await self.call_with_poison(client)

    async def call_with_poison(self, caller):
        self.calls += 1
        self.poisoned.add(self.calls)
        with trio.move_on_after(6):
            try:
                await caller.propose(self.old.walk_in(self.calls, POISON))
            except (RaftError, trio.ClosedResourceError) as error:
                self.counts[f"callers that got {type(error).__name__}"] += 1
            else:
                raise AssertionError("a poisoned command has succeeded")

    def note_apply(self, member, kind, entry):
        if type(entry.command).__name__ != "hold":
            super().note_apply(member, kind, entry)

    async def call(self, caller):
        with suppress(trio.ClosedResourceError):
            await super().call(caller)

    async def read(self, node):
        """No member serves the half of a rejected command."""
        while self.is_writing:
            with suppress(RaftError, trio.ClosedResourceError):
                assert not self.poisoned & set(await ledger_of(node))
            await trio.sleep(0.5)

    async def operate(self):
        cluster = self.cluster
        while True:
            await trio.sleep(self.random.uniform(0.1, 0.6))
            for member in cluster.ids:
                failure = cluster.failures.get(member)
                if isinstance(failure, StateMachineError) and not self.nemesis.is_reserved(member):
                    with self.nemesis.reserve(member):
                        self.reject(member, failure)
                        await cluster.start(member)

    def reject(self, member, failure):
        assert "MemoryError" in str(failure), failure
        mark = self.cluster.invariants.observed(member).identity, failure.index
        assert mark not in self.marked, f"{member} has stopped twice at entry {failure.index}"
        with suppress(StorageError, StorageFull):  # A fault of the disk.  The member then stops again.
            self.cluster.reject(member, index=failure.index, term=failure.term)
            self.marked.add(mark)
            self.counts["marks"] += 1

    async def wait_until_calm(self):
        """A poisoned command may still be on its way, or wait in a log for the next leader."""
        cluster = self.cluster
        await cluster.until(lambda: not cluster.client_names, "the clients are closed")
        with cluster.clock.move_on_after(60):
            while not self.are_current():
                idle = [member for member in cluster.ids if not self.nemesis.is_reserved(member)]
                for member in idle:
                    if not isinstance(cluster.failures.get(member), StateMachineError):
                        await cluster.start(member)
                await trio.sleep(0.1)
            return
        raise cluster.too_slow("all members run and have applied the whole log")

    def are_current(self):
        cluster = self.cluster
        cluster.note_returned()
        if not all(cluster.nodes.values()) or any(member.disk_damage for member in cluster.members.values()):
            return False
        last = max(server.state.log.last_index for server in cluster.servers())
        return cluster.leader() and all(server.state.last_applied == last for server in cluster.servers())

    async def check_ledgers(self):
        first, *others = [await ledger_of(node) for node in self.cluster.nodes.values()]
        assert others == [first] * len(others)
        assert {number: first.get(number) for number in self.past} == self.past
        assert not {0, *self.poisoned} & set(first)


def run_seed(seed):
    """Raises SimulationFailed and AssertionError.  Returns how often each thing happened."""
    poison_run = PoisonRun(seed)
    with poison_run.with_logged_calls():
        return run(poison_run.run, seed=seed)


if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__))
