"""The check of a received snapshot may compute for any time, but the disk may not hang."""

from itertools import islice

import pytest

from tests.raft.test_snapshot_receiving import FINISHING, REFUSED, set_up
from tests.tasks.saving import make_snapshot
from trio_raft import MemorySnapshotStore
from trio_raft._storage.snapshot_format import PIECE_BYTES


@pytest.mark.parametrize("pieces_read", [2, None], ids=["reads a part", "reads all"])
@pytest.mark.parametrize(
    ("slow_step", "expected"), [("read 0", REFUSED), ("read 1", REFUSED), ("build", FINISHING), ("finish", REFUSED)]
)
async def test_only_a_slow_disk_is_refused(autojump_clock, nursery, monkeypatch, pieces_read, slow_step, expected):
    """A class reads the whole snapshot; a database, or a class beside the store, only its beginning (R14)."""
    setup = await set_up(nursery)
    made = make_snapshot(40, 3, bytes(3 * PIECE_BYTES))
    receiver = MemorySnapshotStore.receive(setup.store, size=len(made.data), digest=made.message().digest)
    real_state, real_finish = receiver.received_state, receiver.finish
    replies = []

    def step(name):
        """The simulated thread runs on the event loop, so this asks in the leader's place."""
        if name == slow_step:
            for _ in range(3):
                with pytest.raises(StopIteration) as answered:
                    setup.ask(made).send(None)
                replies.append(answered.value.value.status)
                autojump_clock.jump(setup.server.config.timeouts.replication_stall_timeout + 1)

    def read(_):
        for number, piece in enumerate(real_state()):
            step(f"read {number}")
            yield piece

    def check(pieces):
        list(islice(pieces, pieces_read))
        step("build")

    def finish(_):
        step("finish")
        return real_finish()

    monkeypatch.setattr(type(receiver), "received_state", read)
    monkeypatch.setattr(type(receiver), "finish", finish)
    setup.store.receive = lambda **_: receiver
    setup.server.host.require_restorable = check
    await setup.send_all(made)
    assert replies == [FINISHING, expected, expected]
