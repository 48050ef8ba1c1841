"""The careless deploys of a database, whose releases edit commands, add to the tables, or convert the rows.

The operator starts any release on one member, on all, or on all but one, which may stay down.  It also kills, empties,
partitions, promotes a learner, moves the leadership, and pauses.  Callers write and read on all members meanwhile.

* No row is converted twice, or not at all.
* The database holds each sale that a caller was told of, once and at that price, and none that was refused.
* Unless a conversion waits, a rolling restart deploys any release, and a member that it misses does not undo that.
* In the end, any release serves on all members, unless a migration that waited has locked it out.
"""

import itertools
from contextlib import suppress

import trio

from tests.simulation.careless_operator import FAILED_CALL, WAYS_TO_STOP, Operator
from tests.simulation.careless_releases import HOLD_SECONDS, IN_CENTS, IN_EUROS, PRICES, First
from trio_raft import ConfigurationError, IncompatibleVersion, MethodFailed, NoLeader, NotDeployed, Snapshots
from trio_raft.testing import Cluster, ClusterSettings
from trio_raft.testing._running_cluster import checked_cluster

STEPS = (
    *("restart one", "restart one", "roll", "roll past one", "restart all", "leave one down", "leave one down"),
    *("kill", "empty", "partition", "heal", "promote", "transfer", "pause", "resume", "miss a member", "miss a member"),
)
SETTLE_SECONDS = 20
"""How long a cluster without faults may take to serve."""


class Till:
    """Calls the members, and checks each answer against all earlier ones."""

    def __init__(self, cluster, counts):
        self.cluster = cluster
        self.counts = counts
        self.numbers = itertools.count()
        self.told = {}
        """The euros of each sale; None while it is only known as a hold."""
        self.refused = set()

    async def write(self, member, command="sell"):
        """Returns the euros of the sale, if the call has told them."""
        number = next(self.numbers)
        if node := self.cluster.nodes[member]:
            kind = type(node.machine)
            with suppress(*FAILED_CALL), trio.move_on_after(1):
                try:
                    euros = await node.propose(getattr(kind, command, kind.sell)(number))
                except (NotDeployed, NoLeader) as error:
                    self.refused.add(number)
                    self.counts[f"calls that raised {'NoLeader' if type(error) is NoLeader else 'NotDeployed'}"] += 1
                except MethodFailed as error:
                    raise AssertionError(f"a failed command: {error}") from error
                else:
                    self.note(number, euros, member)
                    self.counts["writes"] += 1
                    return euros
        return None

    async def read(self, member):
        """Returns the member's books, if it has answered."""
        if node := self.cluster.nodes[member]:
            with suppress(*FAILED_CALL), trio.move_on_after(1):
                known = {*self.told}
                books = await node.query(type(node.machine).books())
                self.check(books, known, member)
                return books
        return None

    def check(self, books, known, member):
        for number, euros, price in books.sales:
            assert price == euros * books.per_euro, (
                f"a wrong conversion: on {member}, sale {number} of {euros} euros has the price {price}, "
                f"at {books.per_euro} per euro"
            )
            self.note(number, euros, member)
        numbers = [number for number, *_ in books.sales] + books.holds
        assert len(numbers) == len({*numbers}), f"a wrong result: {member} has a sale twice: {numbers}"
        assert known <= {*numbers}, f"a wrong result: {member} lacks the sales {known - {*numbers}}"
        assert self.refused.isdisjoint(numbers), f"a wrong result: {member} has {self.refused & {*numbers}}, refused"

    def note(self, number, euros, member):
        told = self.told[number] = self.told.get(number) or euros
        assert euros in (told, None), f"a wrong result: sale {number} cost {told}, and costs {euros} on {member}"


