"""What a restart learns from ``MachineNotes``, after a power cut or a full disk (S8)."""

import errno
import math
import random
from pathlib import Path
from types import SimpleNamespace

import msgpack
import pytest

from tests.support.extent import seeds
from trio_raft import StorageError, StorageFull
from trio_raft._calls.session_table import NO_RESULT, SessionTable, encode_lifetime
from trio_raft._errors import _no_descriptors
from trio_raft._server.applying import machine_notes
from trio_raft._server.applying.history import MachineHistory
from trio_raft._server.applying.machine_notes import MachineNotes
from trio_raft._types.entry import LogPosition

FULL = StorageFull(Path("disk"), 1)
RESULT = b"\0result"
REJECTION = b"\1rejection"
ROOM = 40


class Disk:
    """Stands in for ``NotesFile``, and for the database that carries outcomes."""

    def __init__(self, durable=(), carried=b""):
        self.durable = list(durable)
        self.cached = []
        self.carried = carried
        self.error = None
        self.may_be_torn = True
        self.syncs = 0

    def read(self, *, appended):
        assert appended
        return self.durable

    def append(self, *notes, sync):
        assert not self.may_be_torn
        self._begin_write()
        self.cached += notes
        if sync:
            self.replace(self.durable + self.cached)
        return len(msgpack.packb(notes))

    def replace(self, notes):
        self._begin_write()
        self.durable = notes
        self.cached = []
        self.syncs += 1
        return len(msgpack.packb(notes))

    def _begin_write(self):
        self.may_be_torn = self.error is not None
        if self.error is not None:
            raise self.error

    def carried_outcomes(self):
        return self.carried


class Member:
    """It has just started, and has one session."""

    def __init__(self, disk=None, *, stored=0, next_expiry=math.inf, has_expiry=False):
        self.disk = disk or Disk()
        self.host = SimpleNamespace(storage=self.disk)
        self.sessions = SessionTable()
        self.sessions.open(LogPosition(1, 2), encode_lifetime(60))
        self.history = MachineHistory(has_expiry=has_expiry)
        self.notes = MachineNotes(self.disk, self, self.history)
        self.affected_by = self.notes.load(stored, next_expiry)

    def after_power_cut(self, **machine):
        return Member(Disk(self.disk.durable, self.disk.carried), **machine)

    def apply(self, number, outcome, *, carries, acknowledged=0):
        command_id = 1, 2, number, acknowledged
        self.sessions.outcome(command_id, b"")
        self.sessions.keep(command_id, b"", outcome)
        if carries:
            self.notes.carry_outcome(command_id[:3], outcome)
        else:
            self.notes.note_outcome(command_id, outcome)

    def commit(self, room=ROOM):
        self.disk.carried = self.notes.before_commit(room)

    def outcome(self, number):
        return self.notes.outcome((1, 2, number, 0))


@pytest.mark.parametrize("carries", [False, True])
@pytest.mark.parametrize("seed", seeds(1, 10))
def test_unacknowledged_outcomes_survive_in_bounded_notes(seed, carries, monkeypatch):
    monkeypatch.setattr(machine_notes, "SPARE_BYTES", 50)
    draws = random.Random(seed)
    member = Member()
    outcomes = {}
    acknowledged = 0
    for number in range(1, 300):
        is_full = number < 150 and draws.random() < 0.2
        member.disk.error = FULL if is_full else None
        if member.notes.is_rewrite_due:
            member.notes.rewrite()
        acknowledged = max(acknowledged, number - draws.randint(1, 9))
        outcomes[number] = draws.choice([RESULT, REJECTION]) + b"%d" % number
        member.apply(number, outcomes[number], carries=carries, acknowledged=acknowledged)
        if carries:
            member.commit()
        member.notes.end_batch()
        assert len(member.disk.durable) < 30
        assert is_full or len(member.disk.carried) <= ROOM
        if carries or not is_full:
            restarted = member.after_power_cut()
            wanted = range(acknowledged + 1, number + 1)
            assert [restarted.outcome(each) for each in wanted] == [outcomes[each] for each in wanted]


def test_batch_syncs_once_and_only_for_outcomes_that_are_not_carried():
    member = Member(has_expiry=True)
    member.notes.rewrite()
    for first, carries, expected in [(0, True, 0), (10, False, 1), (20, True, 0)]:
        member.disk.syncs = 0
        member.notes.begin_batch(first, first + 10)
        for number in range(first + 1, first + 11):
            member.apply(number, RESULT, carries=carries, acknowledged=number - 1)
        member.commit()
        member.commit(room=len(member.disk.carried))
        member.notes.end_batch()
        assert (member.disk.syncs, member.notes.is_rewrite_due) == (expected, False)


