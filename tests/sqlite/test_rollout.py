"""A database is deployed by a rolling restart: the build in force leads, and so runs all commands."""

from contextlib import asynccontextmanager

import attrs
import msgpack
import pytest
import trio

import trio_raft
from tests.sqlite.rollout_mutants import ROLLOUT_MUTANTS
from trio_raft import ConfigurationError, NotDeployed, command, query
from trio_raft._cli.cluster.output import _build_lines
from trio_raft._runtime.environment import Worker
from trio_raft._server.deploys import logged_builds
from trio_raft._server.rollout import problems, rules
from trio_raft._server.rollout.rules import Rank
from trio_raft._types.agreement import Deploy
from trio_raft._types.messages import BuildOffer, ChangedStart
from trio_raft.testing import ClusterSettings, run, running_cluster

SETTINGS = ClusterSettings(
    compares_code=True, heals=False, max_clients=5, snapshots=trio_raft.Snapshots(chunk_bytes=4096)
)


class Ten(trio_raft.ReplicatedSQLite):
    migrations = ["create table sales (price)"]

    @command
    def sell(self) -> int:
        return self.db.execute("insert into sales (price) values (10) returning price").fetchone()[0]

    @command
    def count(self) -> int:
        return len(self.prices())

    @query
    def prices(self) -> list[int]:
        return [price for (price,) in self.db.execute("select price from sales order by rowid")]


class Twelve(Ten):
    @command
    def sell(self) -> int:
        return self.db.execute("insert into sales (price) values (12) returning price").fetchone()[0]


class Fifteen(Ten):
    @command
    def sell(self) -> int:
        return self.db.execute("insert into sales (price) values (15) returning price").fetchone()[0]


class Refunding(Twelve):
    @command
    def refund(self) -> None:
        self.db.execute("insert into sales (price) values (-12)")


class Taxed(Ten):
    migrations = [*Ten.migrations, "alter table sales add column tax"]

    @command
    def sell(self) -> int:
        return self.db.execute("insert into sales (price, tax) values (10, 1) returning price + tax").fetchone()[0]

    @query
    def taxes(self) -> list[int | None]:
        return [tax for (tax,) in self.db.execute("select tax from sales order by rowid")]


class BadlyTaxed(Taxed):
    migrations = [*Ten.migrations, "alter table sales add column tax default current_timestamp"]


class Cents(Ten):
    migrations = [*Ten.migrations, "update sales set price = price * 100"]

    @command
    def sell(self) -> int:
        return self.db.execute("insert into sales (price) values (1000) returning price").fetchone()[0]


class Receipts(Cents):
    migrations = [*Cents.migrations, "create table receipts (number)"]


class TidiedCents(Cents):
    migrations = [*Cents.migrations, "delete from sales where price = 0"]


class EurosAgain(Ten):
    migrations = [*Cents.migrations, "update sales set price = price / 100"]


class WithColumn(Ten):
    migrations = Taxed.migrations


class PostponedCents(Cents):
    migrations = [*WithColumn.migrations, Cents.migrations[-1]]


class Tidied(Twelve):
    migrations = [*Ten.migrations, "delete from sales where price = 10"]


class Collated(Ten):
    def connection_opened(self, db):
        db.create_collation("any", lambda _one, _other: 0)


class Expiring(Ten):
    def next_expiry(self):
        return None

    def expire(self, time):
        self.db.execute("delete from sales where price = 0")


class ExpiringMore(Expiring):
    def expire(self, time):
        self.db.execute("delete from sales where price <= 0")


def simulated(test):
    def simulate():
        run(test, seed=1)

    simulate.__doc__ = test.__doc__
    return pytest.mark.slow(simulate)


@asynccontextmanager
async def shop(kind=Ten, settings=SETTINGS):
    """A cluster that has sold once, with the ids of its leader and its two followers."""
    async with running_cluster(kind, settings) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(kind.sell())
        await trio.sleep(0.5)
        yield cluster, leader.node_id, *(each for each in cluster.ids if each != leader.node_id)