class CarelessDatabaseRun(Operator):
    def __init__(self, seed):
        super().__init__(seed, "database")
        threshold = self.random.choice([15, 1000, 1000])
        snapshots = Snapshots(threshold_entries=threshold, trailing_entries=2, chunk_bytes=16384)
        size = self.random.choice([1, 1, *[3] * 9, 5])
        # The last step has a stricter check than the simulator's.
        self.settings = ClusterSettings(size=size, seed=seed, snapshots=snapshots, heals=False)
        self.commands = ["sell", "sell", "hold", "sell_more"]

    async def run(self):
        async with checked_cluster(lambda nursery: Cluster(nursery, First, self.settings)) as self.cluster:
            self.till = Till(self.cluster, self.counts)
            await self.begin(ConfigurationError, IncompatibleVersion)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.keep_calling, self.random.choice([0.3, 0.8]))
                await trio.sleep(0.5)
                for _ in range(self.random.randint(2, 5)):
                    await self.take_a_step()
                nursery.cancel_scope.cancel()
            await self.serve_any_release()
            await self.check_that_holds_expire()
        self.counts[f"runs that end in version {self.oldest_version}"] += 1
        return self.counts

    async def keep_calling(self, pace):
        """The calls overlap, so that some wait in each member while it has no leader."""
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(pace * self.random.random())
                member = self.random.choice(self.cluster.ids)
                if self.random.random() < 0.25:
                    nursery.start_soon(self.read, member)
                else:
                    nursery.start_soon(self.till.write, member, self.random.choice(self.commands))

    async def read(self, member):
        return await self.till.read(member)

    @property
    def oldest_version(self):
        """That of the last switch.  Migrations that only add leave it as it is, except in a pause."""
        return self.cluster.invariants.truth.committed[-1].version

    def not_locked_out(self, releases):
        return [each for each in releases if each.state_version >= self.oldest_version]

    async def take_a_step(self):  # noqa: C901  # One case for each step.
        cluster = self.cluster
        step = self.random.choice(STEPS)
        code = self.random.choice([*self.not_locked_out(PRICES), First])
        how = self.random.choice(WAYS_TO_STOP)
        member = self.random.choice(cluster.ids)
        cluster.trace.note("sim", f"step: {step}, with {code.__name__}, {how} and {member}")
        self.counts[f"steps: {step}"] += 1
        match step:
            case "restart one":
                await self.restart(member, code, how)
            case "roll":
                await self.roll(code, how)
            case "roll past one":
                await self.roll(code, how, self.others(member))
            case "restart all":
                await self.restart_all(code, how, together=self.random.random() < 0.5)
            case "leave one down":
                await self.restart_all(code, how, left_down=member)
                await trio.sleep(2)
            case "kill":
                await cluster.kill(member)
            case "empty":
                await self.empty(member, code)
            case "partition" if self.others(member):
                cluster.partition([member])
            case "heal":
                cluster.heal()
            case "promote":
                await self.call(member, "add_member", cluster.ids[-1], f"{cluster.ids[-1]}:1")
            case "transfer":
                await self.transfer_to(member)
            case "pause" | "resume":
                await self.call(member, f"{step}_writes")
            case "miss a member" if len(cluster.configuration.voters) > 2:
                await self.miss_a_member(member, how)
        await trio.sleep(self.random.choice([0, 0.3, 1.5]))

    async def transfer_to(self, member):
        if leader := self.cluster.leader():
            await self.call(leader.node_id, "transfer_leadership", member)

    async def miss_a_member(self, missed, how):
        """Deploy a release or roll one back on all other members.  Then the missed one gets its chance."""
        old = await self.serve_any_release()
        version = self.oldest_version
        alike = self.not_locked_out(IN_CENTS if old in IN_CENTS else IN_EUROS)
        new = self.random.choice([each for each in alike if PRICES[each] != PRICES[old]] or [old])
        chance = self.random.choice(["restart", "empty", "transfer"])
        self.cluster.trace.note("sim", f"{new.__name__} misses {missed}, which has {old.__name__}; then: {chance}")
        commands, clean_up_chance = self.commands, self.clean_up_chance
        # A release that removes a command waits for its callers, and a start without notes is no rollback.
        self.commands, self.clean_up_chance = ["sell", "hold"], 0
        await self.roll(new, how, self.others(missed))
        assert await self.comes_to_serve(new), f"a false refusal of {new.__name__}: {self.cluster.failures}"
        self.clean_up_chance = clean_up_chance
        if chance == "restart":
            await self.restart(missed, old, how)
        elif chance == "empty":
            await self.empty(missed, old)
        else:
            await self.transfer_to(missed)
        for member in self.cluster.ids * 2:
            await trio.sleep(0.3)
            euros = await self.till.write(member)
            assert euros in (PRICES[new], None), f"an undone deploy: {missed} has brought {old.__name__} back"
        assert await self.comes_to_serve(new), f"a dead end after a missed member: {self.cluster.failures}"
        assert self.oldest_version == version, f"a false lock-out: {new.__name__} has switched the version"
        self.commands = commands
        self.counts["missed members"] += 1

    async def serve_any_release(self):
        """End all faults, restart all members with one release, and return it once it serves."""
        self.cluster.heal()
        while True:
            code = self.random.choice(self.not_locked_out(PRICES))
            await self.restart_all(code, "close", together=True)
            if await self.comes_to_serve(code):
                return code
            # A switch may have been under way.
            assert not self.not_locked_out([code]), f"a dead end for {code.__name__}:\n{self.cluster.describe()}"

    async def comes_to_serve(self, code):
        """Resume the writes, and return whether each member soon sells at the price of ``code``."""
        cluster = self.cluster
        with trio.move_on_after(SETTLE_SECONDS):
            for member in cluster.ids:
                while not (await self.till.write(member) == PRICES[code] and await self.read(member)):
                    if cluster.failures:
                        return False
                    if cluster.nodes[member].writes_paused:
                        await self.call(member, "resume_writes")
                    await trio.sleep(0.5)
            return True
        return False

    async def check_that_holds_expire(self):
        await trio.sleep(HOLD_SECONDS)
        with trio.move_on_after(SETTLE_SECONDS):
            for member in self.cluster.ids:
                while not (books := await self.read(member)) or books.holds:  # noqa: ASYNC110
                    await trio.sleep(0.5)
            return
        raise AssertionError(f"a dead end: the holds do not expire:\n{self.cluster.describe()}")