@pytest.mark.parametrize("carries", [False, True])
@pytest.mark.parametrize("room", [0, ROOM])
def test_outcome_survives_a_second_restart_before_its_session_is_rebuilt(carries, room):
    member = Member()
    member.apply(1, RESULT, carries=carries)
    member.commit()
    member = member.after_power_cut(stored=5)
    member.sessions = SessionTable()
    member.notes.begin_batch(4, 5)
    if not carries:
        member.notes.rewrite()
    member.commit(room)
    for applied in (5, 6):
        restarted = member.after_power_cut(stored=5)
        assert restarted.outcome(1) == RESULT
        restarted.notes.begin_batch(applied, 9)
        assert restarted.outcome(1) == NO_RESULT


@pytest.mark.parametrize(
    ("noted", "carried", "expected"),
    [
        (RESULT, REJECTION, REJECTION),
        (REJECTION, RESULT, REJECTION),
        (RESULT, b"\0later", b"\0later"),
        (REJECTION, b"\1later", b"\1later"),
    ],
)
def test_carried_outcome_counts_unless_it_hides_a_rejection(noted, carried, expected):
    member = Member()
    member.apply(1, noted, carries=False)
    member.notes.end_batch()
    member.apply(1, carried, carries=True)
    member.commit()
    assert member.after_power_cut().outcome(1) == expected


def test_replay_that_accepts_a_rejected_command_replaces_its_note():
    member = Member()
    member.apply(1, REJECTION, carries=False)
    member = member.after_power_cut()
    member.apply(1, RESULT, carries=True)
    member.commit()
    assert member.after_power_cut().outcome(1) == RESULT


def test_only_its_own_commit_carries_the_outcome_of_a_running_command():
    member = Member()
    member.disk.carried = member.notes.before_early_commit((1, 2, 1), RESULT, ROOM)
    assert member.after_power_cut().outcome(1) == RESULT
    member.commit()
    assert member.after_power_cut().outcome(1) == NO_RESULT


@pytest.mark.parametrize(
    ("stored", "next_expiry", "expected"),
    [(3, 101, (7, 8)), (4, 101, (7, 8)), (2, 101, (2, 2)), (3, 100, (3, 3)), (3, 99, (3, 3)), (9, 101, (9, 9))],
)
def test_expiry_counts_as_stored_if_its_cause_is_and_it_is_no_longer_due(stored, next_expiry, expected):
    member = Member(has_expiry=True)
    member.notes.rewrite()
    member.notes.note_expiry((8, False), (7, 2, 100.0), 3)
    for _ in range(2):
        restarted = member.after_power_cut(stored=stored, next_expiry=next_expiry)
        assert (restarted.notes.stored_through, restarted.affected_by) == expected
        assert (restarted.notes.applied_index, restarted.history.expiries) == (stored, {(8, False): (7, 2, 100.0)})
        member.notes.rewrite()


@pytest.mark.parametrize(("stored", "complete_after"), [(9, 0), (10, 10)])
def test_restart_notices_entries_that_were_applied_without_notes(stored, complete_after):
    member = Member(has_expiry=True)
    member.notes.begin_batch(0, 9)
    for replayed in (4, 5):
        member = member.after_power_cut(stored=5, has_expiry=True)
        member.notes.begin_batch(0, replayed)
        member.notes.rewrite()
    assert member.after_power_cut(stored=stored).history.expiries_after == complete_after


def test_restart_knows_which_expiries_are_forgotten(monkeypatch):
    monkeypatch.setattr(machine_notes, "MAX_EXPIRIES", 2)
    member = Member(has_expiry=True)
    for index in (4, 5, 6, 7):
        member.notes.note_expiry((index, False), (index - 1, 2, 100.0), 3)
    member.notes.rewrite()
    history = member.after_power_cut().history
    assert (history.expiries_after, list(history.expiries)) == (5, [(6, False), (7, False)])


@pytest.mark.parametrize("error", [_no_descriptors(OSError(errno.EMFILE, "a test")), StorageError(Path(), "a", "test")])
def test_rewrite_that_fails_stays_due(error):
    member = Member()
    member.notes.begin_batch(0, 9)
    assert (member.notes.is_rewrite_due, member.notes.has_failed, member.disk.durable) == (False, False, [])
    member.history.has_sessions = True
    member.disk.error = error
    with pytest.raises(type(error)):
        member.notes.rewrite()
    assert (member.notes.is_rewrite_due, member.notes.has_failed) == (True, True)