async def sell(cluster, member):
    return await cluster.nodes[member].propose(Ten.sell())


async def problems_of(cluster, member):
    return {(each.code, each.member): each for each in (await cluster.nodes[member].status()).problems}


def term_of(cluster):
    return cluster.leader().statistics().term


# ------------------------------------------------------------------------------------ which build leads


@simulated
async def test_a_canary_runs_all_commands_and_a_rollback_is_a_deploy():
    """Both work while a member is down, and the first call on the restarted member already has its code.  (D1, D2)"""
    async with shop() as (cluster, old, canary, down):
        await cluster.kill(down)
        await cluster.deploy(Twelve, canary)
        assert [await sell(cluster, canary), await sell(cluster, old)] == [12, 12]
        await cluster.start(down)
        await cluster.deploy(Twelve, old, orderly=True)
        await cluster.deploy(Ten, old, orderly=True)
        assert [await sell(cluster, old), await sell(cluster, canary)] == [10, 10]
        term = term_of(cluster)
        await trio.sleep(3)
        assert term_of(cluster) == term


@simulated
async def test_a_missed_member_undoes_no_deploy():
    """Not by a restart, a transfer, or the loss of its disk, even once only a snapshot names the deploy.  (D1, D2)"""
    async with shop() as (cluster, missed, *others):
        await cluster.deploy(Twelve, *others, orderly=True)
        await sell(cluster, others[0])
        for node in cluster.nodes.values():
            await node.snapshot()
        await cluster.restart(*cluster.ids)
        await cluster.wait_leader()
        assert await sell(cluster, missed) == 12
        await cluster.leader().transfer_leadership(missed)
        assert await sell(cluster, missed) == 12
        await cluster.restart(missed, disk="wiped")
        await trio.sleep(5)
        assert await sell(cluster, missed) == 12

        status = await cluster.nodes[missed].status()
        builds = {each.id: each.build for each in status.members}
        assert builds[others[0]] == builds[others[1]] == status.build != builds[missed]
        assert [(each.code, each.member, each.degrades) for each in status.problems] == [
            ("build_differs", missed, False)
        ]
        first, second = _build_lines(attrs.asdict(status))
        assert first.startswith(f"Build {status.build}, in force: ")
        assert f"{status.leader} (leads)" in first
        assert second == f"Build {builds[missed]}: {missed}"


@simulated
async def test_other_code_leads_only_while_the_canary_is_down():
    """(D2)"""
    async with shop() as (cluster, old, canary, _):
        await cluster.deploy(Twelve, canary)
        assert await sell(cluster, canary) == 12
        await cluster.kill(canary)
        await trio.sleep(3)
        assert await sell(cluster, old) == 10
        problem = (await problems_of(cluster, old))["build_differs", cluster.leader().node_id]
        assert "no member with that build can" in problem.text
        await cluster.start(canary)
        assert await sell(cluster, canary) == 12


@simulated
async def test_an_edited_expire_passes_an_unapplied_no_op_although_no_snapshot_tells_the_format():
    settings = attrs.evolve(SETTINGS, snapshots=trio_raft.Snapshots())
    async with shop(Expiring, settings) as (cluster, leader, *others):
        await cluster.nodes[leader].propose(Expiring.sell())
        cluster.partition([leader], others)
        await trio.sleep(0.1)
        server = cluster.nodes[leader]._server
        server.append_no_op(server.leadership)
        await trio.sleep(0.1)
        assert (server.snapshots.newest, server.state.last_applied) == (None, server.state.log.last_index - 1)
        await cluster.kill(leader)
        await cluster.deploy(ExpiringMore, leader)
        await cluster.start(leader)
        cluster.heal()
        await cluster.wait_leader()
        assert await cluster.nodes[leader].query(Expiring.prices()) == [10, 10]


