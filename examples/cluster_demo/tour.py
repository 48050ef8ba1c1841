"""The tour: what the program does without a terminal, for example in CI, in a pipe or in a container.

It needs no keys. It writes all the time, kills the leader, starts it again, and ends after half a minute.
"""

import trio

from .cluster import Cluster
from .writes import Writes

PART_SECONDS = 7.0
"""Each of the three parts lasts this long: all nodes, without the killed one, all again."""


async def tour(cluster: Cluster, writes: Writes) -> None:
    """Kill and restart the leader, and say what happens. Raises TimedOut, DidNotStart."""
    say = cluster.feed.say
    say("no terminal: this is a tour of half a minute; in a terminal there is a live view, with keys to kill nodes")
    say("every write is acknowledged when a majority of the nodes has synced it to disk")
    await cluster.leader_in_time("tour")
    await trio.sleep(PART_SECONDS)
    leader = await cluster.leader_in_time("tour")
    say(f"next, the leader {leader.name} is killed; while a majority runs, the others elect a new leader and continue")
    await cluster.kill(leader)
    if cluster.has_majority():
        await wait_for_writes(cluster, writes)
        await trio.sleep(PART_SECONDS)
    say(f"next, {leader.name} starts again; it reads its own disk, and the leader sends it what it missed")
    await cluster.start()
    await wait_for_writes(cluster, writes)
    await trio.sleep(PART_SECONDS)
    say("the tour ends; now every acknowledged write must be on every node")


async def wait_for_writes(cluster: Cluster, writes: Writes) -> None:
    """Wait until a write is acknowledged after the leader was killed, and the feed says so. Raises TimedOut."""
    with trio.move_on_after(cluster.timeout_seconds):
        while not all(failover.is_reported for failover in writes.failovers):
            await cluster.wait_change()
        return
    raise cluster.timed_out("tour: no write was acknowledged after the leader was killed")
