"""A cluster of one grows to the nodes in ``members``, under faults, while an operator obeys ``status`` (O6).

    python -m tests.simulation.growing --seeds 0:300
    python -m tests.simulation.growing --mutant grows-without-waiting    # some seeds must fail

The *founder* has run alone, or comes from ``init``.  Another listed node, the *rival*, may have run alone too, and the
machine of one may never come.  The nodes get the whole list in any order.  Faults strike between the steps of the
growth, and programs write on every node throughout.  In the end the founder may lose its disk, or be left alone again.

Beside the simulator's invariants: only the founder's cluster acknowledges writes under the list, all its writes reach
all nodes, and the rival keeps its own until the operator moves them away.
"""

import itertools
import random
import sys
from collections import Counter
from contextlib import suppress

import attrs
import trio

import trio_raft
from tests.store.simulated import main
from tests.support.scenario import SavedJournal, running_scenario
from tests.swarm.mutants import MUTANTS
from tests.swarm.mutants.mutant import replaces
from trio_raft._server import services
from trio_raft.abc import SaveBootstrap
from trio_raft.testing import Latency, run

OPERATOR_SECONDS = 90
"""How long the operator may need until the cluster is healthy."""


@replaces("grows-without-waiting", "O6", services, "await_listed")
async def serve_at_once(_server):
    """a cluster of one serves under a longer list before the listed nodes have joined it"""