@simulated
async def test_a_deploy_outlasts_a_kill_before_a_leader_has_heard_of_it():
    """But not if a later deploy has come meanwhile.  (D1)"""
    async with shop() as (cluster, leader, early, late):

        async def start_unheard(kind):
            await cluster.kill(early)
            await cluster.deploy(kind, early)
            cluster.partition([early], [leader, late])
            await cluster.start(early)
            await cluster.kill(early)
            cluster.heal()

        await start_unheard(Twelve)
        await cluster.start(early)
        assert await sell(cluster, early) == 12
        await cluster.deploy(Twelve, leader, late, orderly=True)
        await start_unheard(Ten)
        await trio.sleep(3)
        await cluster.deploy(Fifteen, late, orderly=True)
        assert await sell(cluster, late) == 15
        await cluster.start(early)
        await trio.sleep(2)
        assert await sell(cluster, early) == 15


@simulated
async def test_of_two_new_builds_the_later_one_stays():
    """(D1)"""
    async with shop() as (cluster, old, first, second):
        await cluster.kill(first, second)
        await cluster.deploy(Twelve, first)
        await cluster.deploy(Fifteen, second)
        cluster.partition([old], [first], [second])
        await cluster.start(first)
        await trio.sleep(0.2)
        await cluster.start(second)
        cluster.heal()
        await trio.sleep(5)
        term = term_of(cluster)
        await trio.sleep(3)
        assert (await sell(cluster, old), term_of(cluster)) == (15, term)


@simulated
async def test_a_rollback_fails_no_call_of_the_command_that_it_removes():
    """It comes into force once that command is no longer called."""
    async with shop(Refunding) as (cluster, leader, first, _):
        await cluster.nodes[leader].propose(Refunding.refund())
        await cluster.deploy(Ten, first, orderly=True)
        with trio.fail_after(1):
            assert await sell(cluster, first) == 12
        await cluster.nodes[leader].propose(Refunding.refund())
        await trio.sleep(rules.IN_USE_SECONDS + 1)
        assert await sell(cluster, leader) == 10
        with pytest.raises(NotDeployed, match=f"{first} cannot decode"):
            await cluster.nodes[leader].propose(Refunding.refund())


@simulated
async def test_a_simulation_may_end_while_a_rollback_waits():
    """The handover that follows is no election of a cluster that does not come to rest."""
    async with running_cluster(Refunding) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Refunding.refund())
        await cluster.deploy(Ten, first := min(set(cluster.ids) - {leader.node_id}), orderly=True)
        await leader.propose(Refunding.refund())
        await trio.sleep(2)
        assert leader.leader != first
    assert cluster.invariants.truth.committed[-1].term == 2


@simulated
async def test_what_all_members_run_is_still_compared():
    async with shop() as (cluster, _, canary, _):
        cluster.expect_failure(canary, ConfigurationError)
        await cluster.deploy(Collated, canary)
        assert "the code of connection_opened differs" in str(cluster.failures[canary])
        assert "docs/deploying-a-database.md" in str(cluster.failures[canary])
        await cluster.deploy(Ten, canary)
        await cluster.start(canary)


@simulated
async def test_no_member_is_said_to_differ_once_all_have_an_edit_in_a_pause():
    async with shop() as (cluster, leader, *_):
        await cluster.nodes[leader].pause_writes()
        await cluster.deploy(Twelve, orderly=True)
        await trio.sleep(1)
        assert {code for code, _ in await problems_of(cluster, leader)} == {"paused"}
        await cluster.nodes[leader].resume_writes()
        assert await sell(cluster, leader) == 12


# ------------------------------------------------------------------------------------ migrations


