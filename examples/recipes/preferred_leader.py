"""The leadership returns to one member whenever that has been healthy for a while.

* Another leader hands over once the preferred member has been healthy for 30 s.  Each attempt doubles that wait,
  up to an hour.
* The recipe also undoes ``trio-raft transfer``, so stop the preferred member for maintenance.

Start it beside every node, and cancel it before the node closes.  This prefers n1::

    nursery.start_soon(prefer_leader, node, "n1")
"""

import logging
from typing import Any

import trio

import trio_raft

CHECK_SECONDS = 5
FIRST_WAIT = 30
LONGEST_WAIT = 3600


def can_lead(status: trio_raft.ClusterStatus, name: str) -> bool:
    """Not if it is down, lags, is fenced or halted, or has a slow or full disk."""
    follows = any((each.id, each.membership, each.role) == (name, "voter", "follower") for each in status.members)
    return follows and not any(each.member == name and each.degrades for each in status.problems)


async def prefer_leader(node: trio_raft.Node[Any], name: str) -> None:
    wait = FIRST_WAIT
    healthy_for = 0
    led_for = 0
    while True:
        await trio.sleep(CHECK_SECONDS)
        led_for = led_for + CHECK_SECONDS if node.leader == name else 0
        if led_for >= LONGEST_WAIT:
            wait = FIRST_WAIT
        is_due = node.role == "leader" and node.node_id != name and can_lead(await node.status(), name)
        healthy_for = healthy_for + CHECK_SECONDS if is_due else 0
        if healthy_for > wait and node.role == "leader":
            healthy_for = 0
            wait = min(2 * wait, LONGEST_WAIT)  # It may fail only while it leads.
            try:
                await node.transfer_leadership(name)
            except (trio_raft.TransferFailed, trio_raft.NotLeader, trio_raft.NoLeader) as error:
                logging.getLogger(__name__).warning("%s did not take over: %s", name, error)
