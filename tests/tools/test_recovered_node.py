"""A node starts alone on a recovered directory, with the survivor's state, and accepts commands."""

from collections.abc import Iterable
from pathlib import Path

import pytest
import trio

from tests.storage.support import commands
from tests.tools.support import add_snapshot, make_directory, start_of
from trio_raft import (
    Committed,
    Config,
    ConfigurationError,
    LogCompacted,
    SavedState,
    StateMachine,
    Timeouts,
    open_node,
    recovery,
)
from trio_raft.testing._world.network import MemoryNetwork

pytestmark = pytest.mark.real_clock

QUICK = Timeouts(heartbeat_timeout=0.05, election_timeout=0.05, leader_lease_timeout=0.05, commit_timeout=0.01)


class Words(StateMachine[bytes, int]):
    """All commands in order."""

    state_version = 3

    def __init__(self) -> None:
        self.words: list[bytes] = []

    def apply(self, entry: Committed[bytes]) -> int:
        self.words.append(entry.command)
        return len(self.words)

    def snapshot(self) -> Iterable[bytes]:
        return [b" ".join(self.words)]

    def restore(self, state: SavedState) -> None:
        self.words = b"".join(state).split()


async def test_node_starts_on_a_recovered_directory(tmp_path: Path) -> None:
    """What the snapshot holds and what follows it in the log is there, and commands go on from it."""
    entries = [commands(1, 6, term=1), commands(7, 8, term=2, data=b"later")]
    survivor = make_directory(tmp_path / "old", start_of(4), entries)
    add_snapshot(survivor, 6, 1, b"state at ", b"six")
    created = recovery.recover(
        [survivor], to=tmp_path / "new", node_id="n9", cluster_id="new", accept_data_loss=True
    ).created
    config = Config(
        node_id="n9", cluster_id="new", members={"n9": "n9:1"}, data_directory=tmp_path / "new", timeouts=QUICK
    )
    with trio.fail_after(20):
        async with open_node(config, Words(), transport=MemoryNetwork().transport("n9")) as node:
            assert await node.wait_leader() == "n9"
            assert await node.propose(b"new") == 6
            words = await node.read(lambda machine: machine.words)
            term = node.term
            async with node.leadership() as leadership:
                token = leadership.token
    assert words == [b"state", b"at", b"six", b"later", b"later", b"new"]
    assert term > created.term
    # A job of the lost cluster may have had any index, but no later term (O2).
    assert token > (created.term, 1 << 62)


def open_new(tmp_path, machine):
    config = Config(node_id="n9", cluster_id="new", members={"n9": "n9:1"}, data_directory=tmp_path / "new")
    return open_node(config, machine, transport=MemoryNetwork().transport("n9"))


@pytest.mark.slow
@pytest.mark.parametrize("how", [pytest.param("recover", marks=pytest.mark.soak), "restore"])
async def test_position_of_a_lost_entry(tmp_path, monkeypatch, how):
    """A reader of changes that knows lost entries gets an error, however much was written since (O2)."""
    monkeypatch.undo()  # The real time, and all placeholders.
    survivor = make_directory(tmp_path / "old", start_of(4), [commands(1, 8, term=1)])
    target = {"to": tmp_path / "new", "node_id": "n9", "cluster_id": "new"}
    if how == "recover":
        recovery.recover([survivor], **target, accept_data_loss=True)
    else:
        add_snapshot(survivor, 8, 1, b"state")
        recovery.restore_snapshot(next(survivor.glob("*.snapshot")), **target)
    async with open_new(tmp_path, Words()) as node:
        await node.barrier()
        known = [node.last_applied, *([8] if how == "recover" else [])]
        for number in range(5):
            await node.propose(b"%d" % number)
        for lost in (9, 12, 60_000):
            with pytest.raises(LogCompacted, match="rolled back"):
                await anext(node.changes(after=lost))
        for index in known:
            assert (await anext(node.changes(after=index))).command == b"0"


@pytest.mark.soak
@pytest.mark.slow
async def test_own_storage_with_lost_entries(tmp_path, monkeypatch):
    """A machine that has applied more than the survivor had is refused, although the new log is longer (S8)."""
    monkeypatch.undo()  # All placeholders.

    class Ahead(Words):
        def applied_index(self):
            return 9

    survivor = make_directory(tmp_path / "old", start_of(4), [commands(1, 8, term=1)])
    recovery.recover([survivor], to=tmp_path / "new", node_id="n9", cluster_id="new", accept_data_loss=True)
    with pytest.raises(ConfigurationError, match="ends at 8"):
        async with open_new(tmp_path, Ahead()):
            pass
