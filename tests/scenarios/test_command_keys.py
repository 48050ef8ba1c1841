"""Keys: a restarted program repeats a command, which is applied once and gets its first result."""

import random

import attrs
import pytest
import trio

from tests.scenarios.test_clients import client_of, running_stores
from tests.support.extent import seeds
from tests.support.scenario import SavedJournal, running_scenario
from trio_raft import CommandKey, SessionExpired


@pytest.mark.soak
async def test_key_outlives_client_and_leader(autojump_clock: object) -> None:
    """Neither other commands, nor closing the client, nor a new leader ends a key; members may use it too (C1)."""
    async with running_stores() as cluster:
        async with client_of(cluster) as client:
            key = await client.new_key()
            assert await client.propose(b"once", key=key) == 1
            for number in range(70):
                await client.propose(b"%d" % number)
        await cluster.restart((await cluster.elected()).node_id)
        async with client_of(cluster) as client:
            assert await client.propose(b"once", key=CommandKey.parse(str(key))) == 1
        await cluster.converged()
        for name in cluster.ids:
            async with cluster.nodes[name].session() as session:
                assert await session.propose(b"once", key=key) == 1
            assert cluster.commands(name).count(b"once") == 1


async def test_key_outlives_all_members(autojump_clock: object) -> None:
    """A follower's key is valid after all members have restarted from snapshots."""
    async with running_scenario(machine=SavedJournal) as cluster:
        async with cluster.nodes[cluster.others(await cluster.elected())[0]].session() as session:
            key = await session.new_key()
            assert await session.propose(b"a", key=key) == 1
        await cluster.converged()
        for name in cluster.ids:
            await cluster.nodes[name].snapshot()
        await cluster.restart(*cluster.ids)
        async with (await cluster.elected()).session() as session:
            assert await session.propose(b"a", key=key) == 1
            assert await session.propose(b"b", key=key.next()) == 2


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 5))
async def test_program_that_crashes_at_any_step(autojump_clock: object, seed: int) -> None:
    """A program that stores only its next key applies each command once, in order, although leaders fail too."""
    draws, stored, done, lives = random.Random(seed), "", 0, 0
    async with running_stores(seed=seed) as cluster:
        while done < 30:
            leader, lives = await cluster.elected(), lives + 1
            with trio.move_on_after(draws.random() ** 3 / 10):
                async with client_of(cluster) as client:
                    stored = stored or str(await client.new_key())
                    while done < 30:
                        key = CommandKey.parse(stored)
                        assert await client.propose(b"%d" % key.number, key=key) == key.number
                        if draws.random() < 0.3:
                            break  # It crashes before it stores the result.
                        stored, done = str(key.next()), key.number
            if draws.random() < 0.2:
                await cluster.restart(leader.node_id)
        leader = await cluster.converged()
        assert cluster.commands(leader.node_id) == [b"%d" % number for number in range(1, 31)]
        assert lives > 5


@pytest.mark.parametrize("how", ["expired", "released"])
async def test_forgotten_key_is_refused(autojump_clock: object, how: str) -> None:
    """A key that the cluster has forgotten is never treated as new, nor is its successor (C1)."""
    async with running_stores(1) as cluster, client_of(cluster) as client:
        key = await client.new_key(lifetime=5)
        await client.propose(b"a", key=key)
        if how == "expired":
            await trio.sleep(8)
        else:
            await client.release_key(key)
        for each in (key, key.next()):
            with pytest.raises(SessionExpired, match="does not know the session"):
                await client.propose(b"a", key=each)
        await client.release_key(key)
        assert await client.propose(b"b") == 2


async def test_misused_key_is_refused(autojump_clock: object) -> None:
    """A key serves one command in one cluster, until the next key is used."""
    async with running_stores(1) as cluster, client_of(cluster) as client:
        key = await client.new_key()
        await client.propose(b"a", key=key)
        with pytest.raises(SessionExpired, match="two different commands"):
            await client.propose(b"b", key=key)
        with pytest.raises(ValueError, match="belongs to the cluster 'other'"):
            await client.release_key(attrs.evolve(key, cluster_id="other"))
        with pytest.raises(ValueError, match="at least 1"):
            await client.propose(b"b", key=attrs.evolve(key, number=0))
        with pytest.raises(TypeError, match="must be a CommandKey"):
            await client.propose(b"a", key=str(key))  # type: ignore[arg-type]
        with pytest.raises(ValueError, match="lifetime"):
            await client.new_key(lifetime=0)
        assert await client.propose(b"b", key=key.next()) == 2
        with pytest.raises(SessionExpired, match="acknowledged"):
            await client.propose(b"a", key=key)


def test_text_of_a_key() -> None:
    """Programs store this text, so it never changes."""
    key = CommandKey("shop:1", (30, 6), 12)
    assert (str(key), CommandKey.parse("shop:1:30:6:12")) == ("shop:1:30:6:12", key)


@pytest.mark.parametrize("text", ["", "shop:3:1", "shop:3:1:0", "shop:0:1:1", "shop:3:1:-1", f"shop:3:1:{1 << 64}"])
def test_parse_refuses_other_texts(text: str) -> None:
    """No text gives a key that would open or close a session, or that cannot be sent."""
    with pytest.raises(ValueError, match="not the text of a CommandKey"):
        CommandKey.parse(text)
