"""This module runs one command or expiry in a leader's dry run (``evaluator.py``), and collects its effects.

House rule: beside what the method has written, returned, raised or published, the effects have none of its arguments.
"""

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

from trio_raft._calls.command_codec import method_in
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._errors import MethodFailed, NotDecoded, NotMigrated, Rejected, StorageError, text_of, twin_of
from trio_raft._log_text import log_text
from trio_raft._runtime.topics import applying
from trio_raft._server.applying.method_traceback import MethodTraceback, traceback_of_rejection, traceback_to_log
from trio_raft._server.applying.outbox import MessageOutbox
from trio_raft._server.raft.core.server import Server
from trio_raft._sqlite.database import Database
from trio_raft._sqlite.effects import Effects, recordable
from trio_raft._sqlite.migrations.lacking import lacked_by
from trio_raft._values.classes import type_of
from trio_raft.abc import Committed

if TYPE_CHECKING:
    from trio_raft._sqlite.machine import ReplicatedSQLite


class Run(NamedTuple):
    """How a command has ended in a dry run."""

    effects: Effects
    error: Rejected | None
    """What it has raised, with the original traceback."""


class MethodRunner:
    """Calls the program's methods so that nobody gets their messages or notifications.  Raises only StorageError."""

    def __init__(self, server: Server, machine: "ReplicatedSQLite", database: Database) -> None:
        self._server = server
        self._machine = machine
        self._database = database
        self.outcomes: OutcomeCodec[Any] = machine.__raft_declaration__.outcome_codec
        self._calls = machine._raft_other_builds().whole_calls  # noqa: SLF001
        self._outbox = MessageOutbox(server.config)
        self._topics: list[Hashable] = []
        self.last_traceback: MethodTraceback | None = None

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Collect what the block's methods publish and notify, in place of the node."""
        server = self._server
        applying.set(server.waiters.notify)
        object.__setattr__(self._machine, "_raft_outbox", self._outbox)
        server.waiters.record_topics(self._topics)
        try:
            yield
        finally:
            server.waiters.record_topics(None)
            object.__setattr__(self._machine, "_raft_outbox", server.messages.outbox)

    def command(self, entry: Committed[bytes]) -> Run:
        machine: Any = self._machine
        self.last_traceback = None
        try:
            if self._server.rollout.withheld:
                self._require_own_version(entry.command)
            call = self._decode(entry.command)
            decoded = Committed(entry.index, entry.term, call, entry.time, entry.version, entry._seed)  # noqa: SLF001
            # Not the instance's ``apply``, which the simulator replaces to watch the committed entries.
            result = type_of(machine).apply(machine, decoded)
        except Rejected as error:
            return self._rejected(entry, error)
        except StorageError:
            raise
        except Exception as error:  # No member differs if this one fails the command, even for lack of memory.
            return self._rejected(entry, failure_of(entry.command, error))
        of_none = self.outcomes.of_none
        outcome = of_none if of_none and result is None else self.outcomes.encode(result)
        return Run(self._effects(entry, outcome), None)

    def _rejected(self, entry: Committed[bytes], error: Rejected) -> Run:
        """In ``command``, a variable for the error would be in a cycle with its traceback, and keep the arguments."""
        effects = self._effects(entry, b"")
        outcome = (effects.record is None and lacked_by(error, self._machine)) or error
        self.last_traceback = traceback_of_rejection(outcome)
        return Run(effects._replace(outcome=self.rejection(outcome)), outcome)

    def _decode(self, call: bytes) -> Any:
        """Raises NotDecoded.  The leader refuses most such calls earlier, but may not know their sender's build yet."""
        try:
            return self._calls.decode(call)
        except ValueError as error:
            raise NotDecoded(f"{self._server.node_id} cannot decode the command: {log_text(error)}") from None

    def _require_own_version(self, call: bytes) -> None:
        """Raise NotMigrated if the command may write what the migration that waits would convert again (D3)."""
        name = method_in(call)
        if self._server.rollout.withholds(name):
            raise NotMigrated(f"the new code of {name} cannot run")

    def expiry(self, entry: Committed[None]) -> Effects:
        with self._outbox.expiring(entry.index, is_after_command=False):
            self._server.host.try_expire(entry.time, entry.index, entry.term)
        return self._effects(entry, b"")

    def rejection(self, error: Rejected) -> bytes:
        """Encode the outcome of a command that has raised ``error``, with the traceback if that is a bug."""
        if isinstance(error, MethodFailed) and (cause := error.__cause__) is not None:
            error = twin_of(error)
            error.__cause__ = traceback_to_log(cause, may_quote=self._machine.logs_arguments)
        return self.outcomes.encode_rejection(error, is_outlined=True)

    def _effects(self, entry: Committed[Any], outcome: bytes) -> Effects:
        record = self._database.take_record(entry)
        if not self._outbox.steps and not self._topics:
            return Effects(outcome, record)
        messages = [(each.topic, each.data, each.position[2]) for each in self._outbox.take(entry.index)]
        topics = () if record is None or not self._topics else recordable(self._topics)
        self._topics.clear()
        has_data = any(data for _, data, _ in messages)  # A class that never publishes may have no codec.
        outline = self._machine.__raft_declaration__.message_codec.outline if has_data else ""
        return Effects(outcome, record, messages, topics, outline)


def failure_of(call: bytes, error: Exception) -> MethodFailed:
    """The rejection of an encoded command for an error that ``Replicated.apply`` has not turned into one."""
    failure = MethodFailed(method_in(call) or "a command", type(error).__name__, text_of(error))
    failure.__cause__ = error
    return failure
