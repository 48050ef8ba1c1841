"""Runs a program without a node: on a plain object, or with its methods on a plain connection of ``sqlite3``.

Only what the manual promises of every call is imitated.  Arguments and results are copies, an exception other than
``Rejected`` arrives as ``MethodFailed``, and a database's command is a transaction.
"""

import copy
import functools
import sqlite3
from contextlib import closing, contextmanager, nullcontext

import trio_raft
from tests.corpus.program import FEED, SUBSCRIBER, TIME, Record, Script, follow, is_database, note_updates
from trio_raft import testing
from trio_raft.testing._world.sqlite_clock import replace_clock


@functools.cache
def run(program):
    record = Record()
    with opened(program.MACHINE) as plain:
        plain.switch(program.MACHINE)
        play(program, program.use, plain, record)
    return record.lines


def count_calls(program):
    return sum(not line.startswith((FEED, SUBSCRIBER)) for line in run(program))


def run_next(program):
    """What a deploy and ``use_next`` observe.  The second version runs all calls, so its own code makes its state."""
    record = Record()
    with opened(program.NEXT) as plain:
        plain.switch(program.MACHINE)
        play(program, program.use, plain, Record())
        for _ in range(2):  # With one new member, and with two.
            play(program, program.use, plain, record, is_in_deploy=True)
        plain.switch(program.NEXT)
        play(program, program.use_next, plain, record)
    return record.lines


def play(program, use, plain, record, *, is_in_deploy=False):
    script = Script(use, record, is_in_deploy=is_in_deploy)
    for call in script:
        script.answer(plain.call(call))
        if hasattr(program, "SUBSCRIPTION"):
            _, *topics = program.SUBSCRIPTION
            note_updates([each for each in plain.take_messages() if each.topic in topics], record)
        if isinstance(call, trio_raft.Command) and not is_in_deploy:
            follow(program, plain.entry_of(call), record)


@contextmanager
def opened(machine_class):
    if not is_database(machine_class):
        yield PlainObject(machine_class())
        return
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        yield PlainDatabase(machine_class, db)


class PlainObject:
    def __init__(self, machine):
        self._machine = machine
        self._index = 0
        self._taken = 0
        self._caller_class = type(machine)
        self._set_version(1)

    def switch(self, machine_class):
        """Take the version of this class."""
        self._caller_class = machine_class
        if machine_class.state_version > self._machine.state_version:
            self._switch_to(machine_class.state_version)

    def call(self, call):
        name = type(call).__name__
        # The second version may have dropped the method.
        method = getattr(self._machine, name, None) or self._dropped_method(name)
        arguments = copy.deepcopy(vars(call))
        self._index += 1
        self._machine.entry = self.entry_of(call)
        try:
            with self._transaction():
                return copy.deepcopy(method(**arguments))
        except trio_raft.Rejected as refusal:
            return refusal
        except Exception as error:
            return trio_raft.MethodFailed(name, type(error).__name__, str(error))

    def take_messages(self):
        messages = testing.published(self._machine)[self._taken :]
        self._taken += len(messages)
        return messages

    def entry_of(self, call):
        return trio_raft.Committed(self._index, 1, call, TIME, self._machine.state_version)

    def _dropped_method(self, name):
        return vars(self._caller_class)[name].function.__get__(self._machine)

    def _switch_to(self, version):
        entry = trio_raft.Committed(self._index, 1, None, TIME, version)
        self._machine.entry = entry
        with self._transaction():
            self._machine.switch_version(entry)
        self._set_version(version)

    def _set_version(self, version):
        vars(self._machine)["state_version"] = version

    def _transaction(self):
        return nullcontext()


class PlainDatabase(PlainObject):
    def __init__(self, machine_class, db):
        # The class statement would refuse another ``db``.  The other two make a decorated method a plain one.
        plain_class = type(machine_class.__name__, (machine_class,), {})
        plain_class.db = db
        plain_class._raft_checking = trio_raft.Replicated._raft_checking
        plain_class._raft_as_transaction = trio_raft.Replicated._raft_as_transaction
        super().__init__(plain_class(":memory:"))
        self._db = db
        replace_clock(db, lambda: TIME)
        self._machine.connection_opened(db)

    def _switch_to(self, version):
        for reached in range(self._machine.state_version + 1, version + 1):
            self._db.executescript(self._machine.migrations[reached - 2])
            super()._switch_to(reached)

    @contextmanager
    def _transaction(self):
        self._db.execute("begin")
        with self._db:
            yield
