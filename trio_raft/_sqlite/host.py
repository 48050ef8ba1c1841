"""What a node does for a database: it claims the file, applies entries in transactions, and reads beside them.

After a switch, the leader logs the hash of the migrations that it has run.  A member with edited ones stops there.
The others take a snapshot, so that new code need not replay entries on the old tables.
"""

import hashlib
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import attrs

from trio_raft._calls.machine_types import Asking
from trio_raft._calls.versions import FIRST_FORMAT, FIRST_VERSION, Code
from trio_raft._classes import failed_switch
from trio_raft._classes.failures import is_of_this_host
from trio_raft._classes.host import ClassHost
from trio_raft._classes.machine import Replicated
from trio_raft._errors import CannotApply, StorageError
from trio_raft._log_text import with_log_text
from trio_raft._runtime.environment import Worker
from trio_raft._runtime.topics import applying
from trio_raft._server.machine.hooks import hooks_of
from trio_raft._server.machine.host import StorageUse
from trio_raft._sqlite.connections.script_text import normalized
from trio_raft._types.entry import LogIndex, Term, no_op_data_in
from trio_raft._values.method_calls import OperatorCommand
from trio_raft.abc import Committed

if TYPE_CHECKING:
    from trio_raft._runtime.pulse import Pulse
    from trio_raft._server.machine.host import BeforeCommit, ExtraTask, Propose, SqlNode, SqlRequest, Steps
    from trio_raft._server.machine.machine_thread import MachineThread
    from trio_raft._server.machine.stored_data import Claim, StoredData
    from trio_raft._server.raft.core.server import Server
    from trio_raft._server.trust.member_trust import Refusal
    from trio_raft._sqlite.machine import ReplicatedSQLite
    from trio_raft._sqlite.queries.caller_reads import DatabaseCallerReads
    from trio_raft._types.messages import Problem, ServerId

T = TypeVar("T")

_MIGRATIONS = b"migrations "
"""In a no-op entry.  A version follows, and the hash of the migrations that the leader has run up to it.

The hash is the SHA-256 of the JSON list of those scripts, as ``_trio_raft_migrations`` has them."""


