"""Decides the answer of ``/health``: can this member serve calls, so that a load balancer may send it requests?

The probe does what a linearizable read does.  So it fails in every state in which a read fails, and needs no list of
those states.  It asks only for a read index, and neither writes to the log nor gathers the members' reports.
"""

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from trio_raft._bridge.from_asyncio import call_from_any_loop
from trio_raft._bridge.thread import Bridge
from trio_raft._errors import MemberFenced, RaftError

if TYPE_CHECKING:
    from trio_raft._node import Node

READ_SECONDS = 2.0
"""The time limit of the probe's read.  It covers a distant learner's two round trips of 0.8 s each."""


async def can_serve(node: "Node[Any]", bridge: Bridge | None) -> tuple[bool, str]:
    """Whether this member can serve calls, and why.  Raises ``trio.ClosedResourceError``.

    ``bridge`` is the node's thread if the caller runs on asyncio, and None if it runs in the node's event loop.
    """
    if node.leader is None:  # The read would wait for an election.
        return False, "it knows no leader"
    try:
        if bridge is None:
            with trio.fail_after(READ_SECONDS):
                return await _probe(node)
        async with asyncio.timeout(READ_SECONDS):  # In the caller's event loop, because the node's may hang.
            return await call_from_any_loop(bridge, partial(_probe, node))
    except (TimeoutError, trio.TooSlowError):
        return False, f"a read takes over {READ_SECONDS:g} s"


async def _probe(node: "Node[Any]") -> tuple[bool, str]:
    try:
        await node.barrier()
    except MemberFenced:
        return False, "its state is in doubt"
    except RaftError as error:  # Its text may quote an exception of the user's.
        return False, f"a read fails with {type(error).__name__}"
    own = node.statistics()
    if own.closed:
        raise trio.ClosedResourceError
    if own.disk_full or own.disk_stalled:  # Reads pass until the next write, which this member could not apply.
        return False, "its disk is full or hangs"
    # All members pause together, so 503 would also stop all reads.
    return True, "the writes are paused" if node.writes_paused else "it has caught up"
