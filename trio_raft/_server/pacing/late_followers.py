"""With ``Config.inline_writes``, one caller's stream of entries goes at once only to a majority.

The other followers are *late*: they get several entries in one request, and store them with one sync.  That spares the
leader a send and a reply for each entry.

An entry is held back only while the stream flows, and never beyond ``PAUSE_SECONDS`` after the newest one.  So if a
follower falls silent, one commit waits that long, and the next entries go to all.  A second caller ends the stream.

House rule: this only chooses when a request is sent.  What commits is decided as always.
"""

import math

from trio_raft._rules.state import RaftState
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ServerId

PAUSE_SECONDS = 0.003
"""The longest gap between two entries that still count as one caller's steady stream.

No entry is held back from a follower for longer than this after the newest one.
"""

LATE_ENTRIES = 16
"""Every Nth entry is sent to all followers at once, together with the entries that were held back."""

QUIET_ENTRIES = 10_000
"""For how many entries nothing is held back from any follower, after a caller at another member waited for the log."""


class LateFollowers:
    """Chooses which followers get a leader's new entry at once, and which get it later with others."""

    def __init__(self, node_id: ServerId, state: RaftState) -> None:
        self._node_id = node_id
        self._state = state
        self._index = LogIndex(0)
        """The log's last index when the previous disk write began."""
        self._stream_ends = -math.inf

    def send(self, leadership: Leadership, now: float) -> bool:
        """Send new entries like ``Leadership.send_now``, but in a single caller's stream only to a majority."""
        index = self._state.log.last_index
        is_stream = now < self._stream_ends and index - 1 == self._index == self._state.commit_index
        self._index = index
        self._stream_ends = now + PAUSE_SECONDS
        if not is_stream or index % LATE_ENTRIES == 0 or _is_awaited(leadership, index):
            return leadership.send_now()
        return self._send_to_majority(leadership, index)

    def _send_to_majority(self, leadership: Leadership, index: LogIndex) -> bool:
        """Send entry ``index`` now to the majority that acknowledged the previous one first, and to the rest later."""
        is_quorum = self._state.configuration.is_quorum
        majority = [self._node_id]
        late = list(leadership.idle_senders)
        for sender in sorted(late, key=lambda sender: sender.answered_at):
            progress = sender.follower.progress
            if progress.match_index == index - 1 and progress.counts_for_quorum and not is_quorum(majority):
                majority.append(sender.follower.id)
                late.remove(sender)
        if not is_quorum(majority):
            return leadership.send_now()
        for sender in late:
            sender.send_at(self._stream_ends)
        return leadership.send_now(but=late)


def _is_awaited(leadership: Leadership, index: LogIndex) -> bool:
    """Do other members have callers that would be delayed if entries were held back from those members?"""
    awaited = leadership.awaited_index
    return bool(leadership.eager_members) or awaited > max(0, index - QUIET_ENTRIES)
