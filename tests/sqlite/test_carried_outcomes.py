"""The result of a command in a session is as durable as its rows, without a sync of its own."""

import pytest
import trio

import trio_raft
from trio_raft._server.machine.machine_notes import MachineNotes
from trio_raft.testing import SimulationFailed, run, running_cluster
from trio_raft.testing._faults.interception import intercepted


class Orders(trio_raft.ReplicatedSQLite):
    migrations = [
        "pragma foreign_keys = on;",
        "create table t (id integer primary key, up references t deferrable initially deferred)",
    ]

    @trio_raft.command
    def add(self, size: int) -> str:
        return "x" * size + str(self.db.execute("insert into t default values").lastrowid)


async def repeat_after_power_cut(size):
    """The files are those right after the command's commit, which its deferred key brings about in mid-batch."""
    async with running_cluster(Orders, size=1, seed=0) as cluster:
        node = await cluster.wait_leader()
        member = cluster.members["n1"]
        images = []

        def commit_and_copy(commit, index):
            commit(index)
            member.disk.finish_calls()  # A thread's syncs otherwise count only when its call ends.
            images.append((member.storage.directory.image(), member.disk.after_power_cut(lambda _: False)))

        async with node.session() as session:
            key = await session.new_key()
            with intercepted(node.machine._raft_database.writer, "_commit", commit_and_copy):
                first = await session.propose(Orders.add(size), key=key)
        await cluster.crash("n1")
        files, member.disk = images[0]
        member.storage.directory.go_back(files)
        await cluster.start("n1")
        async with (await cluster.wait_leader()).session() as session:
            with trio.fail_after(60):
                return first, await session.propose(Orders.add(size), key=key)


@pytest.mark.parametrize("size", [0, 5000])
def test_a_result_survives_a_power_cut_after_a_commit_in_mid_batch(size):
    assert run(repeat_after_power_cut, size, seed=0) == ("x" * size + "1",) * 2


def test_a_commit_that_carries_nothing_loses_the_result(monkeypatch):
    monkeypatch.setattr(MachineNotes, "before_commit", lambda _: b"")
    with pytest.raises((trio_raft.SessionExpired, ExceptionGroup, SimulationFailed)) as caught:
        run(repeat_after_power_cut, 0, seed=0)
    assert "the result is lost" in repr(caught.value)
