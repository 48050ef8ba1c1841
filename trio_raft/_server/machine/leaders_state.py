"""A member whose replay has failed its check takes the leader's state in its place (V2).

Its own record proves it wrong, so no majority has to say so.  It asks in its replies to heartbeats.  A leader whose own
check has passed says in its heartbeats that a snapshot will come, and sends one (``replication/replicate.py``).

House rule: meanwhile the member is behind, like one that restores a snapshot.  It serves nothing, and saves no state.
"""

import logging

from trio_raft._errors import ReplayDiffers
from trio_raft._server.core.server import Server
from trio_raft._types.entry import LogIndex

PATIENCE = 4
"""Election timeouts for which it waits without a leader's promise."""


async def wait_for_leaders_state(server: Server, error: ReplayDiffers) -> None:
    """Returns when a snapshot is to be restored.  Raises the error if none will come."""
    snapshots = server.snapshots
    # A fenced member may have the only right state.
    if server.is_alone or server.fence.reason or not snapshots.supported:
        raise error
    logging.getLogger("trio_raft").error("%s asks for the leader's state, because %s", server.node_id, error.finding)
    clock = server.environment.clock
    timeouts = server.config.timeouts
    index = LogIndex(error.index)
    snapshots.ask_for_state(error, now=clock.now())
    while not snapshots.restore_due:
        newest = snapshots.newest
        if newest is not None and index <= newest.position.index <= server.applicable_index:
            snapshots.restore_index = newest.position.index
        elif snapshots.asks_for and clock.now() > snapshots.promised_at + PATIENCE * timeouts.election_timeout:
            raise error
        else:
            await clock.sleep(timeouts.heartbeat_interval)
