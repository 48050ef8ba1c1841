"""Decides the answer of ``/health``: can this member serve calls, so that a load balancer may send it requests?

The probe does what a linearizable read does.  So it fails in every state in which a read fails, and needs no list of
those states.  It asks only for a read index, and neither writes to the log nor gathers the members' reports.
"""

import trio

from trio_raft._errors import MemberFenced, RaftError
from trio_raft.monitoring._access import AnyNode, barrier, open_statistics

READ_SECONDS = 2.0
"""The time limit of the probe's read.  It covers a distant learner's two round trips of 0.8 s each."""


async def can_serve(node: AnyNode) -> tuple[bool, str]:
    """Whether this member can serve calls, and why.  Raises ``trio.ClosedResourceError``."""
    if node.leader is None:  # The read would wait for an election.
        return False, "it knows no leader"
    try:
        await barrier(node, within=READ_SECONDS)
    except (TimeoutError, trio.TooSlowError):
        return False, f"a read takes over {READ_SECONDS:g} s"
    except MemberFenced:
        return False, "its state is in doubt"
    except RaftError as error:  # Its text may quote an exception of the user's.
        return False, f"a read fails with {type(error).__name__}"
    # Only now, because this has no time limit: the read has shown that the node's event loop does not hang.
    own = await open_statistics(node)
    if own.disk_full or own.disk_stalled:  # Reads pass until the next write, which this member could not apply.
        return False, "its disk is full or hangs"
    # All members pause together, so 503 would also stop all reads.
    return True, "the writes are paused" if node.writes_paused else "it has caught up"
