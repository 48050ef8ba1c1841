"""This module has what the classes share that serve one follower during one leadership."""

from trio_raft._server.raft.core.follower_progress import Follower
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.server import Server


class FollowerWork:
    """A part of a leader's work for one follower.  After every await, it asks ``_leads`` before it acts."""

    def __init__(self, server: Server, leadership: Leadership, follower: Follower) -> None:
        self._server = server
        self._leadership = leadership
        self._follower = follower
        self._progress = follower.progress
        self._clock = server.environment.clock
        self._timeouts = server.config.timeouts
        self._limits = server.config.limits

    def _leads(self) -> bool:
        """Is this leadership current, and does it still serve the follower?"""
        return self._server.leadership is self._leadership and not self._follower.is_stopped