@simulated
async def test_an_added_column_is_used_at_once_and_the_earlier_release_goes_on():
    """That release also joins from a snapshot that has the column.  (D4)"""
    async with shop() as (cluster, old, canary, down):
        await cluster.kill(down)
        await cluster.deploy(Taxed, canary)
        assert await cluster.nodes[canary].query(Taxed.taxes(), consistency="stale") == [None]
        assert await sell(cluster, old) == 11
        await cluster.nodes[canary].snapshot()
        await cluster.restart(down, disk="wiped")
        await trio.sleep(5)
        assert await cluster.nodes[down].query(Ten.prices()) == [10, 10]
        assert ("version_held_back", old) not in await problems_of(cluster, old)
        await cluster.deploy(Ten, canary)
        assert await sell(cluster, canary) == 10
        await cluster.deploy(Taxed, old)
        assert await cluster.nodes[old].query(Taxed.taxes()) == [None, 1, None]


@simulated
async def test_an_addition_that_fails_leaves_the_earlier_build_in_force():
    """It degrades the cluster, so that the rolling restart stops.  (D4)"""
    async with shop() as (cluster, old, canary, _):
        await cluster.deploy(BadlyTaxed, canary)
        assert [await sell(cluster, canary), await sell(cluster, old)] == [10, 10]
        assert (await problems_of(cluster, old))["migration_failed", ""].degrades
        async with cluster.open_client(members=[canary]) as client:
            for caller in cluster.nodes[canary], client:
                with pytest.raises(NotDeployed, match="no such column: tax"):
                    await caller.query(Taxed.taxes())
        with pytest.raises(ValueError, match="migration 2 failed"):
            await cluster.nodes[canary].migrate()
        await cluster.deploy(BadlyTaxed)
        with pytest.raises(NotDeployed, match="no column named tax"):
            await sell(cluster, canary)
        await cluster.deploy(Taxed, canary)  # Its script would stop the two others.
        assert "migrations of the members differ" in (await problems_of(cluster, old))["version_held_back", old].text
        await cluster.deploy(Taxed, *(each for each in cluster.ids if each != canary))
        assert await sell(cluster, canary) == 11


@pytest.mark.slow
def test_only_a_bug_is_logged_and_counted_and_not_the_lack_of_a_migration(caplog):
    class Fresh(Taxed):  # A class logs each failure only once.
        @query
        def misspelt(self) -> None:
            self.db.execute("select taks from sales")

    class Stuck(Fresh):
        migrations = BadlyTaxed.migrations

    async def deploy():
        async with shop() as (cluster, _, canary, _):
            await cluster.deploy(Fresh, canary)
            assert await cluster.nodes[canary].query(Fresh.taxes(), consistency="stale") == [None]
            with pytest.raises(trio_raft.MethodFailed, match="no such column: taks"):
                await cluster.nodes[canary].query(Fresh.misspelt())
        async with shop() as (cluster, _, canary, _):
            await cluster.deploy(Stuck)
            with pytest.raises(NotDeployed, match="no such column: tax"):
                await cluster.nodes[canary].query(Stuck.taxes())
            with pytest.raises(NotDeployed, match="no column named tax"):
                await sell(cluster, canary)
            assert [each.statistics().method_failures for each in cluster.nodes.values()] == [0, 0, 0]

    run(deploy, seed=1)
    [warning] = [each for each in caplog.messages if "gets MethodFailed" in each]
    assert "misspelt" in warning


@simulated
async def test_an_edit_beside_a_conversion_is_refused_and_never_runs_before_it():
    """A start cannot see the members that are down, so the leader withholds the edited command.  (D3)"""
    async with shop() as (cluster, old, first, second):
        cluster.expect_failure(first, ConfigurationError)
        await cluster.deploy(Cents, first)
        assert "and migration 2 writes to sales" in str(cluster.failures[first])
        await cluster.kill(old, second)
        await cluster.deploy(Cents)
        await cluster.start(first, second)
        leader = await cluster.wait_leader()
        with pytest.raises(NotDeployed, match="the new code of sell cannot run"):
            await leader.propose(Cents.sell())
        assert await leader.propose(Cents.count()) == 1
        assert (
            "because migration 2 writes to sales" in (await problems_of(cluster, first))["version_held_back", old].text
        )
        await cluster.start(old)
        await trio.sleep(2)
        await sell(cluster, old)
        assert await cluster.nodes[old].query(Cents.prices()) == [1000, 1000]


