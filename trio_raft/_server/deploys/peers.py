"""This module keeps members with conflicting builds from talking outside a pause.

Each reply to a member's handshake carries a build, and the dialling side judges it.  A member that meets a serving
leader with a conflicting build stops.  A pause may end only once no follower of the leader conflicts with it.

The members of a database may differ in their commands, because only one runs them (``may_differ``).
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import attrs
import msgpack

from trio_raft._errors import ConfigurationError
from trio_raft._server.deploys import advice
from trio_raft._server.deploys.builds import Build, CodeConflict
from trio_raft._types.messages import HelloReply, ServerId, StatusReply

if TYPE_CHECKING:
    from trio_raft._server.raft.core.server import Server


class Peers:
    """Knows each member's build as of its last handshake.  It is the handshake's ``CodeCheck``."""

    def __init__(self, server: "Server") -> None:
        self._server = server
        self._conflicts: dict[ServerId, CodeConflict | None] = {}
        self.conflicts_in_switch: dict[ServerId, CodeConflict | None] = {}
        """Those in ``switch_version``.  A leader switches no version beside such a follower."""

    def with_code(self, reply: HelloReply) -> HelloReply:
        """Add to ``reply`` what the other member's ``objection`` needs."""
        server = self._server
        return attrs.evolve(
            reply,
            code=msgpack.packb(server.deploys.build.told),
            is_paused=self.is_paused,
            is_empty=not server.state.log.last_index,
            serves_as_leader=server.leadership is not None and server.trust.may.lead,
            logs_effects=server.versions.tables.logs_effects,
            converts_from=server.deploys.converts_from,
        )

    def objection(self, reply: HelloReply) -> str:
        """Why this member must not talk to the sender of ``reply``; empty if it may."""
        deploys = self._server.deploys
        other = Build()
        with suppress(ValueError, TypeError, msgpack.UnpackException):  # Of a later release, perhaps.
            other = Build.of(msgpack.unpackb(reply.code))
        conflict = deploys.build.conflict_with(other)
        self._conflicts[reply.sender] = conflict
        self.conflicts_in_switch[reply.sender] = deploys.build.conflict_in_switch(other)
        if conflict and self.may_differ(other.state_version, reply.logs_effects, reply.converts_from):
            conflict = conflict.among_followers()
        # An empty member begins with the snapshot of the pause (``raft/snapshots/choosing.py``).
        if conflict is None or (reply.is_paused and not self._server.state.log.last_index):
            return ""
        if (reply.is_paused or reply.is_empty) and self.is_paused:
            return ""
        if reply.serves_as_leader:
            leader = f"the leader {reply.sender}"
            is_awaited = 0 < deploys.build.state_version <= reply.converts_from
            deploys.stop(advice.lacks_conversion(conflict, leader) if is_awaited else self.refusal(conflict, leader))
        return advice.builds_differ([conflict], self.program)

    def may_differ(self, version: int, logs_effects: bool = False, converts_from: int = 0) -> bool:
        """May a member with this state version, and these facts of its tables, have other commands than this one?

        Only in a database whose leader runs them, and not if one of the two has an edit beside a conversion that the
        other lacks.
        """
        server = self._server
        runs_on_leader = server.versions.tables.logs_effects or logs_effects
        awaits_conversion = version <= server.deploys.converts_from or server.versions.code.announced <= converts_from
        return runs_on_leader and not awaits_conversion and not server.config.require_pause

    def refusal(self, conflict: CodeConflict, others: str) -> ConfigurationError:
        """The error with which this member stops, because its build conflicts with that of ``others``."""
        why_waits = "" if conflict.among_followers() else self._server.versions.tables.why_waits
        return advice.other_build(conflict, others, self.program, why_waits=why_waits)

    @property
    def program(self) -> advice.Program:
        host = self._server.host
        return advice.Program(can_pause=len(host.machines) == 1, is_database=host.applies_effects)

    # ------------------------------------------------------------------------------------ the pause

    @property
    def is_paused(self) -> bool:
        """Are the writes paused, and has this member a snapshot of all commands before that?"""
        server = self._server
        return server.is_paused and server.snapshots.covers(server.state.configuration.paused_at)

    def difference_in(self, reports: Mapping[ServerId, StatusReply]) -> str:
        """Describe the conflicts with the reporting members of this state version; empty if there are none.

        A member with very many commands tells its build only in its report.
        """
        build = self._server.deploys.build
        conflicts = {
            member: conflict
            for member, report in sorted(reports.items())
            if report.state_version == build.state_version
            and (conflict := build.conflict_with(Build.in_report(report)))
        }
        if not conflicts:
            return ""
        where = f"on {self._server.node_id} differs from that on {' and '.join(conflicts)}"
        return advice.unfinished_deploy([*conflicts.values()], where, also_accept=build.accepted_edits)

    def why_pause_must_last(self) -> str:
        """For a leader: name an answering follower that only the pause permits; empty if there is none."""
        for member, follower in self._server.require_leadership().followers.items():
            if follower.reply.state_version and (conflict := self._conflicts.get(member)):
                return f"on {member}, {advice.builds_differ([conflict], self.program)}"
        return ""

    def drop_other_builds(self) -> None:
        """For a leader that ends a pause: end the connections that only the pause has permitted, to silent members."""
        leadership = self._server.require_leadership()
        for member in [each for each in leadership.followers if self._conflicts.get(each)]:
            self._server.follow_anew(leadership, member)
