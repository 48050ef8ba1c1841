"""Only the leader runs a database's commands, and the log has their effects."""

import os
import threading
import traceback
import uuid
from collections import Counter
from contextlib import suppress
from functools import partial

import attrs
import pytest
import trio

import trio_raft
from tests.replicated import doubts
from tests.sqlite import ledger
from tests.sqlite.evaluation_mutants import EVALUATION_MUTANTS
from tests.support.catching import check_some_seed_fails
from tests.support.extent import seeds
from trio_raft import LeadershipLost, MethodFailed, Rejected, command, query
from trio_raft._runtime.environment import Worker
from trio_raft._server.evaluation import batch
from trio_raft._sqlite.evaluator import DatabaseEvaluator
from trio_raft.testing import ClusterSettings, SimulationFailed, run, running_cluster

SETTINGS = ClusterSettings(heals=False, limits=ledger.LIMITS, snapshots=trio_raft.Snapshots(chunk_bytes=4096))
SMALL_BATCHES = attrs.evolve(SETTINGS, limits=attrs.evolve(ledger.LIMITS, apply_batch_entries=3))

runs = Counter()
is_deadly = threading.Event()
expiry_errors = []


class Shop(trio_raft.ReplicatedSQLite):
    migrations = ["create table sales (name unique on conflict rollback, body); create table holds (ends)"]
    logs_arguments = True

    @command
    def sell(self, name: str, size: int = 0) -> str:
        runs[name] += 1
        [(before,)] = self.db.execute("select count(*) from sales")
        self.db.execute("insert into sales values (?, ?)", (name, os.urandom(size)))
        if name == "deadly" and is_deadly.is_set():
            raise SystemExit
        return f"{before} {uuid.uuid4()}"

    @command
    def hold(self, seconds: float) -> None:
        self.db.execute("insert into holds values (?)", (self.entry.time + seconds,))

    @command
    def hold_with_deferred_keys(self, seconds: float) -> None:
        self.db.execute("pragma defer_foreign_keys = on")
        self.hold(seconds)

    @command
    def token(self, size: int) -> tuple[int, int]:
        self.db.execute("insert into sales values (null, ?)", (bytes(size),))
        return self.entry.token

    @command
    def parse(self, text: str) -> int:
        try:
            return int(text)
        except ValueError as error:
            raise Rejected("no number") from error

    def next_expiry(self):
        return self.db.execute("select min(ends) from holds").fetchone()[0]

    def expire(self, time):
        for _ in self.db.execute("delete from holds where ends <= ? returning 1", (time,)).fetchall():
            self.db.execute("insert into sales values (null, ?)", (os.urandom(6000),))
        for kind in expiry_errors:
            raise kind

    @query
    def names(self) -> list[str]:
        return [name for (name,) in self.db.execute("select name from sales where name not null order by rowid")]

    @query
    def holds(self) -> int:
        return self.db.execute("select count(*) from holds").fetchone()[0]


@pytest.fixture(autouse=True)
def _no_runs():
    runs.clear()
    is_deadly.clear()
    expiry_errors.clear()


def simulated(story, *arguments, settings=SETTINGS):
    """Run ``story(cluster, leader, *arguments)`` on a cluster that has its tables."""

    async def main():
        async with running_cluster(Shop, settings) as cluster:
            leader = await cluster.wait_leader()
            await leader.propose(Shop.sell("first"))
            await trio.sleep(0.3)
            await story(cluster, leader, *arguments)

    run(main, seed=1)


def followers(cluster, leader):
    return [each for each in cluster.ids if each != leader.node_id]


async def names_everywhere(cluster):
    first, *others = [await cluster.nodes[each].query(Shop.names()) for each in cluster.configuration.members]
    assert others == [first] * len(others)
    return first


# ------------------------------------------------------------------------------------ once, on the right state


async def each_sees_the_one_before(cluster, leader):
    tickets = []
    for number in range(8):
        tickets.append(await leader.submit(Shop.sell(str(number))))
        await trio.sleep(0.0004)
    assert [(await each.wait()).split()[0] for each in tickets] == [str(number + 1) for number in range(8)]
    assert len(await names_everywhere(cluster)) == 9
    assert set(runs.values()) == {1}


def test_a_command_runs_once_on_the_state_before_its_entry():
    """(L1)"""
    simulated(each_sees_the_one_before)