async def lead_with(cluster, release, members):
    """Restart these members together, and return their leader."""
    await cluster.kill(*members)
    await cluster.deploy(release, *members)
    await cluster.start(*members)
    leader = await cluster.wait_leader()
    await leader.propose(release.count())
    return leader


@pytest.mark.slow
@pytest.mark.parametrize("is_compacted", [False, True])
def test_an_edit_waits_for_its_conversion_also_in_a_further_release(is_compacted):
    """The release before has the same commands, and has led without its tables.  (D3)"""

    async def test():
        async with shop() as (cluster, last, *others):
            await cluster.kill(last)
            for release in Cents, Receipts, Receipts:
                leader = await lead_with(cluster, release, others)
                with pytest.raises(NotDeployed, match="the new code of sell cannot run"):
                    await leader.propose(release.sell())
                await trio.sleep(0.5)
                for member in others if is_compacted else ():
                    await cluster.nodes[member].snapshot()
            await cluster.deploy(Receipts, last)
            await cluster.start(last)
            await trio.sleep(2)
            await sell(cluster, last)
            assert await cluster.nodes[last].query(Receipts.prices()) == [1000, 1000]

    run(test, seed=1)


@simulated
async def test_an_edit_waits_for_a_conversion_that_an_addition_has_overtaken():
    """``Cents`` has led with the same version as the present tables, but never on them.  (D3)"""
    async with shop() as (cluster, last, *others):
        await cluster.kill(last)
        for release in Cents, Ten, WithColumn, PostponedCents:
            leader = await lead_with(cluster, release, others)
        with pytest.raises(NotDeployed, match="the new code of sell cannot run"):
            await leader.propose(PostponedCents.sell())


async def sell_after_snapshots(cluster, members):
    """Sell on these members, once only a snapshot tells them of the earlier builds."""
    await trio.sleep(0.5)
    for member in members:
        await cluster.nodes[member].snapshot()
    leader = await lead_with(cluster, Receipts, members)
    await leader.propose(Receipts.sell())


@simulated
async def test_a_new_member_that_is_elected_while_it_restores_passes_on_the_earlier_builds():
    """(D3)"""
    async with shop() as (cluster, last, *others):
        await cluster.kill(last)
        for release in Cents, Receipts:
            leader = await lead_with(cluster, release, others)
        await leader.snapshot()
        new = await cluster.start_new()
        cluster.workers[new].stall(8, Worker.MACHINE)
        await leader.add_member(new, f"{new}:1", voter=True)
        await cluster.kill(*others)
        await trio.sleep(2)
        await cluster.start(*others)
        assert (await cluster.wait_leader()).node_id == new
        assert cluster.nodes[new].statistics().snapshots.restoring
        await trio.sleep(8)
        with pytest.raises(NotDeployed, match="the new code of sell cannot run"):
            await sell_after_snapshots(cluster, [*others, new])


@pytest.mark.slow
def test_a_name_with_too_many_builds_keeps_the_one_with_the_present_tables(monkeypatch):
    """A snapshot's header has no room for more.  (D3)"""
    monkeypatch.setattr(logged_builds, "MAX_NAME_BYTES", 0)

    async def test():
        async with shop() as (cluster, last, *others):
            await cluster.kill(last)
            for release in Cents, Receipts:
                leader = await lead_with(cluster, release, others)
            name = msgpack.unpackb(leader._server.deploys.logged.own_name())
            assert [version for version, *_ in name] == [Receipts.state_version, Ten.state_version]
            with pytest.raises(NotDeployed, match="the new code of sell cannot run"):
                await sell_after_snapshots(cluster, others)

    run(test, seed=1)


