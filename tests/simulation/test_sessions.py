"""Log time and sessions in the simulation: state that expires, wrong dates, and clients that repeat commands."""

import math

import msgpack
import pytest
import trio

from trio_raft import Committed, Node, SavedState, StateMachine
from trio_raft.testing import ClusterSettings, MachineCheckFailed, StartCluster, check_machine


class Leases(StateMachine[tuple[str, float], float]):
    """Each command is the name of a lease and its length in seconds.  Returns when it ends."""

    def __init__(self) -> None:
        self.ends: dict[str, float] = {}

    def apply(self, entry: Committed[tuple[str, float]]) -> float:
        name, seconds = entry.command
        self.ends[name] = entry.time + seconds
        return self.ends[name]

    def next_expiry(self) -> float:
        return min(self.ends.values(), default=math.inf)

    def expire(self, time: float) -> None:
        self.ends = {name: end for name, end in self.ends.items() if end > time}

    def snapshot(self) -> list[bytes]:
        return [msgpack.packb(self.ends)]

    def restore(self, state: SavedState) -> None:
        self.ends = msgpack.unpackb(b"".join(state))  # type: ignore[assignment]


class Forgetful(Leases):
    """Its snapshot leaves out when the leases end."""

    def snapshot(self) -> list[bytes]:
        return [msgpack.packb(dict.fromkeys(self.ends, 0.0))]


@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
def test_check_machine_lets_leases_end() -> None:
    """``check_machine`` gives each command a later time, and tests ``expire``, too (C2)."""
    commands = [("a", 2.0), ("b", 1.0), ("a", 0.5), ("c", 60.0)]
    check_machine(Leases, commands)
    with pytest.raises(MachineCheckFailed):
        check_machine(Forgetful, commands)


@pytest.mark.soak
async def test_leases_with_wrong_dates(raft_cluster: StartCluster) -> None:
    """Leases end in time and alike on all members, while the date of one jumps and leaders change (C2)."""
    async with raft_cluster(Leases) as cluster:
        client = cluster.client()
        for number, ahead in enumerate((0.0, 1e6, -1e6, 3600.0, -5.0, 0.0)):
            leader = await cluster.wait_leader()
            cluster.set_date("n1", ahead)
            await client.propose((f"short {number}", 1.0))
            await client.propose((f"long {number}", 100.0))
            if number % 2:
                await cluster.crash(leader.node_id)
                await cluster.wait_leader()
                await cluster.start(leader.node_id)
            await trio.sleep(3)
            names = await client.read(lambda machine: list(machine.ends))
            assert names == [f"long {each}" for each in range(number + 1)]


async def test_client_in_a_session(raft_cluster: StartCluster) -> None:
    """A client with a session gets the result of its command although the leader was cut off meanwhile (C1)."""

    class Log(StateMachine[str, int]):
        def __init__(self) -> None:
            self.commands: list[str] = []

        def apply(self, entry: Committed[str]) -> int:
            self.commands.append(entry.command)
            return len(self.commands)

    async with raft_cluster(Log, ClusterSettings()) as cluster:
        client, leader = cluster.client(session_lifetime=60), await cluster.wait_leader()
        assert await client.propose("a") == 1

        async def cut_off(leader: Node[Log]) -> None:
            await leader.wait_for(lambda node: node.commit_index > 3)
            cluster.partition([leader.node_id])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cut_off, leader)
            for number in range(2, 10):
                assert await client.propose(f"{number}") == number
        assert await client.read(lambda machine: machine.commands) == ["a", *map(str, range(2, 10))]
