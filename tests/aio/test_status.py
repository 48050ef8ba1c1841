"""The calls for operators, under asyncio."""

import asyncio

import pytest

import trio_raft
from tests.aio import support
from tests.aio.support import Board, cluster, on_asyncio


class ComparedBoard(Board):
    def state_digest(self):
        return list(self.commands)


@on_asyncio
async def test_status_verify_and_recent_events(tmp_path, monkeypatch):
    monkeypatch.setattr(support, "Board", ComparedBoard)
    async with cluster(tmp_path, 2) as (leader, follower):
        await leader.propose("a")
        while (status := await follower.status()).health != "healthy":  # noqa: ASYNC110  # on a busy machine
            await asyncio.sleep(0.05)
        assert (status.node_id, [each.id for each in status.members]) == (follower.node_id, ["n1", "n2"])
        verification = await follower.verify()
        assert (list(verification.digests), verification.diverged) == (["n1", "n2"], ())
        assert any(isinstance(event, trio_raft.LeaderChanged) for _, event in follower.recent_events())


@on_asyncio
async def test_verify_needs_state_digest(tmp_path):
    async with cluster(tmp_path) as [node]:
        with pytest.raises(TypeError, match="Board defines no state_digest"):
            await node.verify()