@asynccontextmanager
async def between_two_conversions(further):
    """A leader with ``further``, and the tables of ``Cents``.  Only a learner has that release, and so cannot lead."""
    async with shop() as (cluster, last, *others):
        await cluster.nodes[last].transfer_leadership(others[0])
        await cluster.nodes[others[0]].add_member(last, f"{last}:1", voter=False)
        await trio.sleep(1)
        await cluster.kill(last)
        await lead_with(cluster, Cents, others)
        leader = await lead_with(cluster, further, others)
        await cluster.deploy(Cents, last)
        await cluster.start(last)
        yield cluster, leader, last


@simulated
async def test_an_edit_runs_once_its_own_conversion_has():
    """(D3)"""
    async with between_two_conversions(TidiedCents) as (cluster, leader, last):
        await trio.sleep(2)
        await leader.propose(TidiedCents.sell())
        assert await cluster.nodes[last].query(Cents.prices()) == [1000, 1000]


@simulated
async def test_earlier_code_that_comes_back_waits_for_the_conversion_back():
    """(D3)"""
    async with between_two_conversions(EurosAgain) as (cluster, leader, last):
        cluster.expect_failure(last, ConfigurationError)
        await trio.sleep(2)
        assert cluster.invariants.truth.committed[-1].version == Cents.state_version
        with pytest.raises(NotDeployed, match="the new code of sell cannot run"):
            await leader.propose(EurosAgain.sell())


@simulated
async def test_a_conversion_without_an_edit_stops_no_member_that_an_earlier_deploy_has_missed():
    """The cluster needs that member for its quorum, which still does not undo that deploy.  (D2, D3)"""
    async with shop() as (cluster, missed, first, second):
        await cluster.deploy(Twelve, first, second, orderly=True)
        await cluster.deploy(Tidied, first, orderly=True)
        await cluster.kill(second)
        await trio.sleep(3)
        assert await sell(cluster, missed) == 12
        await cluster.deploy(Tidied, second)
        await cluster.start(second)
        await cluster.leader().transfer_leadership(missed)
        assert await sell(cluster, missed) == 12
        for node in cluster.nodes.values():
            await node.snapshot()
        await cluster.restart(first)
        await trio.sleep(3)
        assert await sell(cluster, missed) == 12
        assert f"the code of {first}" in (await problems_of(cluster, first))["build_differs", missed].remedy
        await cluster.kill(missed)
        await trio.sleep(3)
        assert await sell(cluster, first) == 12
        await cluster.deploy(Tidied, missed)
        await cluster.start(missed)
        await trio.sleep(3)
        assert await cluster.nodes[missed].query(Tidied.prices()) == [12] * 4


@simulated
async def test_a_member_that_lacks_a_conversion_is_told_to_take_it_and_not_to_pause():
    async with shop() as (cluster, old, *others):
        await cluster.kill(*cluster.ids)
        await cluster.deploy(Cents, *others)
        await cluster.start(*others)
        await cluster.wait_leader()
        cluster.expect_failure(old, ConfigurationError)
        await cluster.start(old)
        await trio.sleep(3)
        assert "whose migration waits for this member" in str(cluster.failures[old])
        assert "pause" not in str(cluster.failures[old])
        await cluster.deploy(Cents, old)
        await cluster.start(old)
        await trio.sleep(3)
        assert await cluster.nodes[old].query(Cents.prices()) == [1000]


@simulated
async def test_a_learner_deploys_once_it_is_a_voter():
    """(D1)"""
    async with shop() as (cluster, _, old, _):
        await cluster.kill(old)
        await cluster.deploy(Taxed, old)  # Only so that the new member gets this class.
        learner = await cluster.start_new()
        leader = await cluster.wait_leader()
        address = f"{learner}:1"
        await leader.add_member(learner, address, voter=False)
        await trio.sleep(1)
        assert await sell(cluster, learner) == 10
        assert "is a learner" in (await problems_of(cluster, learner))["version_held_back", learner].text
        await leader.add_member(learner, address, voter=True)
        await trio.sleep(1)
        assert await sell(cluster, learner) == 11


CAUGHT_BY = {
    "stand-in-keeps-lead": test_other_code_leads_only_while_the_canary_is_down,
    "conversion-taken-for-addition": test_an_edit_beside_a_conversion_is_refused_and_never_runs_before_it,
}
"""The careless deploys catch the other mutants."""