async def cut_off_leader(cluster, leader):
    cluster.partition([leader.node_id])
    ticket = await leader.submit(Shop.sell("lost"))
    await cluster.until(lambda: runs["lost"], "the command runs")
    waiting = await leader.submit(Shop.sell("waiting"))
    assert await leader.query(Shop.names(), consistency="stale") == ["first"]
    for each in (ticket, waiting):
        with pytest.raises(LeadershipLost):
            await each.wait()
    await cluster.until(lambda: cluster.leader() not in (None, leader), "another member leads")
    await cluster.leader().propose(Shop.sell("next"))
    cluster.heal()
    assert await names_everywhere(cluster) == ["first", "next"]


def test_a_simulated_machine_shows_only_committed_rows():
    """(L2)"""

    async def story(cluster, leader):
        cluster.partition([leader.node_id])
        await leader.submit(Shop.sell("lost"))
        await cluster.until(lambda: runs["lost"], "the command runs")
        assert cluster.machines[leader.node_id].names() == ["first"]

    simulated(story)


def test_nobody_sees_the_run_of_a_deposed_leader_which_passes_no_own_command_on():
    """(L2, L6)"""
    simulated(cut_off_leader)


async def begin_job(cluster, leader):
    async with leader.leadership():
        pass


async def pause(cluster, leader):
    await leader.pause_writes()
    await leader.resume_writes()


async def add_member(cluster, leader):
    new = await cluster.start_new()
    await leader.add_member(new, f"{new}:1")


OTHER_ENTRIES = {
    "job": begin_job,
    "pause": pause,
    "new member": add_member,
    "verify": lambda cluster, leader: leader.verify(),
    "transfer": lambda cluster, leader: leader.transfer_leadership(),
    "step down": lambda cluster, leader: leader.step_down(),
}


