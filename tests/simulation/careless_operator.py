"""The means of the careless deploys: restarts with any code, and a clean-up job that deletes ``.notes`` files."""

from collections import Counter
from contextlib import suppress

import trio

from trio_raft import RaftError
from trio_raft.testing._world.determinism import divide

FAILED_CALL = trio.ClosedResourceError, RaftError, ValueError
WAYS_TO_STOP = "close", "close", "kill", "crash"


def delete_notes(cluster, member):
    """Delete the ``.notes`` files of a stopped member."""
    disk = cluster.members[member].disk
    for path in disk.paths():
        if path.suffix == ".notes":
            disk.remove(path)
            disk.sync_directory(path.parent)


class Operator:
    """Restarts the members of ``cluster``.  A subclass sets that, and has ``read(member)``."""

    def __init__(self, seed, program):
        self.random = divide(seed, "careless")
        self.counts = Counter([f"runs of a {program}"])
        self.may_empty = True
        self.clean_up = divide(seed, "clean-up")
        self.clean_up_chance = self.clean_up.choice([0, 0.2, 0.5, 1])

    async def begin(self, *refusals):
        """Start the cluster, perhaps with a learner.  From then on, members may end with these errors."""
        cluster = self.cluster
        await cluster.start()
        leader = await cluster.wait_leader()
        if self.random.random() < 0.3:
            learner = await cluster.start_new()
            await leader.add_member(learner, f"{learner}:1", voter=False)
            self.counts["runs with a learner"] += 1
        for member in cluster.ids:
            cluster.expect_failure(member, *refusals)

    async def all_answer(self, tries=1):
        for _ in range(tries):
            if all([await self.read(member) for member in self.cluster.ids]):
                return True
            await trio.sleep(2)
        return False

    async def call(self, member, name, *arguments, **options):
        """Returns whether the call has succeeded."""
        if node := self.cluster.nodes[member]:
            with suppress(*FAILED_CALL), trio.move_on_after(5):
                await getattr(node, name)(*arguments, **options)
                return True
        return False

    def others(self, member):
        return [each for each in self.cluster.ids if each != member]

    async def empty(self, member, code):
        """Only once, and only one of several voters in a healthy cluster: a further loss could cost the quorum."""
        voters = self.cluster.configuration.voters
        if self.may_empty and member in voters and len(voters) > 2 and await self.all_answer():
            self.may_empty = False
            await self.cluster.kill(member)
            await self.cluster.deploy(code, member)
            await self.cluster.restart(member, disk="wiped")

    async def roll(self, code, how, ids=None):
        for member in self.cluster.ids if ids is None else ids:
            await self.restart(member, code, how)
            await trio.sleep(self.random.choice([0, 0.2, 2]))

    async def restart(self, member, code, how):
        await self.stop(member, how)
        await self.start(member, code)

    async def restart_all(self, code, how, *, together=False, gap=0, left_down=None):
        ids = self.cluster.ids
        async with trio.open_nursery() as nursery:
            for member in self.random.sample(ids, len(ids)):
                if together:
                    nursery.start_soon(self.stop, member, how)
                else:
                    await self.stop(member, how)
                    await trio.sleep(gap * self.random.random())
        for member in self.random.sample(ids, len(ids)):
            if member != left_down:
                await self.start(member, code)
                await trio.sleep(gap * self.random.random())

    async def stop(self, member, how):
        if how == "close" and (node := self.cluster.nodes[member]):
            with suppress(*FAILED_CALL):
                await node.aclose()
            await trio.sleep(0.01)
        await (self.cluster.crash if how == "crash" else self.cluster.kill)(member)
        if self.clean_up.random() < self.clean_up_chance:
            delete_notes(self.cluster, member)
            self.counts["deletions of .notes files"] += 1

    async def start(self, member, code):
        await self.cluster.deploy(code, member)
        await self.cluster.start(member)
        self.counts["refused starts" if self.cluster.nodes[member] is None else "starts"] += 1
