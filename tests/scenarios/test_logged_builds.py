"""The log says which build has logged each call, so no lost file and no long history lets an edit replay one."""

from collections import namedtuple

import pytest
import trio

from tests.scenarios.test_edits import NEW, OLD, edit_of, open_shop, restart, sales, sell, sell_without_n3, start
from tests.simulation.careless_operator import delete_notes
from tests.simulation.careless_shops import Sales
from trio_raft._legacy.hash_generation_2 import fingerprint
from trio_raft._rules.log import Log
from trio_raft._server.deploys.advice import finish_deploy
from trio_raft._server.deploys.builds import Build, BuildRange, CodeHash, CodeHashes, conflicts_in
from trio_raft._server.deploys.last_start import LastStart
from trio_raft._server.deploys.logged_builds import LoggedBuilds

__all__ = ["open_shop"]

Report = namedtuple("Report", "state_version code_hashes_2 accepted_code build", defaults=[""])


class Branch(Sales):
    state_version = 2

    def price(self):
        return 1 if self.entry.version < 2 else 3


@pytest.fixture
def unnamed(monkeypatch):
    """No leader names its build, as before format 6, until the test calls the result."""
    own_name = LoggedBuilds.own_name
    monkeypatch.setattr(LoggedBuilds, "own_name", lambda _: b"")
    return lambda: monkeypatch.setattr(LoggedBuilds, "own_name", own_name)


async def clean_up(cluster, *members):
    """Kill these members, and delete their ``.notes`` files."""
    await cluster.kill(*members)
    for member in members:
        delete_notes(cluster, member)


@pytest.mark.parametrize("size", [1, 3])
async def test_deleted_files_let_no_edit_replay_a_call(open_shop, size):
    async with open_shop(size=size) as cluster:
        await clean_up(cluster, *cluster.ids)
        await start(cluster, NEW)
        await trio.sleep(3)
        if size == 1:
            assert "would run a call that the earlier code has logged" in str(cluster.failures["n1"])
        assert all(not node.machine.sales for node in cluster.nodes.values() if node)
        await clean_up(cluster, *cluster.ids)
        await start(cluster, OLD)
        assert await sales(cluster) == {0: 1}


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("program", ["class", "database"])
async def test_a_new_term_lifts_no_refusal_before_the_stored_snapshot_is_restored(open_shop, program):
    old, new = edit_of(program)
    async with open_shop(old) as cluster:
        await sell_without_n3(cluster, 1)
        await restart(cluster, new, "n2", "n1")
        leader = await cluster.wait_leader()
        await start(cluster, new, "n3")
        server = cluster.members["n3"].life.server
        snapshots = server.snapshots
        with trio.fail_after(10):
            while snapshots.newest is None or snapshots.newest.position.index <= server.state.last_applied:  # noqa: ASYNC110
                await trio.sleep(0.001)
        assert server.trust.has_refused
        await leader.transfer_leadership("n2" if leader.node_id == "n1" else "n1")
        await trio.sleep(5)
        assert await sales(cluster) == {0: 1, 1: 1}


@pytest.mark.soak
async def test_a_member_that_never_ran_the_replaced_build_knows_a_false_rollback(open_shop):
    """n3 holds the switch back.  n2 begins anew with a snapshot from after the last term of the replaced build."""
    async with open_shop() as cluster:
        await trio.sleep(0.1)
        await cluster.kill("n3")
        await start(cluster, Branch, "n1", "n2")
        await sell(cluster, 1)
        await start(cluster, OLD, "n3")
        if (leader := await cluster.wait_leader()).node_id != "n1":
            await leader.transfer_leadership("n1")
        await cluster.nodes["n1"].snapshot()
        await cluster.kill("n2")
        await cluster.deploy(NEW, "n2")
        cluster.partition(["n2"], ["n3"])
        await cluster.restart("n2", disk="wiped")
        await trio.sleep(5)
        assert await sell(cluster, 2) == 1
        await trio.sleep(3)
        assert 2 not in cluster.machines["n2"].sales.values()


@pytest.mark.soak
async def test_a_start_looks_at_each_term_only_a_few_times(open_shop, monkeypatch):
    terms = 40
    async with open_shop(size=1) as cluster:
        for _ in range(terms):
            await start(cluster, OLD)
            await cluster.wait_leader()
        looks = []
        end_of_term_at = Log.end_of_term_at
        monkeypatch.setattr(Log, "end_of_term_at", lambda log, index: looks.append(index) or end_of_term_at(log, index))
        await start(cluster, OLD)
        assert await sales(cluster) == {0: 1}
        assert len(set(looks)) > terms
        assert max(map(looks.count, looks)) < terms / 2