async def beside_a_slow_command(cluster, leader, act):
    cluster.workers[leader.node_id].stall(3, Worker.MACHINE)
    ticket = await leader.submit(Shop.sell("slow"))
    await trio.sleep(0.1)
    await act(cluster, leader)
    await ticket.wait()
    assert runs["slow"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("name", OTHER_ENTRIES)
def test_another_entry_waits_for_a_running_command(name):
    """(L3)"""
    simulated(beside_a_slow_command, OTHER_ENTRIES[name])


def test_a_job_begins_after_the_commands_that_were_submitted_before():
    async def story(cluster, leader):
        await trio.sleep(2)  # Any earlier leader's lease has ended.
        names = [str(number) for number in range(20)]
        for name in names:
            leader.submit_nowait(Shop.sell(name))
        async with leader.leadership():
            assert await leader.query(Shop.names(), consistency="stale") == ["first", *names]

    simulated(story, settings=SMALL_BATCHES)


async def rollback_in_mid_batch(cluster, leader):
    before, failed, after = [leader.submit_nowait(Shop.sell(name)) for name in ("before", "first", "after")]
    with pytest.raises(MethodFailed, match="UNIQUE"):
        await failed.wait()
    assert [(await each.wait()).split()[0] for each in (before, after)] == ["1", "2"]
    assert await names_everywhere(cluster) == ["first", "before", "after"]
    assert runs == {"first": 2, "before": 1, "after": 1}


def test_a_lost_transaction_makes_no_command_run_again():
    """(L3)"""
    simulated(rollback_in_mid_batch)


async def repeat_a_key(cluster, leader):
    async with leader.session() as session, trio.open_nursery() as nursery:
        key = await session.new_key()
        results = []

        async def propose():
            results.append(await session.propose(Shop.sell("keyed"), key=key))

        nursery.start_soon(propose)
        await propose()
        await leader.transfer_leadership()
        await propose()
        with pytest.raises(trio_raft.SessionExpired, match="two different commands"):
            await session.propose(Shop.sell("other"), key=key)
    assert results == [results[0]] * 3
    assert runs == {"first": 1, "keyed": 1}


def test_a_copy_does_not_run_whether_in_the_same_batch_or_at_the_next_leader():
    """(L4)"""
    simulated(repeat_a_key)


def test_a_rejection_shows_its_line_and_its_cause_to_the_leaders_own_caller():
    async def story(cluster, leader):
        with pytest.raises(Rejected, match="no number") as own:
            await leader.propose(Shop.parse("x"))
        shown = "".join(traceback.format_exception(own.value))
        assert 'raise Rejected("no number") from error' in shown
        assert "ValueError: invalid literal" in shown
        with pytest.raises(Rejected, match="no number") as remote:
            await cluster.nodes[followers(cluster, leader)[0]].propose(Shop.parse("x"))
        assert remote.value.__cause__ is None

    simulated(story)


def test_a_ticket_shows_no_index_before_its_command_has_run():
    async def story(cluster, leader):
        ticket = await leader.submit(Shop.sell("next"))
        with pytest.raises(RuntimeError, match="no log index until it has run"):
            await leader.wait_applied(ticket.index)
        assert "unknown" in repr(ticket)
        await ticket.wait()
        assert ticket.index == leader.last_applied

    simulated(story)


# ------------------------------------------------------------------------------------ large and slow commands


async def large_command(cluster, leader):
    before = leader.last_applied
    await cluster.nodes[followers(cluster, leader)[0]].propose(Shop.sell("large", 100_000))
    assert leader.last_applied > before + 100_000 // ledger.LIMITS.max_frame_body
    await cluster.restart(*cluster.ids)
    await cluster.wait_leader()
    assert await names_everywhere(cluster) == ["first", "large"]
    assert runs["large"] == 1


@pytest.mark.slow
def test_effects_span_entries():
    """(L5)"""
    simulated(large_command)


def test_tokens_rise_although_a_command_with_parts_has_the_index_of_the_first():
    async def story(cluster, leader):
        tickets = [leader.submit_nowait(Shop.token(size)) for size in (0, 20_000, 20_000, 0, 0)]
        indexes = [(await each.wait())[1] for each in tickets]
        assert indexes[1] < tickets[1].index
        assert indexes[1:] == [each.index + 1 for each in tickets[:-1]]

    simulated(story)


@pytest.mark.slow
def test_the_parts_of_a_leader_that_dies_have_no_effect():
    """(L5)"""

    async def story(cluster, leader):
        before = leader.last_applied
        follower = next(each for each in cluster.servers() if each.node_id != leader.node_id)
        leader.submit_nowait(Shop.sell("large", 200_000))
        while follower.state.commit_index < before + 3:  # noqa: ASYNC110
            await trio.sleep(0.0002)
        await cluster.crash(leader.node_id)
        await (await cluster.wait_leader()).propose(Shop.sell("next", 20_000))
        await cluster.start(leader.node_id)
        assert await names_everywhere(cluster) == ["first", "next"]

    simulated(story)


def test_effects_beyond_the_limit_are_rejected_or_reported(monkeypatch):
    async def story(cluster, leader):
        tickets = [leader.submit_nowait(Shop.sell(*each)) for each in [("before", 0), ("huge", 9000), ("after", 0)]]
        with pytest.raises(Rejected):
            await tickets[1].wait()
        await leader.propose(Shop.hold(0))
        assert await names_everywhere(cluster) == ["first", "before", "after"]
        assert "expiry_failed" in [each.code for each in (await leader.status()).problems]

    monkeypatch.setattr(batch, "MAX_EFFECTS_BYTES", 5000)
    simulated(story)


async def stalled_batch(cluster, leader, stalled, is_in_method):
    """Returns whether the leader has stayed.  A simulated method takes no time, so the batch is told that one runs."""
    cluster.workers[leader.node_id].stall(25, *stalled)
    ticket = await leader.submit(Shop.sell("slow"))
    await trio.sleep(0.1)
    [server] = [each for each in cluster.servers() if each.node_id == leader.node_id]
    server.evaluates.__self__._stalls.batch.is_in_method = is_in_method
    with suppress(LeadershipLost):
        await ticket.wait()
    return leader.role == "leader"


@pytest.mark.slow
def test_the_remedy_for_an_endless_command_does_not_take_it_to_the_next_leader():
    async def story(cluster, leader):
        follower = cluster.nodes[followers(cluster, leader)[0]]
        cluster.workers[leader.node_id].stall(15, Worker.MACHINE)
        ticket = await follower.submit(Shop.sell("endless"))
        await trio.sleep(0.1)
        [server] = [each for each in cluster.servers() if each.node_id == leader.node_id]
        server.evaluates.__self__._stalls.batch.is_in_method = True
        await trio.sleep(13)
        [problem] = [each for each in (await follower.status()).problems if each.code == "machine_stalled"]
        assert "kill this member" in problem.remedy
        await cluster.kill(problem.member)
        with pytest.raises(trio_raft.OutcomeUnknown):
            await ticket.wait()
        await (await cluster.wait_leader()).propose(Shop.sell("next"))
        await cluster.start(problem.member)
        assert await names_everywhere(cluster) == ["first", "next"]

    simulated(story)


async def hung_disk(cluster, leader):
    assert not await stalled_batch(cluster, leader, [Worker.MACHINE, Worker.CERTIFICATES], is_in_method=True)


@pytest.mark.slow
def test_a_leader_hands_over_if_the_disk_of_its_database_hangs_in_a_method():
    """(E13)"""
    simulated(hung_disk)


@pytest.mark.slow
@pytest.mark.parametrize("is_in_method", [False, True])
def test_only_a_slow_method_keeps_its_leader(is_in_method):
    """(E13)"""

    async def story(cluster, leader):
        assert await stalled_batch(cluster, leader, [Worker.MACHINE], is_in_method) == is_in_method

    simulated(story)


# ------------------------------------------------------------------------------------ closes, pauses and transfers


async def close(cluster, leader):
    await cluster.deploy(Shop, leader.node_id, orderly=True)


async def only_pause(cluster, leader):
    await leader.pause_writes()


async def submit_before(cluster, leader, act):
    names = [str(number) for number in range(20)]
    for name in names:
        leader.submit_nowait(Shop.sell(name))
    await act(cluster, leader)
    assert await (await cluster.wait_leader()).query(Shop.names()) == ["first", *names]
    assert set(runs.values()) == {1}


@pytest.mark.slow
@pytest.mark.parametrize("act", [close, only_pause, OTHER_ENTRIES["transfer"]], ids=["close", "pause", "transfer"])
def test_what_was_submitted_is_logged_first(act):
    """(L6)"""
    simulated(submit_before, act, settings=SMALL_BATCHES)


@pytest.mark.slow
def test_a_new_leader_is_cancelled_while_it_holds_commands_that_were_returned_to_it():
    async def story(cluster, leader):
        name = followers(cluster, leader)[0]
        await leader.pause_writes()
        tickets = [await cluster.nodes[name].submit(Shop.sell(str(number))) for number in range(20)]
        await trio.sleep(0.1)
        await leader.transfer_leadership(name)
        await cluster.nodes[name].resume_writes()
        cluster.workers[name].stall(3, Worker.MACHINE)
        await trio.sleep(1)
        assert cluster.nodes[name].statistics().pending_proposals == len(tickets)
        with trio.move_on_after(0):
            await cluster.nodes[name].aclose()
        for ticket in tickets:
            with trio.fail_after(10), pytest.raises(trio_raft.OutcomeUnknown):
                await ticket.wait()
        await cluster.kill(name)

    simulated(story)


async def make_states_differ(cluster):
    """Give each member another state, so that the next comparison finds a tie.  Returns n1, which leads."""
    cluster.expect_divergence()
    await cluster.wait_leader()
    for fee, name in enumerate(["n2", "n3"], 1):
        await cluster.deploy(doubts.ledger(fee=fee), name, orderly=True)
    leader = await doubts.lead(cluster, "n1")
    await doubts.pay(leader, 10)
    return leader


@pytest.mark.slow
def test_a_leader_refuses_its_accepted_commands_in_a_tie():
    """It may not run them, and a tie lasts until the operator ends it."""

    async def main():
        settings = attrs.evolve(doubts.WITH_LOG, limits=trio_raft.Limits(apply_batch_entries=1))
        async with running_cluster(doubts.ledger(), doubts.left_in_doubt(settings)) as cluster:
            leader = await make_states_differ(cluster)
            *_, last = [leader.submit_nowait(type(leader.machine).pay(1)) for _ in range(1000)]
            await leader.verify()
            with trio.fail_after(10), pytest.raises(trio_raft.NoLeader, match="no majority"):
                await last.wait()

    run(main, seed=1)


@pytest.mark.slow
def test_a_follower_that_has_not_heard_of_a_tie_passes_on_the_leaders_refusal(monkeypatch):
    async def main():
        async with running_cluster(doubts.ledger(), doubts.left_in_doubt(doubts.WITH_LOG)) as cluster:
            leader = await make_states_differ(cluster)
            await leader.verify()
            monkeypatch.setattr(cluster.nodes["n2"]._server.trust, "require_answering", lambda: None)
            with trio.fail_after(10), pytest.raises(trio_raft.NoLeader, match="no majority"):
                await doubts.pay(cluster.nodes["n2"], 1)

    run(main, seed=1)


# ------------------------------------------------------------------------------------ deadly commands


async def die_and_repeat(one_node, path):
    is_deadly.set()
    with pytest.raises(SystemExit):
        async with one_node(Shop(path)) as node, node.session() as session:
            key = await session.new_key()
            with pytest.raises(MethodFailed, match="it has stopped n1, and had no effect"):
                await session.propose(Shop.sell("deadly"), key=key)
            await trio.sleep_forever()
    is_deadly.clear()
    async with one_node(Shop(path)) as node, node.session() as session:
        await session.propose(Shop.sell("other"))
        with suppress(MethodFailed):
            await session.propose(Shop.sell("deadly"), key=key)
        return await node.query(Shop.names())


@pytest.mark.real_clock
async def test_a_member_refuses_the_command_during_which_it_has_died_but_not_a_new_call(one_node, path):
    """(L7)"""
    assert await die_and_repeat(one_node, path) == ["other"]
    assert runs["deadly"] == 1
    async with one_node(Shop(path)) as node, node.session() as session:
        await session.propose(Shop.sell("deadly"))
        changes = aiter(node.changes(after=0))
        assert [(await anext(changes)).command for _ in range(2)] == [Shop.sell("other"), Shop.sell("deadly")]


def test_a_leader_leaves_a_suspect_to_another_member():
    """A kill may have ended the process during an innocent command (L7)."""

    async def story(cluster, leader):
        [server] = [each for each in cluster.servers() if each.node_id == leader.node_id]
        server.evaluates.__self__._suspects.has = lambda _command_id: True
        async with leader.session() as session:
            await session.propose(Shop.sell("innocent"))
        assert leader.role != "leader"
        assert runs["innocent"] == 1

    simulated(story)


@pytest.mark.real_clock
async def test_the_mutant_without_a_note_runs_a_deadly_command_again(one_node, path):
    with EVALUATION_MUTANTS["running-command-not-noted"].applied():
        assert await die_and_repeat(one_node, path) == ["other", "deadly"]


async def die_in_expiry(one_node, path, times):
    expiry_errors.append(SystemExit)
    for attempt in range(times):
        with pytest.raises(SystemExit):
            async with one_node(Shop(path)) as node:
                if not attempt:
                    await node.propose(Shop.hold(0.05))
                await trio.sleep_forever()


@pytest.mark.real_clock
async def test_a_member_that_has_died_twice_in_expire_serves_without_it_until_its_next_start(one_node, path):
    """(L7)"""
    await die_in_expiry(one_node, path, times=2)
    async with one_node(Shop(path)) as node:
        await node.propose(Shop.sell("next"))
        assert await node.query(Shop.holds()) == 1
        [problem] = [each for each in (await node.status()).problems if each.code == "expiry_failed"]
        assert "until its next start" in str(problem)
    expiry_errors.clear()
    async with one_node(Shop(path)) as node:
        assert await node.query(Shop.holds()) == 0


class CorrectedShop(Shop):
    def expire(self, time):
        self.db.execute("delete from holds")


@pytest.mark.real_clock
@pytest.mark.parametrize(("times", "machine"), [(1, Shop), (2, CorrectedShop)])
async def test_expire_runs_again_after_one_death_or_with_other_code(one_node, path, times, machine):
    """(L7)"""
    await die_in_expiry(one_node, path, times)
    expiry_errors.clear()
    async with one_node(machine(path)) as node:
        assert await node.query(machine.holds()) == 0


@pytest.mark.real_clock
async def test_a_traced_leader_notes_each_method_while_it_runs(one_node, path, tmp_path, monkeypatch):
    notes = []

    class Traced(Shop):
        @command
        def look(self) -> None:
            notes.extend(each.read_text() for each in tmp_path.rglob("trio-raft.stalled"))
            self.hold(0)

        def expire(self, time):
            notes.extend(each.read_text() for each in tmp_path.rglob("trio-raft.stalled"))
            super().expire(time)

    monkeypatch.setenv("TRIO_RAFT_TRACE_COMMANDS", "1")
    async with one_node(Traced(path)) as node:
        await node.propose(Traced.look())
        assert not list(tmp_path.rglob("trio-raft.stalled"))
    assert [each.partition("began to run ")[2].partition(",")[0] for each in notes] == ["look", "expire"]
    assert not any("trio-raft reject" in each for each in notes)


# ------------------------------------------------------------------------------------ expiry


async def read_after_outage(cluster, leader):
    await leader.propose(Shop.hold(5))
    await cluster.kill(*cluster.ids)
    await trio.sleep(10)
    await cluster.start()

    async def read(node):
        holds = None
        while holds is None:
            with suppress(trio_raft.NoLeader):
                holds = await node.query(Shop.holds())
        assert holds == 0

    async with trio.open_nursery() as nursery:
        for node in cluster.nodes.values():
            nursery.start_soon(read, node)


@pytest.mark.slow
def test_the_first_read_after_an_outage_sees_nothing_overdue():
    """(L8)"""
    simulated(read_after_outage)


async def read_after_overdue_hold(cluster, leader):
    follower = cluster.nodes[followers(cluster, leader)[0]]
    for node in (leader, follower):
        await node.propose(Shop.hold(-1))
        assert await node.query(Shop.holds(), consistency="stale") == 0


ONE_ENTRY_A_BATCH = attrs.evolve(SETTINGS, limits=attrs.evolve(ledger.LIMITS, apply_batch_entries=1))


def test_a_command_is_applied_together_with_the_expiry_that_it_has_made_due():
    """(L8)"""
    simulated(read_after_overdue_hold, settings=ONE_ENTRY_A_BATCH)


def test_what_the_last_command_of_a_batch_makes_due_expires_however_old_it_is():
    """(L8)"""

    async def story(cluster, leader):
        await leader.propose(Shop.hold(-1))
        await leader.propose(Shop.hold_with_deferred_keys(-60))
        assert await leader.query(Shop.holds()) == 0

    simulated(story)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [MemoryError, ImportError])