class DatabaseHost(ClassHost):
    """Of a ``ReplicatedSQLite``."""

    may_block_loop = True
    may_end_at_placeholder = True
    workers = (Worker.QUERY, Worker.CERTIFICATES)
    """Both hold connections; the second runs ``own_storage``."""
    gather_seconds = 0.02
    """A transaction costs more than a command."""
    needs_snapshot_after_switch = False
    """No release that passes over a switch has a database.  And the hash of the migrations must be checked first."""
    prefers_switch_first = True
    """After a deploy that has stopped all members, a command without its guard would otherwise halt them all."""
    finds_unsaveable = False
    notes_changes = True
    checksum_scheme = 2
    """See ``changes.py``."""
    room_advice = (
        "Delete rows in batches of a few MB, because each needs its size free. Then run trio-raft backup on "
        "each member, which takes a snapshot. To shrink the file, stop one member at a time and run trio-raft vacuum"
    )
    _has_scripts = True

    def __init__(self, machine: "ReplicatedSQLite", *, has_own_digest: bool) -> None:
        has_own_switch = type(machine).switch_version is not Replicated.switch_version
        super().__init__(
            machine,
            machine.__raft_declaration__,
            has_own_digest=has_own_digest,
            has_own_switch=has_own_switch,
        )
        self._machine = machine
        self._accepts_replay: Callable[[LogIndex], bool] = lambda _index: False
        self._snapshot_due = LogIndex(0)
        """A snapshot should cover this entry.  The machine's thread raises it."""
        self._snapshot_wanted = LogIndex(0)
        self._has_migrated_tables = False
        self._refusal: Refusal | None = None
        """Of a rebuild with another SQLite or Python."""
        self._caller_reads: DatabaseCallerReads | None = None

    @property
    def sqlite_version(self) -> str:  # type: ignore[override]
        import sqlite3

        return sqlite3.sqlite_version

    # ------------------------------------------------------------------------------------ the start and the end

    async def claim(self, claim: "Claim", in_thread: Callable[[Callable[[], None]], Awaitable[None]]) -> None:
        """A file that may be torn is emptied, so that the node builds it again."""
        await in_thread(partial(self._claim, claim))

    def _claim(self, claim: "Claim") -> None:
        tried = self._migration_hash(type(self._machine).state_version)
        self._machine._raft_open().claim(claim, tried, has_hook=self._has_own_switch)

    async def require_readable(self, stored: "StoredData") -> None:
        """Also refuses to build the database again with another SQLite or Python."""
        from trio_raft._sqlite.file import old_triggers, runtimes
        from trio_raft._sqlite.migrations import guards

        version = type(self._machine).state_version
        commands = [each.method.name for each in self._declaration.commands.values()]
        self._earlier = await stored.run_blocking(Worker.JOURNAL, guards.EarlierClasses, stored, commands, version)
        await super().require_readable(stored)
        await stored.run_blocking(Worker.JOURNAL, self._earlier.note_commands)
        found = await runtimes.note_start(stored)
        if isinstance(found, int):
            self._snapshot_due = found
        else:
            self._refusal = found
        if self.guards_state:
            with_triggers = await old_triggers.note_start(stored, self._machine._raft_open().writer.db.format)
            self._snapshot_due = max(self._snapshot_due, with_triggers)
        self._accepts_replay = stored.accepts_replay

    def require_restorable(self, pieces: Iterable[bytes]) -> None:
        from trio_raft._sqlite.database import contents_of

        contents_of(pieces, type(self._machine).__name__, self._machine.migrations)

    def attach(self, server: "Server") -> None:
        from trio_raft._sqlite.file.runtimes import error_of
        from trio_raft._sqlite.queries.client_queries import DatabaseQueries
        from trio_raft._sqlite.queries.loop_reads import LoopReads
        from trio_raft._sqlite.queries.reads import DatabaseReads

        if self._refusal is not None:
            if server.is_alone or not self.guards_state:
                raise error_of(self._refusal)
            server.trust.refuse(self._refusal)
        database = self._machine._raft_open()
        self._on_loop = LoopReads(server, self._declaration, database.quick_readers(), self._machine._raft_view)
        self._reads = DatabaseReads(server, self._machine._raft_read, self._on_loop)
        self.client_queries = partial(DatabaseQueries, server, self._reads)
        server.snapshots.timing.spaces_small_snapshots = True
        server.snapshots.keeps_way_back = True
        super().attach(server)
        if self.guards_state:
            database.writer.note_change = server.outcomes.note_change
        database.check_rejection = self._require_guard

    def tasks(self, propose: "Propose") -> "list[ExtraTask]":
        own = [("quick queries", self._on_loop.end_turns)] if self._on_loop.methods else []
        return [*super().tasks(propose), *own]

    def detach(self) -> None:
        self._reads.close()
        if self._caller_reads is not None:
            self._caller_reads.close()

    def release(self) -> None:
        """An override of ``node_closed`` may not have called ours."""
        self._machine._raft_close()

    # ------------------------------------------------------------------------------------ entries and reads

    def batch(self) -> AbstractContextManager[None]:
        """Its entries share a transaction."""
        if self._caller_reads is not None:
            self._caller_reads.kept.release_unless_read()
        return self._machine._raft_open().batch()

    def reach(self, index: LogIndex) -> None:
        self._machine._raft_open().writer.reach(index)

    def carry_outcomes(self, before_commit: "BeforeCommit") -> None:
        self._machine._raft_open().writer.before_commit = before_commit

    def carries_outcomes(self) -> bool:
        return self._machine._raft_open().writer.carries_outcomes

    def carried_outcomes(self) -> bytes:
        return self._machine._raft_open().carried_outcomes

    def note_applied(self) -> None:
        due = self._snapshot_due
        if due > self._snapshot_wanted:
            self._snapshot_wanted = due
            if self._server.snapshots.are_automatic:
                self._server.snapshots.want(due)

    def _require_guard(self, entry: Committed[Any], rejection: Exception) -> None:
        """Raises CannotApply if an earlier class may have accepted the command."""
        if isinstance(entry.command, OperatorCommand):  # It is the same in every class.
            return
        database = self._machine._raft_open()
        method = self._declaration.commands[type(entry.command)].method
        _, sql = database.writer.db.mistake or (None, "")
        if sql and entry.version == type(self._machine).state_version:
            self._earlier.note_failure(method.name, sql, entry.version)
        missing = database.missing_guard(entry, rejection)
        if missing is None or self._accepts_replay(entry.index) or self._is_new_to_all(entry):
            return
        if self._earlier.may_have_accepted(method.name, sql, entry.version, missing):
            raise CannotApply(
                f"{method.title} needs version {missing.version} ({missing.problem}), but entry {entry.index} is of "
                f"version {entry.version}, and an earlier class may have accepted it",
                f"{missing.advice(method.title)}. If no member has accepted it, accept_replay={entry.index} rejects it",
            )

    def _is_new_to_all(self, entry: Committed[Any]) -> bool:
        """Has a lone node appended it after its migration failed?  Its class may well have no guards."""
        leadership = self._server.leadership
        is_own = leadership is not None and leadership.term == entry.term and not leadership.followers
        return is_own and bool(self._server.versions.failed_at)

    @contextmanager
    def during(self, entry: Committed[None]) -> Iterator[None]:
        with super().during(entry), self._machine._raft_open().hook(entry):
            yield

    def expire(self, time: float, index: LogIndex, term: Term) -> None:
        self._machine._raft_open().writer.persist(partial(super().expire, time, index, term))

    def capture_for_digest(self) -> object:
        return self._machine.state_digest()

    def remedy_for_damage(self) -> str:
        database = self._machine._raft_database
        if database is None or not database.readers.is_damaged:
            return ""
        return (
            f"Check the disk. Stop this member, move {self._machine._raft_path} away together with its -wal and -shm, "
            f"and start it again. Keep its data directory, from which it builds the database"
        )

    def own_storage(self) -> StorageUse | None:
        from trio_raft._storage.files import OsFiles

        database = self._machine._raft_database
        if database is not None:
            with suppress(Exception):  # Also of ``connection_opened``.  Commands and queries report such faults.
                return StorageUse(database.used_bytes(), OsFiles().free_bytes(database.writer.db.path))
        return None

    def is_fault_of_storage(self, error: Exception) -> bool:
        return isinstance(error, StorageError)

    def _is_of_host(self, error: Exception) -> bool:
        return super()._is_of_host(error) or self._machine._raft_open().writer.is_at_fault(error)

    def read(self, thread: "MachineThread", function: Callable[[Any], T]) -> Awaitable[T]:  # noqa: ARG002
        """Not in that thread, but beside it."""
        return self._reads.call(function, function.question if isinstance(function, Asking) else None)

    def caller_reads(self, server: "Server", pulse: "Pulse") -> "DatabaseCallerReads | None":
        from trio_raft._sqlite.queries.caller_reads import DatabaseCallerReads

        machine = self._machine
        database = machine._raft_database
        if database is not None:  # The node may have failed already.
            running = self._reads.running
            self._caller_reads = DatabaseCallerReads(server, pulse, database.readers, machine._raft_view, running)
        return self._caller_reads

    def hook_problems(self, member: "ServerId") -> "Iterable[Problem]":
        """Also reads that keep all others waiting."""
        return [*super().hook_problems(member), *self._reads.running.problems()]

    # ------------------------------------------------------------------------------------ the operator's SQL

    async def run_sql(self, node: "SqlNode", request: "SqlRequest") -> str:
        from trio_raft._sqlite.operator_sql.operator_requests import OperatorRequests

        machine = self._machine
        if not machine.allows_operator_sql:
            raise ValueError(f"{type(machine).__name__}.allows_operator_sql is False. Use the methods of the class")
        requests = OperatorRequests(self._server, lambda: machine._raft_open().writer, super().during, self._try_expiry)
        return await requests.answer(node, request)

    def _try_expiry(self, entry: Committed[None]) -> None:
        """Inside a trial: what the node would call after this entry.  Raises what the machine raises."""
        if hooks_of(self._machine).expiry:
            due = self._machine.next_expiry()
            if due is not None and due <= entry.time:
                self._expire(entry.time, entry.index, entry.term)

    # ------------------------------------------------------------------------------------ migrations

    def code(self) -> Code:
        code = super().code()
        return attrs.evolve(code, scripts=1 + int(self._migration_hash(code.announced)[:15], 16))

    def survive_switch(self, entry: Committed[None], error: Exception) -> bool:  # noqa: ARG002
        """The migration is rolled back, so the next entries would not find their tables."""
        return False

    def try_switch(self, entry: Committed[None]) -> "Steps[bytes]":
        """In one step, and in a transaction that is rolled back."""
        from trio_raft._sqlite.switching import problem_of

        yield from ()
        token = applying.set(lambda _topic: None)
        try:
            self.rehearse(entry)
        except Exception as error:  # Also a lasting fault of this host: the next leader may well have it, too.
            return failed_switch.record_of_failure(self._migration_hash(entry.version), problem_of(error))
        finally:
            applying.reset(token)
        return b""

    def rehearse(self, entry: Committed[None]) -> None:
        """A passing fault of this host is no reason to fail the deploy."""
        rehearse = partial(self._machine._raft_open().rehearse, entry, self._call_switch_version)
        try:
            rehearse()
        except Exception as error:
            if not isinstance(error, StorageError) and not is_of_this_host(error, has_second_format=True):
                raise
            rehearse()

    def switch_version(self, entry: Committed[None]) -> None:
        """Run the migrations up to the entry's version, and the program's ``switch_version``."""
        database = self._machine._raft_open()
        self._has_migrated_tables |= database.has_tables()
        database.switch(entry, self._call_switch_version)
        self.set_version(entry.version)

    def _call_switch_version(self, before: int, entry: Committed[None]) -> None:
        machine = self._machine
        in_force = machine.state_version
        object.__setattr__(machine, "state_version", before)
        try:
            with super().during(entry):
                machine.switch_version(entry)
        finally:
            object.__setattr__(machine, "state_version", in_force)

    def take_format(self, number: int, entry: Committed[None]) -> None:
        self._machine._raft_open().take_format(number, entry)

    def needs_first_switch(self) -> bool:
        """True if the database has had no table of the program since the node started."""
        database = self._machine._raft_database
        return database is not None and database.is_blank

    def record_of(self, version: int) -> bytes:
        """Of the recorded texts.  The class may have other line ends by now."""
        return _MIGRATIONS + b"%d %s" % (version, _hash_of(self._scripts_run(version)).encode())

    def _scripts_run(self, version: int) -> Sequence[str]:
        return self._machine._raft_open().scripts_run[: version - FIRST_VERSION]

    def check_record(self, record: bytes) -> None:
        data = no_op_data_in(record)
        super().check_record(record)
        if not data.startswith(_MIGRATIONS):
            return
        version = int(data.split()[1])
        if data != self.record_of(version):
            name = type(self._machine).__name__
            problem = f"one of the first {version - FIRST_VERSION} migrations of {name} was edited"
            advice = "Put back the text that the leader has run, and move this member's database away"
            if self._server.versions.format == FIRST_FORMAT:
                advice += ". To replay what trio_raft 0.6.0 has run, even the line ends must be the same"
            raise with_log_text(ValueError(f"{problem}. {advice}"))
        switches = [each for each in self._server.versions.switches if each.version <= version]
        follows_rows = len(switches) > 1 or self._has_migrated_tables  # The founding one does not.
        if switches and (follows_rows or not self._can_replay(version)):
            self._snapshot_due = max(self._snapshot_due, switches[-1].index)

    def _can_replay(self, version: int) -> bool:
        """False if the class no longer has the line ends with which its scripts have run."""
        pairs = zip(self._scripts_run(version), self._machine.migrations, strict=False)
        return all(done in (script, normalized(script)) for done, script in pairs)

    def _migration_hash(self, version: int) -> str:
        """Of the class's."""
        return _hash_of([normalized(each) for each in self._machine.migrations[: version - FIRST_VERSION]])


def _hash_of(scripts: Sequence[str]) -> str:
    return hashlib.sha256(json.dumps(scripts).encode()).hexdigest()
