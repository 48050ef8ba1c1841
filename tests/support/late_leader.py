"""This is a role for a leader whose tasks start as late as they can."""

import trio.testing

from trio_raft._server.raft.leader import lead


async def lead_after_the_first_commit(server):
    """On a quick disk, the journal's task may commit the no-op before the leader's task has its turn."""
    while server.state.last_applied < server.leadership.no_op_index:
        await server.change_lot.park()
    await trio.testing.wait_all_tasks_blocked()
    await lead(server)
