"""This module tells the operator which members lack the build in force.  Only the leader reports that.

During a deploy it is a notice.  It degrades the cluster only once nothing has changed for long.  So a rolling restart
that waits for a healthy cluster goes on, even after a canary has run for days.
"""

from collections.abc import Iterator, Mapping

from trio_raft._runtime.environment import Clock
from trio_raft._types.agreement import Deploy
from trio_raft._types.messages import BuildOffer, Problem, ServerId

LONG_SECONDS = 900.0
"""How long the same members must have differed until that degrades the cluster."""


class Differences:
    """Remembers which members differ from the build in force, and since when."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._in_force = ""
        self._builds: dict[ServerId, str] = {}
        """Those of the members that answer."""
        self._ahead = frozenset[ServerId]()
        self._since = 0.0

    def forget(self) -> None:
        self._builds = {}

    def note(self, offers: Mapping[ServerId, BuildOffer], in_force: Deploy, version: int) -> None:
        """Record the offers of the members that answer.  ``version`` is that of the tables."""
        builds = {member: each.build for member, each in offers.items()}
        self._ahead = frozenset(member for member, each in offers.items() if each.version > version)
        if (builds, in_force.build) != (self._builds, self._in_force):
            self._builds = builds
            self._in_force = in_force.build
            self._since = self._clock.now()

    def problems(self, leader: ServerId) -> Iterator[Problem]:
        is_long = self._clock.now() >= self._since + LONG_SECONDS
        models = sorted(member for member, build in self._builds.items() if build == self._in_force)
        for member, build in sorted(self._builds.items()):
            # Another problem says why the migration of a member waits.
            if build != self._in_force and (is_long or member not in self._ahead):
                text = f"it runs build {build}, but build {self._in_force} is in force"
                if member == leader:
                    text += ". It leads, and runs all commands, because no member with that build can"
                successors = [] if member in self._ahead else sorted(self._ahead)
                yield Problem("build_differs", member, text, _remedy(models or successors), degrades=is_long)


def _remedy(models: list[ServerId]) -> str:
    if models:
        return f"Restart it with the code of {models[0]}. To deploy its code instead, restart the others with that"
    return "Start the members that are down. To go back, start them with the code of the others"
