"""A restore fails, and the operator starts the nodes anyway.  They found no empty cluster."""

from pathlib import Path

import pytest
import trio

import trio_raft.recovery
from tests.advice.test_volumes import IDS, open_site, require_steps
from trio_raft.__main__ import main

__all__ = ["open_site"]


def restore(backup):
    return main(["snapshot", "restore", backup, "--to", "n1", "--node-id", "n1", "--cluster-id", "shop2"])


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("others_serve", [False, True])
async def test_the_refusal_leads_back_to_the_data(open_site, autojump_clock, monkeypatch, others_serve):
    """Either the command is repeated, or the node gets the data from the cluster that still serves (O7)."""
    async with open_site() as site:
        monkeypatch.chdir(site.directory)
        await site.nodes["n1"].snapshot()
        trio_raft.recovery.save_snapshot("n1", "backup")
        Path("short").write_bytes(Path("backup").read_bytes()[:-1])
        for name in IDS[:1] if others_serve else IDS:
            await site.move_away(name)
        assert restore("short") == 1
        refusal = await site.refusal("n1", cluster_id="shop2")
        require_steps(refusal, "Repeat that command", "Only if other members serve", "move this directory away")
        if others_serve:
            await site.move_away("n1")
            await site.start("n1")
        else:
            await site.start("n2", "n3", cluster_id="shop2")
            await trio.sleep(5)
            with pytest.raises(trio_raft.NoLeader, match="waits for n1"):
                await site.nodes["n2"].propose(site.kind.sell())
            assert restore("backup") == 0
            await site.start("n1", cluster_id="shop2")
        await site.require_whole(5)