def build(code, version=1, branches=0, accepted=()):
    return Build(version, {"sell": CodeHash(code, branches)}, accepted)


Z, A, X = build(1), build(2), build(3)
B = build(4, version=2, branches=1)
C = build(5, version=3, branches=2)
REWORDED = build(6).accepting(build(6).conflict_with(A).token)
REWORDED_AGAIN = build(7).accepting(build(7).conflict_with(build(6)).token)


@pytest.mark.parametrize(
    ("log", "own", "conflicting"),
    [
        pytest.param([Z, A], B, [Z], id="a branch keeps only the last build"),
        pytest.param([A, B], C, [], id="two branches"),
        pytest.param([A, X, A], B, [X], id="a branch after a rollback"),
        pytest.param([A, B], A, [], id="a rollback"),
        pytest.param([A, B], X, [A, B], id="a false rollback"),
        pytest.param([Z, A, B], Z, [A, B], id="a rollback too far"),
        pytest.param([A, REWORDED], REWORDED_AGAIN, [], id="two accepted edits"),
        pytest.param([*map(build, range(100))], build(0), [*map(build, range(1, 100))], id="a long history"),
    ],
)
def test_a_build_may_run_the_calls_of_those_whose_behaviour_it_has(log, own, conflicting):
    conflicts = conflicts_in([BuildRange(index, each) for index, each in enumerate(log)], own)
    assert conflicting == [each for each, conflict in zip(log, conflicts, strict=True) if conflict]


def upgraded(old):
    """The build ``old`` of release 0.19.0 with other hashes in generation 3, and its ``CodeHashes``."""
    methods = {name: each._replace(code=each.code + 100) for name, each in old.methods.items()}
    return old._replace(methods=methods), CodeHashes(methods, of_generation_2=lambda: CodeHashes(old.methods))


def test_the_ranges_of_release_19_end_in_edits_and_may_have_only_a_fingerprint():
    z, x = fingerprint(*upgraded(Z)), fingerprint(*upgraded(X))
    last = LastStart.of([*A[:2], True, [], [[[z, 5], [x, 9]], {z: Z[:3]}], 0])
    assert LastStart.of(last.plain) == last
    for old, expected in (B, [True, True]), (Z, [False, True]), (X, [True, False]):
        own, hashes = upgraded(old)
        assert expected == [each is not None for each in conflicts_in(last.unnamed.ranges(own, hashes), own)]


@pytest.mark.parametrize(
    ("builds", "step"),
    [
        ([A, REWORDED, A], "restart n1 and n3, one at a time, with the code and any accept_code of n2"),
        ([B, B, A], "restart n3, one at a time, with the code and any accept_code of n1"),
        ([A, A, X], "restart each member that lacks the new code"),
    ],
)
def test_mixed_code_names_the_members_to_restart(builds, step):
    reports = {
        f"n{number}": Report(each.state_version, {"sell": each.methods["sell"].code}, each.accepted)
        for number, each in enumerate(builds, 1)
    }
    assert step in finish_deploy(reports)


# ------------------------------------------------------------------------------------ entries before format 6


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("program", ["class", "database"])
async def test_a_follower_gets_no_unnamed_call_of_an_earlier_build(unnamed, open_shop, program):
    """All members get a new release and an edit at once, and n3 has missed the last call."""
    old, new = edit_of(program)
    async with open_shop(old) as cluster:
        await sell_without_n3(cluster, 1)
        await restart(cluster, new, "n2", "n1")
        await cluster.wait_leader()
        await start(cluster, new, "n3")
        await trio.sleep(3)
        assert await sales(cluster) == {0: 1, 1: 1}


async def test_a_snapshot_covers_the_unnamed_calls_once_leaders_name_their_builds(unnamed, open_shop):
    async with open_shop(size=1) as cluster:
        unnamed()
        await start(cluster, OLD)
        await trio.sleep(3)
        await clean_up(cluster, "n1")
        await start(cluster, NEW)
        assert await sales(cluster) == {0: 1}


async def test_members_that_had_kept_no_hashes_go_back_after_a_refused_edit(unnamed, open_shop):
    """The checksums refuse the edit.  They lack the last call, which only the build that has logged it may run."""
    async with open_shop() as cluster:
        await trio.sleep(3)
        await sell(cluster, 1)
        await cluster.kill(*cluster.ids)
        for member in cluster.members.values():
            [file] = [path for path in member.disk.paths() if path.name == "code-hashes-2.notes"]
            member.disk.remove(file)
        unnamed()
        await start(cluster, NEW)
        await trio.sleep(5)
        assert "fenced" in [each.code for each in (await cluster.nodes["n1"].status()).problems]
        await start(cluster, OLD)
        await trio.sleep(5)
        assert await sales(cluster) == {0: 1, 1: 1}
