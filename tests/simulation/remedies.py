"""An operator who does only what ``status`` and a node's error say, for ``doubts``.

It reads the remedies as text.  So a step that ``status`` does not print is never taken, and a cluster that needs one
stays stuck.  It knows which code it has deployed, and which machine is lost.  Where it must choose a state, it draws.
"""

import re
from contextlib import suppress
from enum import StrEnum
from functools import partial

import trio

from trio_raft import RaftError, StateMachineError
from trio_raft.testing._progress_check import _owes_progress


class Phrase(StrEnum):
    """The patterns by which the operator finds its steps.  ``tests/advice/test_deploys.py`` checks that each occurs."""

    IS_CHOSEN = "has chosen this member's state"
    OTHER_IS_CHOSEN = r"has chosen the state of (n\d+)"
    NEEDED = r"The quorum needs (n\d+)"
    REPLACE = "trio-raft member replace"
    GO_BACK = "go back to the earlier code"
    GUARD = "Add the guard"
    TRANSFER = "trio-raft transfer"
    UNFENCE_FIRST = r"run this on (n\d+): trio-raft unfence"
    UNFENCE_SIDE = r"trio-raft unfence on the right one of (n\d+(?:, n\d+)*)"
    UNFENCE = "run trio-raft unfence on it"
    MOVE_AWAY = r"If (n\d+)'s state is wrong and the leader's is right"
    MOVE_OTHERS_AWAY = "take the others one at a time"
    ACCEPT = r"start it with accept_replay=(\d+)"


class Operator:
    def __init__(self, run):
        self.run = run
        self.cluster = run.cluster
        self.random = run.random
        self.status = None
        self.renewed = set()
        """Members that have got an empty disk since the last choice of a state."""

    async def take_step(self):
        """False if no remedy asks for one."""
        if await self.reject_entries():
            return True
        if self.random.random() < 0.3:
            await self.verify()
        nodes = [node for node in self.cluster.nodes.values() if node]
        with suppress(trio.ClosedResourceError):
            self.status = await (self.cluster.leader() or self.random.choice(nodes)).status()
            for steps in (self.replacements, self.corrections, self.transfers, self.decisions):
                if found := [step for problem in self.status.problems for step in steps(problem)]:
                    await self.take(self.random.choice(found))
                    return True
        await self.verify()
        return False

    async def take(self, step):
        self.run.note(f"operator: {step.func.__name__.replace('_', ' ')}", *step.args)
        with suppress(RaftError), trio.move_on_after(10):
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

    def reported(self, code):
        return {each.member for each in self.status.problems if each.code == code}

    @property
    def chosen(self):
        own = {each.member for each in self.status.problems if Phrase.IS_CHOSEN in each.remedy}
        return own | self.named(Phrase.OTHER_IS_CHOSEN)

    @property
    def needed(self):
        return self.named(Phrase.NEEDED)

    @property
    def right_leader(self):
        leader = self.status.leader
        is_right = leader in self.chosen if self.chosen else leader not in self.reported("diverged")
        return leader if is_right and leader not in self.reported("fenced") else None

    def replacements(self, problem):
        # A status may share a round of reports that has begun before the replacement.
        is_lost = problem.member in self.run.gone and problem.member in self.cluster.configuration.voters
        if is_lost and Phrase.REPLACE in problem.remedy and self.cluster.leader():
            yield partial(self.replace, problem.member)

    def corrections(self, problem):
        if Phrase.GO_BACK in problem.remedy or Phrase.GUARD in problem.remedy:
            for member in sorted(self.run.flawed() - self.needed):
                yield partial(self.correct_the_code, member)

    def transfers(self, problem):
        if Phrase.TRANSFER in problem.remedy and self.status.leader not in (None, *self.chosen):
            yield partial(self.transfer, min(self.chosen))

    def decisions(self, problem):
        member = problem.member
        remedy = problem.remedy
        leader = self.right_leader
        for first in re.findall(Phrase.UNFENCE_FIRST, remedy):
            yield partial(self.unfence, first)
        for sides in re.findall(Phrase.UNFENCE_SIDE, remedy):
            yield partial(self.unfence, self.random.choice(sides.split(", ")))
        if member in re.findall(Phrase.MOVE_AWAY, remedy) and leader not in (None, member):
            yield partial(self.move_data_away, member)
        if Phrase.MOVE_OTHERS_AWAY in remedy and leader == member:
            for other in sorted({each.id for each in self.status.members} - {member} - self.renewed):
                yield partial(self.move_data_away, other)
        if member in self.needed or self.chosen or (leader and self.random.random() < 0.7):
            return
        if Phrase.UNFENCE in remedy:
            yield partial(self.unfence, member)
        for index in re.findall(Phrase.ACCEPT, remedy):
            yield partial(self.accept_replay, member, int(index))

    # ------------------------------------------------------------------------------------ the steps

    async def replace(self, member):
        cluster = self.cluster
        leader = cluster.leader()
        spare = [each for each in cluster.ids if each not in (*cluster.configuration.voters, *self.run.gone)]
        new = spare[0] if spare else await self.run.start_new()
        await leader.replace_member(member, new, f"{new}:1")

    async def correct_the_code(self, member):
        await self.run.deploy(member, flaw="")

    async def transfer(self, member):
        await self.cluster.nodes[self.status.node_id].transfer_leadership(member)

    async def unfence(self, member):
        self.renewed.clear()
        if node := self.cluster.nodes[member]:
            await node.unfence()

    async def accept_replay(self, member, index):
        self.run.accepted[member] = index
        await self.cluster.kill(member)
        await self.cluster.start(member)

    async def move_data_away(self, member):
        cluster = self.cluster
        self.renewed.add(member)
        assert cluster.can_lose(member), f"the quorum needs the data of {member}: {self.status.problems}"
        await cluster.kill(member)
        assert _owes_progress(cluster) or cluster.failures, f"the quorum needs {member}: {self.status.problems}"
        await self.run.deploy(member, flaw="")
        await cluster.restart(member, disk="wiped")