def test_an_expiry_that_lacks_memory_or_a_module_stops_no_leader(kind):
    async def story(cluster, leader):
        expiry_errors.append(kind)
        for ticket in [leader.submit_nowait(each) for each in (Shop.sell("before"), Shop.hold(0), Shop.sell("after"))]:
            await ticket.wait()
        assert await names_everywhere(cluster) == ["first", "before", "after"]
        assert await leader.query(Shop.holds()) == 1
        assert "expiry_failed" in [each.code for each in (await leader.status()).problems]
        expiry_errors.clear()
        await trio.sleep(3)
        assert await leader.query(Shop.holds()) == 0

    simulated(story)


@pytest.mark.slow
def test_an_idle_leader_runs_an_expiry_and_probes_no_disk(monkeypatch):
    async def story(cluster, leader):
        await leader.propose(Shop.hold(1))
        before = leader.last_applied
        await trio.sleep(0.9)
        assert (await leader.query(Shop.holds()), leader.last_applied) == (1, before)
        await trio.sleep(0.4)
        assert await leader.query(Shop.holds()) == 0
        before = leader.last_applied
        await trio.sleep(6)
        assert leader.last_applied == before

    monkeypatch.setattr(DatabaseEvaluator, "probe_disk", pytest.fail)
    simulated(story)