@pytest.mark.slow
@pytest.mark.parametrize("name", CAUGHT_BY)
def test_a_story_catches_a_mutant(name):
    with ROLLOUT_MUTANTS[name].applied(), pytest.raises((AssertionError, KeyError)):
        CAUGHT_BY[name]()


# ------------------------------------------------------------------------------------ the tables

IN_FORCE = Deploy("b", index=50, date=1000.0, earlier=("a",))


def offer(build, *start, version=2, may_add=False):
    return BuildOffer(build, version, applied=0, may_add=may_add, start=ChangedStart(*start) if start else None)


@pytest.mark.parametrize(
    ("member", "expected"),
    [
        (offer("a"), False),
        (offer("b", "a", 60, 2000.0), False),
        (offer("a", "b", 50, 0.0), True),  # A clock that is far behind does not matter.
        (offer("c", "a", 40, 1001.0), True),
        (offer("c", "a", 40, 999.0), False),
        (offer("a", "", 0, 2000.0), False),
        (offer("c", "", 0, 2000.0), True),
    ],
)
def test_which_start_is_a_deploy(member, expected):
    """(D1)"""
    assert rules.is_deploy(member, IN_FORCE) is expected


def test_a_logged_deploy_is_used_up():
    """(D1)"""
    member = offer("c", "b", 60, 2000.0)
    logged = rules.deploy_of(member, IN_FORCE, 70)
    later = rules.deploy_of(offer("a", "c", 70, 2001.0), logged, 80)
    assert later == Deploy("a", 80, 2001.0, ("c", "b"))
    assert not rules.is_deploy(member, later)


def test_ranks():
    """(D2)"""
    voters = {
        "missed": offer("a"),
        "in force": offer("b"),
        "adds": offer("c", "b", 60, 2000.0, version=3, may_add=True),
        "converts": offer("d", "b", 60, 2000.0, version=3),
        "down": None,
    }
    expected = {"missed": Rank.STAND_IN, "in force": Rank.IN_FORCE, "adds": Rank.DEPLOYED, "converts": Rank.UNFIT}
    assert rules.ranks(voters, IN_FORCE, 2) == expected
    assert rules.ranks({"n1": offer("a"), "n2": None}, IN_FORCE, 2) == {"n1": Rank.STAND_IN}
    unedited = attrs.evolve(voters["converts"], is_unedited=True)
    assert rules.ranks({"n1": offer("a"), "n2": unedited}, IN_FORCE, 2) == {"n1": Rank.STAND_IN, "n2": Rank.UNEDITED}
    assert rules.ranks({"n1": offer("a")}, IN_FORCE, 2) == {"n1": Rank.IN_FORCE}


def test_a_member_in_a_crash_loop_gets_the_leadership_ever_more_seldom():
    """(D2)"""
    handovers, times = rules.Handovers(election_timeout=1.0), []
    for now in range(200):
        if handovers.is_allowed("n1", "b", now):
            handovers.note_begun("n1", "b", now)
            times.append(now)
    assert times == [0, 1, 2, 4, 8, 16, 32, 64, 128, 192]
    assert handovers.is_allowed("n1", "c", 200)


def test_a_difference_degrades_only_while_no_deploy_goes_on():
    class Clock:
        time = 0.0

        def now(self):
            return self.time

    def look(seconds, **builds):
        clock.time += seconds
        differences.note({member: offer(build) for member, build in builds.items()}, IN_FORCE, 2)
        return {each.member: each.degrades for each in differences.problems("n1")}

    clock = Clock()
    differences = problems.Differences(clock)
    assert look(0, n1="b", n2="a", n3="a") == {"n2": False, "n3": False}
    assert look(problems.LONG_SECONDS, n1="b", n2="a", n3="a") == {"n2": True, "n3": True}
    assert look(1, n1="b", n2="b", n3="a") == {"n3": False}
