"""This module refuses calls that a client's certificate forbids, before they are logged, forwarded or answered (A7).

The state machine decides about commands and queries.  This module adds what holds for every machine: a client that may
only read sends no command, a session belongs to the namespace that opened it, and a blocked namespace is not served.

House rule: only the member that has the client's connection knows its certificate, so no other one checks again.
"""

from typing import Any

from trio_raft._calls.session_table import with_owner
from trio_raft._errors import NoLeader, SessionExpired
from trio_raft._runtime.decimals import with_copied_decimals
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import CommandId, in_session, split_session_command
from trio_raft._types.rights import Rights


class RightsGuard:
    """Checks the calls of one connection against the rights in its client's certificate."""

    def __init__(self, server: Server, machine: Any, rights: Rights) -> None:
        self._server = server
        self._machine = machine
        self._rights = rights
        self._has_written = False

    def require(self, call: object) -> None:
        """Raise PermissionDenied unless the state machine permits the client this command or query.

        The machine's own errors propagate.  Raises NoLeader for a blocked namespace, because then a client waits and
        tries again.
        """
        if problem := self._server.roster.why_blocked(self._rights.namespace):
            raise NoLeader(0.0, problem)
        if with_copied_decimals(self._machine.permits_client, self._rights.namespace, call) is not True:
            raise self._rights.denial()

    def in_own_session(self, data: bytes) -> bytes | None:
        """Check that an encoded command uses a session of the client's namespace, and return the bytes to submit.

        Returns None if the command closes a session that the client does not have.  Raises PermissionDenied,
        SessionExpired and NoLeader.
        """
        server = self._server
        namespace, may_write = self._rights
        if not may_write:
            raise self._rights.denial()
        if server.state.last_applied < server.start_index:
            # The rest of its log may block the namespace.
            raise NoLeader(0.0, f"{server.node_id} has just started, and is replaying its log")
        if not self._has_written:
            self._has_written = True
            server.host.note_writer(namespace)
        command_id, rest = split_session_command(data)
        if not command_id.session_index and not command_id.sequence:
            return in_session(command_id, with_owner(rest, namespace))
        if server.sessions.owner_of(command_id) == namespace:
            return data
        if self._may_begin_later(command_id):
            raise NoLeader(0.0, f"{server.node_id} has not applied the beginning of this client's session yet")
        # Another namespace's session is reported as expired, after which an honest client opens a new one.
        if command_id.sequence:
            raise SessionExpired(f"the namespace {namespace!r} has no such session: it may be closed or expired")
        return None

    def _may_begin_later(self, command_id: CommandId) -> bool:
        """Could the command's session be opened by an entry that this member has not applied yet?

        Not if the member has applied an entry of a later term.  That identifies a session lost in a recovery or a
        restore, whose index may be far beyond the end of the new log.
        """
        log = self._server.state.log
        applied = self._server.state.last_applied
        if command_id.session_index <= applied:
            return False
        is_loading_snapshot = not log.base_index <= applied <= log.last_index
        return is_loading_snapshot or command_id.session_term >= log.term_at(applied)
