"""Clients and keys notice a cluster that was deleted, and created again with the same settings."""

import pytest
import trio

from tests.scenarios.test_clients import client_of, running_stores
from trio_raft import CommandKey, HandshakeRefused, OutcomeUnknown


@pytest.mark.parametrize("in_flight", [pytest.param(False, marks=pytest.mark.soak), True])
async def test_client_stays_with_its_cluster(autojump_clock, in_flight):
    """Its session has the id of another client's, but none of its calls reaches the new cluster (C1)."""

    async def lose_a_command():
        with pytest.raises(OutcomeUnknown):
            await old.propose(b"a")

    async with running_stores(heals=False) as first, client_of(first) as old, trio.open_nursery() as nursery:
        await old.propose(b"a")
        if in_flight:
            # The command leaves before the client learns that its connection has ended.
            nursery.start_soon(lose_a_command)
        await first.kill(*first.ids)
        async with running_stores(seed=1, start=False) as second:
            second.network, second.checker.refuses = first.network, first.network.refuses
            await second.start()
            async with second.open_client("new") as new:
                assert [await new.propose(b"a") for _ in range(3)] == [1, 2, 3]
                with pytest.raises(HandshakeRefused, match="open a new client"):
                    await old.propose(b"a")
                with pytest.raises(HandshakeRefused, match="open a new client"):
                    await old.query("a")
                assert len(await new.query("a")) == 3


async def test_key_of_the_deleted_cluster(autojump_clock):
    """It gets no result of the key that has its numbers now, and cannot release that one (C1)."""
    async with running_stores(1) as first, client_of(first) as client, first.nodes["n1"].session() as session:
        stored = [str(await each.new_key()) for each in (client, session)]
    async with (
        running_stores(1, seed=1) as second,
        client_of(second) as client,
        second.nodes["n1"].session() as session,
    ):
        for old, key in [(CommandKey.parse(text), await client.new_key()) for text in stored]:
            assert key.session == old.session
            result = await client.propose(b"a", key=key)
            for each in (client, session):
                with pytest.raises(ValueError, match="created again"):
                    await each.propose(b"a", key=old)
                with pytest.raises(ValueError, match="created again"):
                    await each.release_key(old.next())
                as_released = f"{key.cluster_id}:{key.session[0]}:{key.session[1]}:1"
                assert await each.propose(b"a", key=CommandKey.parse(as_released)) == result
