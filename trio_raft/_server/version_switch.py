"""The leader switches the cluster to the lowest version that its members announce (C7, ``_calls/versions.py``).

Each reply to a heartbeat announces one.  A member that is down may come back with older code, so only those count that
answer now.  A member of an earlier release announces the first version.

    the leader                                  and then
    finds that all announce a higher version    waits until each has answered once more
    has these answers                           appends the switch
    has a database, and all run this release    does the same, with its second format in the switch
    knows of no committed entry                 holds commands back until all have answered, or for heartbeat_timeout
    has a database without tables               holds commands back until all have answered, however long that takes
    has run the migrations of a switch          appends their hash, at which a member with edited ones stops

So a new cluster applies its first command in the version of its code.

A switch to the version in force has no effect.  Each leader appends one all the same: a member that has run an earlier
release in between has passed over the first.
"""

import logging
import math

from trio_raft._calls.versions import FIRST_VERSION, record_of_migrations, switch_to
from trio_raft._server.core.leadership import Leadership
from trio_raft._server.core.server import Server
from trio_raft._types.messages import Feature


class VersionSwitch:
    """Of one leadership."""

    def __init__(self, server: Server, leadership: Leadership) -> None:
        self._server = server
        self._leadership = leadership
        self._clock = server.environment.clock
        self._began = self._clock.now()
        self._agreed = FIRST_VERSION
        self._has_second_format = False
        """Has the switch?"""
        self._agreed_since = -math.inf
        self._is_appended = False
        """The switch to ``_agreed``."""
        self._recorded = FIRST_VERSION
        """The version whose migrations this leader has recorded."""
        self._has_warned = False

    def look(self) -> None:
        """Call this once per heartbeat interval."""
        server, leadership = self._server, self._leadership
        is_database = server.versions.code.migration_hash is not None
        if server.versions.code.announced == FIRST_VERSION and not is_database:
            return
        announced = [follower.state_version for follower in leadership.followers.values()]
        has_second_format = is_database and not server.features.lacking(Feature.SECOND_FORMAT, leadership.followers)
        self._note_agreed(min([server.versions.code.announced, *announced]), has_second_format=has_second_format)
        if self._is_due():
            server.append_no_op(leadership, switch_to(self._agreed, second_format=self._has_second_format))
            self._is_appended = True
        self._record_migrations()
        is_late = self._clock.now() >= self._began + server.config.timeouts.heartbeat_timeout
        is_decided = self._is_appended or self._agreed == FIRST_VERSION
        if leadership.awaits_versions and (is_decided or is_late):
            leadership.awaits_versions = False
            server.proposals.admit_waiting(leadership)
        if leadership.awaits_tables and (is_decided or not server.lacks_tables()):
            leadership.awaits_tables = False
            server.proposals.admit_waiting(leadership)
        if leadership.awaits_tables and is_late:
            self._warn_of_silence()

    def _record_migrations(self) -> None:
        """Only once they have run here: a migration that fails must be edited."""
        server = self._server
        if server.state.last_applied < self._leadership.no_op_index:
            return  # An earlier leader's hash may still stop this server.  Two that differ would stop all.
        migration_hash = server.versions.code.migration_hash
        version = server.versions.at(server.state.last_applied)
        if migration_hash is not None and version > self._recorded and self._may_append():
            server.append_no_op(self._leadership, record_of_migrations(version, migration_hash(version)))
            self._recorded = version

    def _may_append(self) -> bool:
        server, leadership = self._server, self._leadership
        return leadership.transfer is None and server.journal.full is None and server.knows_log_time(leadership)

    def _warn_of_silence(self) -> None:
        silent = [follower.id for follower in self._leadership.followers.values() if not follower.state_version]
        if silent and not self._has_warned:
            self._has_warned = True
            logging.getLogger("trio_raft").warning(
                "%s holds commands back, because the first migration needs all members. Start or remove %s",
                self._server.node_id,
                ", ".join(silent),
            )

    def _note_agreed(self, version: int, *, has_second_format: bool) -> None:
        """0 while a follower does not answer."""
        if (version, has_second_format) != (self._agreed, self._has_second_format):
            self._agreed = version
            self._has_second_format = has_second_format
            self._agreed_since = self._clock.now()
            self._is_appended = False

    def _is_due(self) -> bool:
        leadership = self._leadership
        lowest = FIRST_VERSION if self._has_second_format else FIRST_VERSION + 1
        if self._agreed < lowest or self._is_appended or not self._may_append():
            return False
        contacts = [follower.progress.last_contact for follower in leadership.followers.values()]
        return leadership.awaits_versions or all(contact >= self._agreed_since for contact in contacts)


async def wait_for_first_switch(server: Server) -> None:
    """Hold a read of a new cluster back, like a command, because a database has no tables before that switch.

    Takes at most two heartbeat timeouts: while a member is missing, no switch comes.  This may be no checkpoint.
    """
    if _may_precede_first_switch(server):
        with server.environment.clock.move_on_after(2 * server.config.timeouts.heartbeat_timeout):
            while _may_precede_first_switch(server) and not server.closed:
                await server.change_lot.park()


def _may_precede_first_switch(server: Server) -> bool:
    state, versions = server.state, server.versions
    is_new = state.last_applied <= state.current_term  # Before it, the log has one no-op for each term at most.
    return is_new and versions.at(state.last_applied) == FIRST_VERSION < versions.code.announced
