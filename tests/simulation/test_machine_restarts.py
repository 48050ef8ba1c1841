"""``check_machine`` restarts machines with their own storage, and encodes commands and outcomes."""

import functools
import json
import math
import sqlite3
import tempfile
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.box_office import BoxOffice, Buy, Hold
from trio_raft import Rejected, StateMachine
from trio_raft.testing import MachineCheckFailed, check_machine

LOCKS = [("ann", 2.5), ("bob", 3600.0), ("cy", 3600.0), ("dan", 60.0), ("eve", 600.0)]


class Lock(StateMachine[tuple[str, float], None]):
    """Correct."""

    same_thread = False

    def __init__(self, path):
        self.db = sqlite3.connect(path, check_same_thread=self.same_thread)
        self.db.execute("pragma synchronous = off")
        self.db.execute("create table if not exists lock as select null owner, null ends, 0 grants, 0 applied")

    def node_closed(self):
        self.db.close()

    def get(self, column):
        return self.db.execute(f"select {column} from lock").fetchone()[0]

    def applied_index(self):
        return self.get("applied")

    def commit(self, index, _method):
        self.db.execute("update lock set applied = ?", (index,))
        self.db.commit()

    def apply(self, entry):
        owner, seconds = entry.command
        if self.get("owner"):
            raise Rejected("taken")
        self.db.execute("update lock set owner = ?, ends = ?, grants = grants + 1", (owner, entry.time + seconds))
        self.commit(entry.index, "apply")

    def next_expiry(self):
        return self.get("ends") or math.inf

    def expire(self, _time, index):
        self.db.execute("update lock set owner = null, ends = null")
        self.commit(index, "expire")

    def snapshot(self):
        return [json.dumps([self.get(column) for column in ("owner", "ends", "grants")]).encode()]

    def restore(self, state):
        self.db.execute("update lock set owner = ?, ends = ?, grants = ?", json.loads(b"".join(state)))
        self.commit(state.index, "restore")


def without_index(faulty):
    class WithoutIndex(Lock):
        def commit(self, index, method):
            super().commit(self.get("applied") if method == faulty else index, method)

    return WithoutIndex


def index_first(faulty):
    class IndexFirst(Lock):
        def commit(self, index, method):
            if method == faulty:
                row = [self.get(column) for column in ("owner", "ends", "grants")]
                self.db.rollback()
                super().commit(index, method)
                self.db.execute("update lock set owner = ?, ends = ?, grants = ?", row)
            super().commit(index, method)

    return IndexFirst


class CountsInMemory(Lock):
    calls = 0

    def apply(self, entry):
        super().apply(entry)
        self.calls += 1


class ChangesBeforeRejecting(Lock):
    def apply(self, entry):
        self.db.execute("update lock set grants = grants + 1")
        super().apply(entry)


class NextIndex(Lock):
    def commit(self, index, method):
        super().commit(index + 1, method)


class ConnectsEarly(Lock):
    same_thread = True


class ConnectsEarlyForThread(ConnectsEarly):
    runs_in_thread = True


class ExpiresWithoutIndex(Lock):
    """Correct: the node remembers where it has called this."""

    def expire(self, time):
        super().expire(time, self.get("applied"))


class CommitsRarely(Lock):
    """Correct."""

    def commit(self, index, _method):
        self.db.execute("update lock set applied = ?", (index,))
        if index % 4 == 0:
            self.db.commit()


@dataclass
class Names(StateMachine[tuple[str, float], None]):
    """Correct, with a connection for each call."""

    path: Path

    @contextmanager
    def connected(self):
        with closing(sqlite3.connect(self.path)) as db, db:
            db.execute("create table if not exists names (name)")
            db.execute("create table if not exists meta (key primary key, value)")
            yield db

    def applied_index(self):
        with self.connected() as db:
            return db.execute("select max(value) from meta").fetchone()[0] or 0

    def apply(self, entry):
        with self.connected() as db:
            db.execute("insert into names values (?)", entry.command[:1])
            db.execute("replace into meta values ('index', ?)", (entry.index,))


class Autocommits(Names):
    @contextmanager
    def connected(self):
        with super().connected() as db:
            db.isolation_level = None
            yield db


