"""Members are down while a tie begins or ends, and return for an election.  The third part of ``repairs``.

An *absentee* dies just as a comparison begins.  So it knows nothing of the tie, but its log can win an election.  A
*sleeper* knows of the tie, and is down while that ends.
"""

from collections import Counter

import attrs
import trio

from tests.simulation.repair_faults import FIRST, SHOPS, USUAL_PRICE, FaultRun
from trio_raft import Snapshots
from trio_raft.testing import Cluster
from trio_raft.testing._running_cluster import checked_cluster
from trio_raft.testing._world.determinism import divide

LASTING_TIES = ((100, 110, 120), (100, 110, 120), (100, 100, 110, 110, 120), (100, 110, 120, 130, 140))
PASSING_TIE = (110, 100, 100, 100, 100)
"""It lasts while the last two members are down."""

NEWS_SECONDS = 3
"""By then, all members that run have compared their states, or heard the result."""
ELECTION_SECONDS = 4


class ElectionRun(FaultRun):
    def __init__(self, seed, program):
        super().__init__(seed, program)
        self.random = random = divide(seed, "elections")
        self.does_tie_end = random.random() < 0.3
        prices = PASSING_TIE if self.does_tie_end else random.choice(LASTING_TIES)
        self.settings = attrs.evolve(self.settings, size=len(prices), snapshots=Snapshots())
        self.founders = self.settings.ids
        self.prices = dict(zip(self.founders, prices, strict=True))
        self.shops = {price: SHOPS[program](price) for price in sorted({*prices})}
        self.shop = self.shops[USUAL_PRICE]
        self.majority = USUAL_PRICE if self.does_tie_end else None
        self.is_deterministic = True
        self.minority = len(prices) // 2
        """How many members may be down."""
        self.counts = Counter(["elections: a tie that ends" if self.does_tie_end else "elections: a tie that lasts"])

    async def run(self):
        async with checked_cluster(lambda nursery: Cluster(nursery, self.shop, self.settings)) as self.cluster:
            absentees = await self.tie_without_some()
            if self.does_tie_end:
                await self.elect_after_the_tie(absentees)
            else:
                await self.elect_in_the_tie(absentees)
            await self.cluster.start()
            await self.finish_the_repair()
            await self.check_finally()
        return self.counts

    def running(self):
        return [member for member in self.founders if self.cluster.nodes[member]]

    def leaders(self):
        return [each.node_id for each in self.cluster.servers() if each.leadership]

    async def end(self, *members):
        await self.random.choice((self.cluster.crash, self.cluster.kill, self.cluster.kill))(*members)

    async def tie_without_some(self):
        """Returns the absentees."""
        cluster = self.cluster
        cluster.expect_divergence()
        cluster._deployed = {member: self.shops[price] for member, price in self.prices.items()}
        await cluster.start()
        members = self.founders if self.does_tie_end else self.random.sample(self.founders, len(self.founders))
        absentees = members[-self.minority :]
        if (leader := await cluster.wait_leader()).node_id in absentees:
            await leader.transfer_leadership(members[0])
            leader = await cluster.wait_leader()
        await trio.sleep(1)
        if self.does_tie_end:
            await cluster.kill(*absentees)  # Or their digests might come in time to prevent the tie.
        await leader.propose(self.shop.sell(FIRST, None))
        self.acknowledged.add(FIRST)
        mark = leader.last_applied + 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.verify)
            await cluster.until(lambda: all(each.state.last_applied >= mark for each in cluster.servers()), "the mark")
            await cluster.kill(*absentees)
        await trio.sleep(NEWS_SECONDS)
        assert all(each.trust.is_tied for each in cluster.servers()), "there is no tie"
        return absentees

    # ------------------------------------------------------------------------------------ a tie that lasts

    async def elect_in_the_tie(self, absentees):
        """The absentees return first, so that they tend to win.  Then the leader changes again."""
        cluster = self.cluster
        await self.end(*self.running())
        await cluster.start(*absentees)
        await trio.sleep(self.random.uniform(0, 3))
        witnesses = [member for member in self.founders if member not in absentees]
        await cluster.start(*self.random.sample(witnesses, self.random.choice((1, 1, len(witnesses)))))
        await self.require_no_sale()
        self.counts["elections: won by an absentee"] += any(each in absentees for each in self.leaders())
        deposed = self.leaders()
        await self.end(*deposed)
        await cluster.start(self.random.choice([each for each in witnesses if each not in deposed]))
        await self.require_no_sale()

    async def require_no_sale(self):
        async def try_to_sell(member):
            while True:
                await self.sell(self.cluster.nodes[member])
                assert self.acknowledged == {FIRST}, f"{member} has acknowledged a sale in a tie (V6)"
                await trio.sleep(0.1)

        with trio.move_on_after(ELECTION_SECONDS):
            async with trio.open_nursery() as nursery:
                for member in self.running():
                    nursery.start_soon(try_to_sell, member)

    # ------------------------------------------------------------------------------------ a tie that ends

    async def elect_after_the_tie(self, absentees):
        """The sleeper's vote is needed, because the leader and the outvoted member are down."""
        cluster = self.cluster
        outvoted, *right = self.founders
        sleeper = self.random.choice([each for each in right if each not in (*absentees, *self.leaders())])
        await self.end(sleeper)
        await cluster.start(*absentees)
        awake = [each for each in right if each != sleeper]
        await cluster.until(lambda: self.answering() >= {*awake}, "the tie ends", within=30)
        await trio.sleep(NEWS_SECONDS)
        await self.end(outvoted)
        gone = self.random.choice([each for each in self.leaders() if each in awake] or awake)
        awake.remove(gone)
        await self.end(gone, *self.random.choice(((), awake)))
        await cluster.start(sleeper, *awake)
        with trio.move_on_after(ELECTION_SECONDS):
            while True:
                assert self.answering() >= {*awake}, f"{sleeper} has stopped a cluster whose tie has ended (V6)"
                await trio.sleep(0.01)
        await self.sell(cluster.nodes[awake[0]])
        assert len(self.acknowledged) == 2, "the cluster takes no sale, although its tie has ended (V6)"

    def answering(self):
        return {each.node_id for each in self.cluster.servers() if each.trust.may.answer}
