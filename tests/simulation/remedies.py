"""An operator who does only what ``status`` and a node's error say, for ``doubts``.

It reads the remedies as text.  So a step that ``status`` does not print is never taken, and a cluster that needs one
stays stuck.  It knows which code it has deployed, and which machine is lost.  It keeps the recommended state.
"""

import re
from contextlib import suppress
from enum import StrEnum
from functools import partial

import trio

from trio_raft import RaftError, StateMachineError


class Phrase(StrEnum):
    """The patterns by which the operator finds its steps.  ``tests/advice/test_deploys.py`` checks that each occurs."""

    NEEDED = r"The quorum needs (n\d+)"
    REPLACE = "trio-raft member replace"
    GO_BACK = "go back to the earlier code"
    GUARD = "Add the guard"
    REPAIR = r"run trio-raft repair(?: --keep (n\d+))?"
    RESUME = "trio-raft resume"
    LAST_RESORT = r"Only if that does not help, run this on (n\d+): trio-raft unfence"


class Operator:
    def __init__(self, run):
        self.run = run
        self.cluster = run.cluster
        self.random = run.random
        self.status = None

    async def take_step(self):
        """False if no remedy asks for one."""
        if await self.reject_entries():
            return True
        if self.random.random() < 0.3:
            await self.verify()
        nodes = [node for node in self.cluster.nodes.values() if node]
        with suppress(trio.ClosedResourceError):
            self.status = await (self.cluster.leader() or self.random.choice(nodes)).status()
            for steps in (self.replacements, self.corrections, self.repairs, self.resumptions, self.last_resorts):
                if found := [step for problem in self.status.problems for step in steps(problem)]:
                    await self.take(self.random.choice(found))
                    return True
        await self.verify()
        return False

    async def take(self, step):
        self.run.note(f"operator: {step.func.__name__.replace('_', ' ')}", *step.args)
        with suppress(RaftError), trio.move_on_after(60):
            await step()

    async def verify(self):
        """A difference may not be known yet, or may have ended."""
        if leader := self.cluster.leader():
            with suppress(RaftError, trio.ClosedResourceError), trio.move_on_after(0.5):
                await leader.verify()

    async def reject_entries(self):
        stopped = {member: each for member, each in self.cluster.failures.items() if member not in self.run.gone}
        for member, failure in stopped.items():
            assert isinstance(failure, StateMachineError), failure
            assert "MemoryError" in str(failure), failure
            self.run.note("operator: reject", member)
            self.cluster.reject(member, index=failure.index, term=failure.term)
        if stopped:
            await self.cluster.start(*stopped)
        return bool(stopped)

    # ------------------------------------------------------------------------------------ reading the remedies

    def named(self, pattern):
        """The members that this pattern finds in any remedy."""
        return {member for each in self.status.problems for member in re.findall(pattern, each.remedy)}

    @property
    def needed(self):
        return self.named(Phrase.NEEDED)

    def replacements(self, problem):
        # A status may share a round of reports that has begun before the replacement.
        is_lost = problem.member in self.run.gone and problem.member in self.cluster.configuration.voters
        if is_lost and Phrase.REPLACE in problem.remedy and self.cluster.leader():
            yield partial(self.replace, problem.member)

    def corrections(self, problem):
        if Phrase.GO_BACK in problem.remedy or Phrase.GUARD in problem.remedy:
            for member in sorted(self.run.flawed() - self.needed):
                yield partial(self.correct_the_code, member)

    def repairs(self, problem):
        if found := re.search(Phrase.REPAIR, problem.remedy):
            yield partial(self.repair, found[1], problem.remedy)

    def resumptions(self, problem):
        if problem.code == "paused" and Phrase.RESUME in problem.remedy:
            yield partial(self.resume)

    def last_resorts(self, problem):
        for member in re.findall(Phrase.LAST_RESORT, problem.remedy):
            yield partial(self.unfence, member)

    # ------------------------------------------------------------------------------------ the steps

    async def replace(self, member):
        cluster = self.cluster
        leader = cluster.leader()
        spare = [each for each in cluster.ids if each not in (*cluster.configuration.voters, *self.run.gone)]
        new = spare[0] if spare else await self.run.start_new()
        await leader.replace_member(member, new, f"{new}:1")

    async def correct_the_code(self, member):
        await self.run.deploy(member, flaw="")

    async def repair(self, keep, remedy):
        """Obeys the refusals too, and then the rest of the remedy."""
        node = self.cluster.nodes[self.status.node_id]
        try:
            try:
                await node.repair(keep)
            except ValueError as refusal:
                if not (recommended := re.findall(Phrase.REPAIR, str(refusal))):
                    raise
                await node.repair(recommended[0])
        except (ValueError, RaftError, trio.ClosedResourceError) as error:
            self.run.note("repairs that failed", error)
            if re.search("Finish the deploy|Give it the leader's code", str(error)):
                await self.give_all_the_same_code()
            for member in re.findall(Phrase.LAST_RESORT, remedy):
                await self.take(partial(self.unfence, member))
        else:
            if Phrase.RESUME in remedy:
                await self.resume()

    async def give_all_the_same_code(self):
        run = self.run
        is_next_version = any(run.codes[member].is_next_version for member in run.members())
        for member in run.members():
            if run.codes[member] != (is_next_version, ""):
                await run.deploy(member, is_next_version=is_next_version, flaw="")

    async def resume(self):
        await self.give_all_the_same_code()
        with suppress(ValueError):  # The status says to repeat it.
            await (await self.cluster.wait_leader()).resume_writes()

    async def unfence(self, member):
        try:
            if node := self.cluster.nodes[member]:
                await node.unfence()
        except ValueError as refusal:
            self.run.accepted[member] = int(re.search(r"start it with accept_replay=(\d+)", str(refusal))[1])
            await self.cluster.kill(member)
            await self.cluster.start(member)
