"""The last scene of a run: a lease read on a leader that was replaced during a pause.

Only its clock tells it that the lease is over.  Random faults seldom bring such a pause, a write and a read together.

House rule: the scene only adds its calls to the history.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from trio_raft._errors import OutcomeUnknown
from trio_raft._node import Node
from trio_raft.testing._client import NOT_TAKEN
from trio_raft.testing._cluster import Cluster
from trio_raft.testing._linearizability.models import Append, Put
from trio_raft.testing._swarm.workload import Look, Set, Tag, Workload
from trio_raft.testing._world.errors import Unanswered

ELECTION_TIMEOUTS = 4
"""The longest pause.  The others may be too few for an election."""


async def read_on_replaced_leader(
    cluster: Cluster[Any], workload: Workload, *, value: int, count: Callable[[str], None]
) -> None:
    """``value`` must be new.  The cluster must be repaired."""
    node = cluster.leader()
    if node is None:
        return
    key = workload.names[0]
    timeouts = cluster.settings.timeouts
    look = Look(key, workload.shape)
    command, action = (Tag(key, value), Append(value)) if workload.shape == "lists" else (Set(key, value), Put(value))
    await _read(cluster, node, look)  # From now on, it asks for a lease.
    cluster.pause(node.node_id)
    # By then the followers have stopped passing calls on to it.
    await cluster.clock.sleep(2 * timeouts.heartbeat_timeout)
    with suppress(OutcomeUnknown, Unanswered):
        within = ELECTION_TIMEOUTS * timeouts.election_timeout
        await cluster.client("successor's client").propose(command, key=key, action=action, within=within)
        count("lease reads on a replaced leader")
    cluster.resume(node.node_id)
    await _read(cluster, node, look)


async def _read(cluster: Cluster[Any], node: Node[Any], look: Look) -> None:
    call = cluster.history.begin(f"beside {node.node_id}", look.key, look.action)
    try:
        call.complete(await node.query(look, consistency="lease"))
    except NOT_TAKEN:
        call.fail()