class Growth:
    """One drawn story."""

    def __init__(self, cluster, draw):
        self.cluster = cluster
        self.draw = draw
        self.counts = Counter()
        self.listed = list(cluster.ids)
        """The nodes that are to be the voters in the end."""
        self.founder, second, *further = draw.sample(cluster.ids, len(cluster.ids))
        self.rival = second if draw.random() < 0.45 else None
        """None once the operator has moved its data away."""
        self.absent = further[0] if further and draw.random() < 0.15 else None
        self.rival_writes = []
        self.problems = []
        self._numbers = itertools.count()

    async def run(self):
        await self.begin_alone()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.write_everywhere)
            await self.hand_out_list()
            for _ in range(self.draw.randrange(4)):
                await self.strike()
                if self.draw.random() < 0.5:
                    await self.obey_status()
            await self.operate()
            nursery.cancel_scope.cancel()
        assert not self.problems, self.problems[0]
        await self.draw.choice([self.check_whole, self.check_whole, self.lose_founder, self.shrink])()
        self.counts["acknowledged writes"] = len(self.cluster.written)

    # -------------------------------------------------------------------------------- the story

    async def begin_alone(self):
        cluster, founder = self.cluster, self.founder
        if self.rival:
            self.counts["rivals"] += 1
            cluster.other_cluster = (self.rival,)
            await cluster.start(self.rival, members=[self.rival])
            await cluster.elected(self.rival)
            await self.write(cluster.nodes[self.rival])
        if self.draw.random() < 0.2:
            self.counts["founders from init"] += 1
            cluster.write_to_disk(founder, [SaveBootstrap({founder: "init"}, done=True)], incarnation="init")
            return
        await cluster.start(founder, members=[founder])
        node = await cluster.elected(founder)
        for _ in range(5):
            await self.write(node)
        if self.draw.random() < 0.2:
            await node.pause_writes()
            await node.resume_writes()

    async def hand_out_list(self):
        for name in self.draw.sample(self.listed, len(self.listed)):
            await trio.sleep(self.draw.choice([0, 0, 0.2, 1, 4]))
            if name != self.absent:
                await self.restart(name, self.listed)

    async def strike(self):
        """Let the growth take a few steps, and then cause one fault."""
        cluster, draw = self.cluster, self.draw
        for _ in range(draw.randrange(1, 4)):
            before = self.stage()
            with trio.move_on_after(1):
                while self.stage() == before:  # noqa: ASYNC110  # any state at all, and virtual time
                    await trio.sleep(0.004)
        await trio.sleep(draw.choice([0, 0, 0.003, 0.015]))
        names = draw.choice([[self.founder], [self.founder], [draw.choice(self.present)], self.present])
        fault = draw.choice(["kill", "power cut", "power cut", "partition", "lost disk"])
        if fault == "kill":
            await cluster.kill(*names)
        elif fault == "power cut":
            await cluster.crash(*names)
        elif fault == "partition":
            cluster.partition(names[:1])
        elif expendable := [name for name in self.present if self.may_lose_disk(name)]:
            name = draw.choice(expendable)
            await cluster.crash(name)
            cluster.replace_disk(name)
        else:
            return
        self.counts[f"fault: {fault}"] += 1
        await trio.sleep(draw.choice([0, 0.5, 3]))
        cluster.heal()
        await cluster.start(*draw.sample(self.present, len(self.present)))

    @property
    def present(self):
        return [name for name in self.listed if name != self.absent]

    def stage(self):
        """What changes with each step of the growth."""
        return [
            (each.standing.bootstrap.done, each.standing.ready, each.state.role, each.state.configuration)
            for each in self.cluster.servers()
        ]

    def may_lose_disk(self, name):
        """Raft promises nothing if the only copy of the data, or a quorum, is lost."""
        configurations = [each.state.configuration for each in self.cluster.servers()]
        is_voter = any(name in each.members and name not in each.learners for each in configurations)
        return name not in (self.founder, self.rival) and not is_voter

    async def lose_founder(self):
        """With the same list, it returns like any member."""
        if len(self.listed) > 2:
            self.counts["founders that lose their disk afterwards"] += 1
            await self.cluster.converged()
            await self.cluster.crash(self.founder)
            self.cluster.replace_disk(self.founder)
            await self.cluster.start(self.founder)
            await self.operate()
        await self.check_whole()

    async def shrink(self):
        """A cluster that was shrunk to one serves at once, although its list names nodes that are down."""
        cluster, founder = self.cluster, self.founder
        self.counts["clusters that are shrunk afterwards"] += 1
        await self.check_whole()
        for name in set(self.listed) - {founder}:
            cluster.expect_failure(name, trio_raft.Removed)
        await cluster.nodes[founder].change_members({founder: cluster.address(founder)})
        await cluster.kill(*self.listed)
        await cluster.start(founder)
        await cluster.write(await cluster.elected(founder, within=5), b"alone again")
        assert cluster.configuration.members == (founder,)

    async def check_whole(self):
        await self.cluster.write(await self.cluster.elected(), b"last")
        await self.cluster.converged()
        assert sorted(self.cluster.configuration.voters) == self.listed

    async def restart(self, name, members):
        await self.cluster.kill(name)
        await self.cluster.start(name, members=members)

    # -------------------------------------------------------------------------------- the programs

    async def write_everywhere(self):
        while True:
            for node in self.cluster.running():
                with trio.move_on_after(0.2), suppress(trio_raft.RaftError, trio.ClosedResourceError):
                    await self.write(node)
            await trio.sleep(0.4)

    async def write(self, node):
        command = b"%d on %s" % (next(self._numbers), node.node_id.encode())
        origin = node._server.standing.bootstrap
        if node.node_id != self.rival:
            await self.cluster.write(node, command)
            if set(origin.incarnations) != {self.founder}:
                self.problems.append(f"two clusters serve under one list: {node.node_id} has acknowledged {command}")
            return
        await node.propose(command)
        self.rival_writes.append(command)
        if len(node._server.config.members) > 1:
            self.problems.append(f"two clusters serve under one list: {node.node_id} has acknowledged {command}")

    # -------------------------------------------------------------------------------- the operator

    async def operate(self):
        with trio.move_on_after(OPERATOR_SECONDS):
            while not (self.problems or await self.obey_status()):  # noqa: ASYNC110  # as an operator polls
                await trio.sleep(1)
            return
        raise self.cluster.too_slow("the operator has obeyed status, but the cluster is not healthy")

    async def obey_status(self):
        """Take the steps that each node's status names.  Returns True if all report a healthy cluster."""
        is_healthy = True
        for name in self.present:
            status = await self.cluster.nodes[name].status()
            voters = [each.id for each in status.members if each.membership == "voter"]
            is_healthy &= status.health == "healthy" and sorted(voters) == self.listed
            for problem in status.problems:
                await self.obey(name, problem)
        return is_healthy

    async def obey(self, name, problem):
        if "may be newer, so delete nothing" in problem.remedy:
            await self.keep_one_cluster()
        elif problem.remedy.startswith("Start it if it is down") and problem.member == self.absent:
            # It cannot be started.  The manual says to take it out of the list.
            self.counts["step: take a node out of members"] += 1
            self.listed.remove(self.absent)
            self.absent = None
            for each in self.listed if self.draw.random() < 0.5 else [self.founder]:
                await self.restart(each, self.listed)
        elif problem.code == "quarantined":
            self.problems.append(f"{name} is told to give up its data: {problem}")

    async def keep_one_cluster(self):
        """As in the runbook's "Several clusters with one id".  The message must not appear without a reason."""
        cluster, rival = self.cluster, self.rival
        if rival is None:
            if not self.counts["rivals"]:
                self.problems.append("status asks to choose a cluster, but there is only one")
            return
        self.counts["step: keep one cluster"] += 1
        await cluster.kill(rival)
        found = cluster.on_disk(rival)
        stored = [data for _, data in cluster.stored(rival)]
        assert found.base.index or set(self.rival_writes) <= set(stored), "the rival has lost writes"
        assert set(found.bootstrap.incarnations) == {rival}
        self.rival = None
        cluster.other_cluster = ()
        cluster.replace_disk(rival)
        await cluster.start(rival)


async def simulate(seed):
    draw = random.Random(seed)
    snapshots = trio_raft.Snapshots(threshold_entries=draw.choice([3, 1000]), trailing_entries=1)
    settings = {"seed": seed, "snapshots": snapshots, "disk": Latency(draw.choice([0.0002, 0.02]))}
    admission = draw.choice(["manual", "manual", "automatic"])
    async with running_scenario(
        draw.choice([2, 3, 3, 3, 3, 4]), machine=SavedJournal, start=False, **settings
    ) as cluster:
        # A node that still runs alone would admit those that ask, which is another way to grow.
        cluster.adjust_config = lambda config: (
            attrs.evolve(config, admission=admission) if len(config.members) > 1 else config
        )
        growth = Growth(cluster, draw)
        await growth.run()
    return growth.counts


def run_seed(seed):
    return run(simulate, seed, seed=seed)


if __name__ == "__main__":
    MUTANTS.update({serve_at_once.name: serve_at_once})
    sys.exit(main(run_seed, __doc__))