# ------------------------------------------------------------------------------------ faults and mutants


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*seeds(2, 20), 7001])
def test_a_ledger_loses_and_doubles_nothing(seed):
    """The last seed has snapshots before and after an expiry with the time of its predecessor.  (L1, L2, L4, L5)"""
    counts = ledger.run_seed(seed)
    assert counts["acknowledged"] > 0


CAUGHT_BY = {
    "batch-on-unapplied-log": partial(simulated, each_sees_the_one_before),
    "void-batch-adopted": partial(simulated, cut_off_leader),
    "entry-voids-batch": partial(simulated, beside_a_slow_command, begin_job),
    "lost-batch-not-mended": partial(simulated, rollback_in_mid_batch),
    "copy-runs-again": partial(simulated, repeat_a_key),
    "group-applied-in-pieces": partial(simulated, large_command),
    "accepted-commands-dropped": partial(simulated, submit_before, only_pause, settings=SMALL_BATCHES),
    "reads-before-expiry": partial(simulated, read_after_outage),
    "expiry-apart-from-command": partial(simulated, read_after_overdue_hold, settings=ONE_ENTRY_A_BATCH),
    "stalled-batch-excused": partial(simulated, hung_disk),
}
"""For each mutant, the story of a test above.  ``running-command-not-noted`` needs a real node."""


def test_each_mutant_has_a_test():
    assert {*CAUGHT_BY, "running-command-not-noted"} == EVALUATION_MUTANTS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("name", CAUGHT_BY)
def test_a_story_catches_a_mutant(name):
    with EVALUATION_MUTANTS[name].applied(), pytest.raises((AssertionError, SimulationFailed, ExceptionGroup)):
        CAUGHT_BY[name]()


@pytest.mark.soak
def test_the_ledger_catches_a_group_that_is_applied_in_pieces():
    with EVALUATION_MUTANTS["group-applied-in-pieces"].applied():
        check_some_seed_fails(ledger.run_seed, range(5), match=r"\(L5\)")
