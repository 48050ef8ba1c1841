"""This module tracks how large an entry each member accepts, so that limits can change one server at a time.

Each member tells its ``limits.max_frame_body`` in every handshake.  For a member that is down, a server goes by what it
has heard last, also before its own restart.  A member that it has never met sets no limit.

House rule: no command enters the log that a member is known not to accept.
"""

import sys
from collections.abc import Iterable

from trio_raft._errors import unstorable
from trio_raft._server.members.member_facts import MemberFacts
from trio_raft._types.entry import record_size
from trio_raft._types.messages import ServerId


class MemberLimits(MemberFacts[int]):
    """Remembers the other members' ``max_frame_body``, and refuses an entry that one of them would not accept."""

    safe_bytes = sys.maxsize
    """An entry with up to this many bytes of data is within every member's known limit, and needs no ``check``."""

    def note(self, member: ServerId, value: int) -> None:
        """Record the frame size limit that ``member`` reported in a handshake."""
        super().note(member, value)
        self.safe_bytes = min(self.told.values()) - record_size(1)

    def check(self, members: Iterable[ServerId], data: bytes) -> None:
        """Raise ValueError if one of these members would not accept an entry with this data."""
        size = record_size(len(data))
        for member in members:
            if size > self.told.get(member, size):
                raise too_large_for(member, size, self.told[member])


def too_large_for(member: ServerId, size: int, limit: int) -> ValueError:
    """The error for a command whose entry of ``size`` bytes exceeds the frame size ``limit`` of ``member``."""
    text = (
        f"the command needs a message of {size} bytes, but limits.max_frame_body of {member} is {limit}. First start "
        f"{member} with larger limits"
    )
    return unstorable(ValueError(text))
