"""This module gives each follower a nursery, with one task for its log and one for its heartbeats.

The two tasks are supervised separately, so that a problem with the log never stops the heartbeats.
"""

from collections.abc import Awaitable, Callable

import trio

from trio_raft._errors import LogCorrupt, SnapshotCorrupt, StateMachineError, StorageError, error_text, leaves
from trio_raft._server.raft.core.follower_progress import Follower
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.replication.heartbeat import HeartbeatTask
from trio_raft._server.raft.replication.replicate import ReplicateTask
from trio_raft._transport.backoff import Backoff
from trio_raft.events import ReplicationRestarted


def start_followers(server: Server, leadership: Leadership, nursery: trio.Nursery) -> None:
    """Start the replication and heartbeat tasks for each follower that has none yet."""
    for follower in leadership.followers.values():
        if not follower.is_served:
            follower.is_served = True
            nursery.start_soon(serve_follower, server, leadership, follower, name=f"follower[{follower.id}]")


async def serve_follower(server: Server, leadership: Leadership, follower: Follower) -> None:
    """Send the log and heartbeats to one follower, until ``follower.scope`` is cancelled or the leadership ends."""
    tasks = (
        ("replicate", ReplicateTask(server, leadership, follower).run),
        ("heartbeat", HeartbeatTask(server, leadership, follower).run),
    )
    with follower.scope:
        async with trio.open_nursery() as nursery:
            for name, task in tasks:
                nursery.start_soon(_supervise, server, leadership, follower, name, task, name=f"{name}[{follower.id}]")


async def _supervise(
    server: Server, leadership: Leadership, follower: Follower, name: str, task: Callable[[], Awaitable[None]]
) -> None:
    """Restart a task after a bug or a misbehaving peer ended it.  A failure of this server's storage ends the node."""
    backoff = Backoff(server.config.timeouts)
    while server.leadership is leadership:
        problem: str | None = None
        try:
            async with trio.open_nursery():  # It starts nothing, but makes each failure an exception group.
                await task()
        except* (AssertionError, StorageError, LogCorrupt, SnapshotCorrupt, StateMachineError):
            raise
        except* Exception as group:
            problem = "; ".join(error_text(error) for error in leaves(group))
        if problem is None:
            return
        server.events.publish_problem(ReplicationRestarted(follower.id, name, problem), host=follower.id)
        await server.environment.clock.sleep(backoff.next_pause())
