"""This module repairs a follower that has lost entries which it had acknowledged (R6, S12).

That happens if it is started on an older copy of its disk.  The paper assumes that it never does.

Such a follower has lost votes as well as entries.  If it voted or acknowledged as before, a leader could be elected
without committed entries, or a second one in the same term.  Its leader notices the loss, because the follower rejects
an entry that it had acknowledged.

1. The leader no longer counts it, and appends a no-op entry.
2. It tells the follower the index of that entry (``LossNotice``).  The follower notes it durably.  From then on it
   rejects every vote and acknowledges nothing, whoever leads, also after a restart.  A later leader begins with step 1.
3. The leader sends it the entries that it lacks.  The follower stores them, but does not acknowledge them.
4. The follower votes and counts again once it has the no-op entry and hears from the same leader that it is committed.

Why this is enough: a majority has committed the no-op entry without this follower, after the loss.  So the log up to
there holds every entry that was committed with the help of its lost acknowledgements.  And a candidate that got its
lost vote in a later term cannot win any more: it lacks the no-op entry, so that majority rejects it.

Only a leader that knows the follower from before can notice the loss.  So nobody may restore a data directory.

House rule: the notice travels on a control connection, because an older version answers it there with ``Unsupported``.
Such a follower stays excluded for as long as this leader leads.
"""

from trio_raft._server.raft.core.batch_waits import wait_for_batch
from trio_raft._server.raft.core.follower_progress import Follower
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.peers import connected
from trio_raft._server.raft.core.server import Server
from trio_raft._transport.channel import ChannelBroken
from trio_raft._types.messages import LossNotice, LossNoticeReply, Purpose


async def send_loss_notice(server: Server, leadership: Leadership, follower: Follower) -> None:
    """Tell a follower that it has lost acknowledged entries, and which no-op entry it needs before it counts again.

    Returns once the follower has recorded its loss, or when the leadership ends.  Raises ChannelBroken, also if the
    follower does not record it, and ProtocolError.
    """
    progress = follower.progress
    async with connected(server, follower.id, Purpose.CONTROL, incarnation=follower.incarnation) as channel:
        await wait_for_batch(server, leadership)
        if server.leadership is not leadership:
            return
        if not progress.readmission_index:
            progress.readmission_index = server.append_no_op(leadership)
        notice = LossNotice(leadership.term, server.node_id, progress.readmission_index)
        reply = await channel.request(notice, LossNoticeReply, within=server.config.timeouts.request_timeout)
        if server.leadership is not leadership:
            return
        if reply.term > leadership.term:
            server.adopt_term(reply.term, follower.id)
            return
        if not reply.noted:
            raise ChannelBroken(follower.id, "it did not record that it lost data")
        progress.knows_loss = True