class InFile(StateMachine[tuple[str, float], int]):
    """Correct, with no state in its attributes."""

    def __init__(self, path):
        path.mkdir(exist_ok=True)
        self.file = path / "names.json"

    def load(self):
        return json.loads(self.file.read_text()) if self.file.exists() else (0, [])

    def save(self, text):
        self.file.with_suffix(".new").write_text(text)
        self.file.with_suffix(".new").replace(self.file)

    def applied_index(self):
        return self.load()[0]

    def apply(self, entry):
        names = [*self.load()[1], entry.command[0]]
        self.save(json.dumps([entry.index, names]))
        return len(names)


class Overwrites(InFile):
    def save(self, text):
        self.file.write_text(text)


@pytest.fixture(autouse=True)
def no_files_are_left(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    yield
    assert list(tmp_path.iterdir()) == []


@pytest.mark.gate_cases(4)
@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("machine", "number", "message"),
    [
        (without_index("apply"), 1, "apply.. does not store entry.index"),
        (without_index("expire"), 2, "'bob' after a restart.*expire.. does not store its index"),
        (without_index("restore"), 1, "restore.. does not store state.index"),
        (index_first("apply"), 1, "crash during apply.*not stored in the same transaction"),
        (index_first("expire"), 1, "crash during expire.*not stored in the same transaction"),
        (index_first("restore"), 1, "crash during restore.*not stored in the same transaction"),
        (Autocommits, 1, "crash during apply.*not stored in the same transaction"),
        (CountsInMemory, 1, "calls: 0 after a restart, 1 without.*only in memory"),
        (ChangesBeforeRejecting, 2, "rejected, but leaves uncommitted changes.*grants"),
        (ConnectsEarly, 1, "calls restore.. in a thread.*Set runs_in_thread"),
        (ConnectsEarlyForThread, 1, "calls apply.. in a thread.*not in __init__"),
        (NextIndex, 1, "applied_index.. is 2 after entry 1"),
        (Overwrites, 1, "a start after a crash raised.*JSONDecodeError.*rename"),
    ],
)
def test_mistake_is_named(machine, number, message):
    """Each usual mistake of a machine with its own storage is found at its first command, and named (S8)."""
    with pytest.raises(MachineCheckFailed, match=f"(?s){message}") as caught:
        check_machine(machine, LOCKS)
    assert caught.value.number == number


def lock_without_path():
    return Lock(":memory:")


@pytest.mark.gate_cases(2)
@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
@pytest.mark.parametrize(
    "machine",
    [pytest.param(Lock, marks=pytest.mark.soak), ExpiresWithoutIndex, CommitsRarely, Names, lock_without_path],
)
def test_correct_machine_passes(machine):
    """A correct machine passes, however it stores its state (S8)."""
    check_machine(machine, [("expires at once", -1.0), *LOCKS])


@pytest.mark.real_clock
@pytest.mark.soak
def test_box_office_passes():
    """A whole machine on SQLite passes, with rejections and expiry (S8)."""
    commands = [Buy("a", "ann"), Hold("a", "ann", 1.5), Hold("a", "bob"), Buy("a", "ann"), Hold("a", "bob")]
    check_machine(BoxOffice, [*commands, Buy("a", "bob"), Hold("b", "cy", math.nan), Hold("a", "cy")])


@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
def test_state_that_cannot_be_seen():
    """A warning says if only results could be compared."""
    with pytest.warns(UserWarning, match="compared only results.*define __eq__"):
        check_machine(InFile, LOCKS)


@dataclass(eq=False)
class Note:
    text: str

    @functools.cached_property
    def urgent(self):
        return True


class Notes(StateMachine[Note, int]):
    def apply(self, entry):
        if not entry.command.text:
            raise Rejected(slice(3))
        return entry.command.text


@pytest.mark.real_clock
def test_command_that_changes():
    """A command with an attribute that the log does not hold, such as a cached one, is reported."""
    note = Note("a")
    assert note.urgent
    with pytest.raises(MachineCheckFailed, match=r"command\.urgent: True when sent, missing on arrival"):
        check_machine(Notes, [note])


@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
@pytest.mark.parametrize(("text", "message"), [("a", "declared type"), ("", r"slice\(None, 3, None\) when sent")])
def test_outcome_that_does_not_travel(text, message):
    """A warning names a result or a rejection that a client would not get."""
    with pytest.warns(UserWarning, match=f"(?s)command 1 of 1.*clients get another outcome.*{message}"):
        check_machine(Notes, [Note(text)])
