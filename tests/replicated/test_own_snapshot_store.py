"""A program's own snapshot store keeps what the members agree on, although it knows only the public fields (C7)."""

import json

import attrs
import pytest

import trio_raft
from tests.golden.tokens import Wallet
from tests.replicated.conftest import until_released
from trio_raft.abc import Configuration, SnapshotMeta, StoredSnapshot, agreement_of

pytestmark = pytest.mark.real_clock


class Indexed(trio_raft.MemorySnapshotStore):
    """Finds a snapshot's header in an index of its own, which has the public fields of a ``StoredSnapshot``."""

    def begin(self, meta):
        self.index = json.dumps(attrs.asdict(StoredSnapshot(meta, 0, "", "").meta))
        return super().begin(meta)

    def open(self, identity):
        found = super().open(identity)
        if found.newest is None:
            return found
        fields = json.loads(self.index)
        del fields["configuration"]["voter_sets"]
        fields |= {"configuration": Configuration(**fields["configuration"]), "position": found.newest.position}
        return attrs.evolve(found, newest=attrs.evolve(found.newest, meta=SnapshotMeta(**fields)))


async def test_a_pause_and_the_code_outlast_a_restart_with_a_store_of_your_own(config):
    store = Indexed()
    async with trio_raft.open_node(config, Wallet(), snapshot_store=store) as node:
        await node.wait_leader()
        await node.propose(Wallet.write("one"))
        await node.pause_writes()
        taken = (await node.snapshot()).meta
    await until_released(config)
    assert list(taken.configuration.incarnations) == ["n1"]
    async with trio_raft.open_node(config, Wallet(), snapshot_store=store) as node:
        await node.wait_leader()
        await node.barrier()
        assert node.writes_paused
        await node.resume_writes()
        assert node._server.deploys.logged.names[taken.position.term] == agreement_of(taken).code
