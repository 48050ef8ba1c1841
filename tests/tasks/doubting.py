"""A member with the real parts of trust, but without a log, a machine or a network."""

from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from tests.tasks.parts import N1, make_config
from trio_raft._errors import StorageFull
from trio_raft._rules.trust import Trust
from trio_raft._server.divergence.member_trust import MemberTrust, SavedTrust
from trio_raft._settings.config import Timeouts
from trio_raft.testing._world.environment import test_environment

CONFIG = make_config()
SLOW = make_config(timeouts=Timeouts(heartbeat_timeout=2, election_timeout=2))
"""With the defaults, a count of timeouts is also a count of seconds."""


class Events(list):
    def publish(self, event, host="", *, is_logged=False):
        self.append(event)

    publish_finding = publish_problem = publish


class FenceNotes:
    def __init__(self, saved):
        self.saved = saved
        self.is_full = False

    def replace(self, notes):
        if self.is_full:
            raise StorageFull(Path("data"), 1)
        self.saved = SavedTrust.of(notes)


class Member:
    """Stands for both the server and its guard."""

    node_id = N1
    config = CONFIG

    def __init__(self, value=Trust.TRUSTED, since=0, kept=0):
        self.environment = test_environment(1, latency=0.0)
        self.events = Events()
        self.notes = FenceNotes(SavedTrust(value, since, kept))
        self.state = SimpleNamespace(log=SimpleNamespace(last_index=9))
        self.host = mock.AsyncMock()
        self.can_keep = True
        self.steps = []
        """What the guard has done."""
        self.trust = MemberTrust(self)
        self.may = self.trust.may
        """As the server was last told."""
        self.trust.begin(self.notes.saved, self.notes, self)

    def note_trust_changed(self):
        self.may = self.trust.may

    async def keep_state(self, name):
        if self.can_keep:
            self.steps.append(name)
        return self.can_keep

    async def accept_replay(self):
        self.steps.append("accept")
