"""A replay of a record gives exactly the database that the recorded command has left, for drawn commands.

the leader     records each command, and keeps its run
a follower     only replays: at other indexes and times, with restarts, and without the program's functions
a plain run    has no recorder.  It must see and write the same as the leader, if the command is tame
"""

import sqlite3
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from random import Random

import pytest

import trio_raft
from tests.sqlite.drawn_commands import DrawnCommand, DrawnSchema
from tests.support.extent import seeds
from trio_raft._sqlite.connections.player import replay
from trio_raft._sqlite.connections.record import read_record
from trio_raft._sqlite.connections.recorder import Recorder
from trio_raft.abc import Committed

COMMANDS = 25

_TABLES = "select name, sql from sqlite_master where type = 'table' and rootpage and name not glob '_trio_raft*'"


class Member:
    """A database that runs one function after the other as its commands."""

    def __init__(self, path, script):
        self.command = None
        """The running command; None in a replay, so that a call of the program's functions fails."""
        self.kind = type("Drawn", (trio_raft.ReplicatedSQLite,), {"migrations": [script]})
        self.kind.connection_opened = self.define_functions
        self.path = path
        self.open()

    def open(self):
        self.machine = self.kind(self.path)
        self.db = self.machine.db
        self.writer = self.machine._raft_database.writer
        self.db.run("pragma synchronous = off")

    def close(self):
        self.machine.node_closed()

    def define_functions(self, db):
        member = self

        class Mix:
            def __init__(self):
                self.total = member.command.random.random()

            def step(self, value):
                self.total += 1 / member.command.random.randrange(60)
                return object()

            def value(self):
                return self.total

            inverse = step
            finalize = value

        db.create_function("noise", 0, lambda: self.command.random.randrange(1000))
        db.create_function("flaky", 0, lambda: self.command.value() if self.command.chance(0.9) else 1 / 0)
        db.create_function("peek", 0, lambda: db.execute("select count(*) + noise() from log").fetchone()[0])
        db.create_function("note", 0, lambda: self.command.note())  # noqa: PLW0108
        db.create_function("twice", 1, lambda value: repr(value)[:9] * 2, deterministic=True)
        db.create_aggregate("mix", 1, Mix)
        db.create_window_function("slide", 1, Mix)
        db.create_collation("backwards", lambda one, other: (one < other) - (one > other))

    def run(self, index, time, call):
        """Returns the class of the error of the command or of its commit, or None."""
        try:
            self.writer.command(Committed(index, 1, None, time), call, call)
        except (trio_raft.StorageError, MemoryError, AssertionError):
            raise
        except Exception as error:
            return type(error)
        return None

    def record(self, index, time):
        """Run ``command``.  Returns the class of its error, and its record."""
        recorders = []

        def call():
            recorders.append(Recorder(self.db))
            self.command()

        error = self.run(index, time, call)
        return error, recorders[-1].record()

    def dump(self):
        """Everything in the file, with rowids, types, sequences, statistics and shadow tables."""
        db = self.db
        rows = db.run("select type, name, sql from sqlite_master order by name")
        rows += db.run("pragma user_version") + db.run("pragma application_id")
        for name, sql in db.run(f"{_TABLES} order by name"):
            rowid = "" if "without rowid" in sql.lower() else "_rowid_,"
            rows += db.run(f'select ?, {rowid} * from "{name}" not indexed', [name])
        return list(map(repr, rows))


@contextmanager
def adapters_of_plain_types():
    """These must not be applied a second time by a replay."""
    sqlite3.register_adapter(str, lambda text: f"{text}!" if text.startswith("0.") else text)
    sqlite3.register_adapter(int, lambda number: hex(number) if number >= 2**63 else number)
    try:
        yield
    finally:
        for kind in (str, int):
            del sqlite3.adapters[kind, sqlite3.PrepareProtocol]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(12, 600))
def test_a_replay_gives_the_recorded_database(path, seed):
    random = Random(seed)
    is_tame = seed % 2 == 0
    script = DrawnSchema(seed, is_tame=is_tame).script()
    draw = partial(DrawnCommand, is_tame=is_tame, has_virtual_tables="fts5" in script)
    steps = 0
    with ExitStack() as stack:
        leader, follower, plain = (
            stack.enter_context(closing(Member(each, script))) for each in (":memory:", path, ":memory:")
        )
        if seed % 5 < 1:
            stack.enter_context(adapters_of_plain_types())
        for index in range(1, COMMANDS + 1):
            time = 1e9 + index * 1.234
            secret = random.random()
            leader.command = draw(leader.db, secret)
            error, record = leader.record(index, time)
            if error is None and record:
                steps += len(list(read_record(record)[1]))
                if random.random() < 0.05:
                    follower.close()
                    follower.open()
                with follower.writer.batch():
                    follower.run(2 * index, 6.0, lambda: None)
                    assert follower.run(2 * index + 1, 7.0, partial(replay, follower.db, record)) is None
            assert leader.dump() == follower.dump()
            if is_tame:
                plain.command = draw(plain.db, secret)
                assert error == plain.run(index, time, plain.command)
                assert repr(leader.command.seen) == repr(plain.command.seen)
                assert leader.dump() == plain.dump()
    assert steps > COMMANDS
