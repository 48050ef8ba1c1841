"""The checksums of outcomes, their record, their comparison on the leader, and the kept digests."""

import random
import zlib
from array import array
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from tests.support.extent import seeds
from tests.tasks.parts import N2, N3
from trio_raft._calls.method_results import MethodResult
from trio_raft._errors import LogCorrupt, Rejected
from trio_raft._server.divergence import digests, outcomes, replay_record
from trio_raft._server.divergence.digests import Digest, Digests, indexes_in, report_key
from trio_raft._server.divergence.mismatches import REMEMBERED_SECONDS, UNDECIDED_SECONDS, Mismatches
from trio_raft._server.divergence.outcomes import UNKNOWN, OutcomeChecksums
from trio_raft._server.divergence.replay_record import RecordedState, ReplayRecord, note_of_changes
from trio_raft._types.entry import LogPosition
from trio_raft._values.digest_parts import Part, packed
from trio_raft.abc import Committed
from trio_raft.events import OutcomesDiffer
from trio_raft.testing._world.environment import VirtualClock

RESULTS = [
    (None, 0),
    (0, 1),
    (-3, UNKNOWN - 2),
    (1 << 32, 2),
    ("text", zlib.crc32(b"text")),
    ("\ud800", zlib.crc32(b"?")),
    (b"data", zlib.crc32(b"data")),
    (MethodResult("pay", b"paid"), zlib.crc32(b"paid")),
    ([1], zlib.crc32(b"[1]")),
    (Rejected, zlib.crc32(b"Rejected")),
]
"""Each with its checksum, which members of other releases compute too."""


class Machine:
    """Applies random commands, and notes in plain dicts what ``OutcomeChecksums`` must know of them."""

    def __init__(self, chance, *, notes_changes):
        self.outcomes = OutcomeChecksums()
        self.changes = {}
        self.results = {}
        self._chance = chance
        self._notes_changes = notes_changes
        self._watched = self.outcomes.watching(self._run, lambda each: repr(each).encode(), notes_changes=notes_changes)

    def apply(self, index):
        result, self.results[index] = self._chance.choice(RESULTS)
        self.changes[index] = 1 if result is Rejected and not self._notes_changes else 0
        with pytest.raises(Rejected) if result is Rejected else nullcontext():
            assert self._watched(Committed(index, 1, result)) is result

    def _run(self, entry):
        if entry.command is Rejected:
            raise Rejected("no")
        if self._notes_changes:
            change, self.changes[entry.index] = self._chance.choice([(7, 7), (UNKNOWN - 1, UNKNOWN - 1), (UNKNOWN, 0)])
            self.outcomes.note_change(entry.index, change)
        return entry.command

    def checksum(self, first, last):
        indexes = range(first, last + 1)
        return zlib.crc32(
            array("I", [each.get(index, 0) for each in (self.changes, self.results) for index in indexes])
        )


@pytest.mark.parametrize("notes_changes", [False, True])
@pytest.mark.parametrize("seed", seeds(1, 20))
def test_spans_have_each_applied_entry_once(seed, notes_changes, monkeypatch):
    monkeypatch.setattr(outcomes, "KEPT", 1500)
    chance = random.Random(seed)
    machine = Machine(chance, notes_changes=notes_changes)
    kept = machine.outcomes
    applied = 0
    for batch in range(120):
        if batch == 20:
            applied += 3
            kept.begin_after(applied)
            assert kept.checksum(applied, applied) is None
        first = applied + 1
        applied += chance.choice([1, 2, 300])
        kept.begin_batch(applied)
        for index in sorted({first, applied}):
            machine.apply(index)
        assert kept.next_span(applied) == (first, applied, machine.checksum(first, applied))
        assert kept.next_span(applied) is None
        if batch % 10 == 0:
            assert kept.checksum(kept.first, applied) == machine.checksum(kept.first, applied)
    assert 400 < applied - kept.first < 3 * outcomes.KEPT


def test_a_checksum_of_zero_is_reported_like_any_other():
    kept = OutcomeChecksums()
    kept.begin_batch(1)
    result = (zlib.crc32(bytes(4)) ^ 0x6DD90A9D) - 1  # The CRC-32 of these four bytes is 0.
    kept.watching(lambda _entry: result, bytes, notes_changes=False)(Committed(1, 1, None))
    assert kept.next_span(1) == (1, 1, 0)


def test_a_batch_of_any_size_has_room():
    machine = Machine(random.Random(0), notes_changes=True)
    for index in [*range(1, 1100), 5000]:
        machine.outcomes.begin_batch(index)
        machine.outcomes.note_change(index, index)
    assert list(machine.outcomes.changes(4999, 5000)) == [0, 5000]


@pytest.mark.parametrize("notes_changes", [False, True])
def test_a_replay_is_checked_and_not_reported(notes_changes):
    for seed in range(30):
        machine = Machine(random.Random(seed), notes_changes=notes_changes)
        checked = {}
        machine.outcomes.begin_after(1)
        machine.outcomes.check_replay(3, checked.__setitem__)
        machine.outcomes.begin_batch(4)
        for index in 2, 3, 4:
            machine.apply(index)
        assert checked == {2: machine.changes[2], 3: machine.changes[3]}
        assert machine.outcomes.next_span(2) is None
        assert machine.outcomes.next_span(4) == (4, 4, machine.checksum(4, 4))


def test_a_machine_has_a_state_after_a_command_or_a_snapshot():
    machine = Machine(random.Random(0), notes_changes=False)
    assert not machine.outcomes.has_state
    machine.outcomes.begin_after(1)
    assert machine.outcomes.has_state
    machine.outcomes.begin_after(0)
    machine.outcomes.begin_batch(1)
    assert not machine.outcomes.has_state
    machine.apply(1)
    assert machine.outcomes.has_state


# ------------------------------------------------------------------------------------------ the record


def record_of(notes):
    def read(*, appended):
        assert appended, "a crash may tear the last note"
        return notes

    return ReplayRecord.read(SimpleNamespace(read=read))


def known_changes(record):
    changes = {index: record.change_at(index) for index in range(record.last.index + 3)}
    return {index: change for index, change in changes.items() if change != UNKNOWN}


@pytest.mark.parametrize("seed", seeds(2, 20))
def test_the_record_matches_a_dict(seed, monkeypatch):
    """Its notes may overlap, leave gaps and change the scheme."""
    monkeypatch.setattr(replay_record, "MAX_ENTRIES", 12)
    chance = random.Random(seed)
    notes = []
    expected = {}
    last = 0
    scheme = 1
    for step in range(1, 60):
        if step % 15 == 0:
            scheme = 3 - scheme
            expected = {}
        first = max(1, last + 1 + chance.choice([0, 0, -1, -3, 1, 2, 14]))
        changes = array("I", chance.sample(range(1000), chance.randint(1, 4)))
        last = first + len(changes) - 1
        notes.append(note_of_changes(LogPosition(last, step), changes, scheme))
        expected = {index: each for index, each in expected.items() if last - 12 < index < first}
        expected.update(enumerate(changes, first))
        record = record_of(notes)
        assert (known_changes(record), record.last, record.scheme) == (expected, LogPosition(last, step), scheme)
        assert record_of(record.notes()) == record
        through = last - chance.randint(-2, 6)
        record.forget_through(through)
        assert known_changes(record) == {index: each for index, each in expected.items() if index > through}


def test_the_recorded_state_is_kept_until_its_entry_is_forgotten():
    state = RecordedState(LogPosition(5, 2), Digest("1", "ab", {b"income": Part(b"hashed", is_optional=True)}), code=9)
    for through, expected in (4, state), (5, None), (6, None):
        record = record_of([state.note()])
        record.forget_through(through)
        assert record_of(record.notes()) == ReplayRecord(state=expected)


def test_a_note_without_a_scheme_has_checksums_of_the_first():
    changes = array("I", [7])
    assert record_of([(0, 5, 2, zlib.compress(changes))]) == ReplayRecord(LogPosition(5, 2), changes, scheme=1)


def test_a_damaged_record_checks_nothing(caplog):
    def read(*, appended):
        raise LogCorrupt(Path("replay.notes"), offset=0, index=0, problem="a wrong checksum")

    assert ReplayRecord.read(SimpleNamespace(read=read)) == ReplayRecord()
    assert "replay.notes is damaged" in caplog.text


# ------------------------------------------------------------------------------------------ the leader's comparison


class Leader:
    """It has the outcomes of the entries 3 to 20."""

    def __init__(self):
        self.outcomes = OutcomeChecksums()
        self.outcomes.begin_after(2)
        self.outcomes.begin_batch(20)
        self.events = []
        self.mismatches = Mismatches(self.outcomes, VirtualClock(), self.events.append)

    def hear_of_difference(self, member):
        self.mismatches.compare(member, (4, 6, 1), 20)


@pytest.mark.real_clock
async def test_a_span_is_compared_once_the_leader_has_applied_it():
    leader = Leader()
    for span in None, (1, 2, 1), (3, 4, leader.outcomes.checksum(3, 4)), (5, 7, 1), (8, 9, 1):
        leader.mismatches.compare(N2, span, 6)
    leader.mismatches.compare(N3, None, 7)
    assert leader.events == []
    leader.mismatches.compare(N2, None, 7)
    assert leader.events == [OutcomesDiffer(N2, 5, 7)]


async def test_a_lasting_mismatch_is_published_once_and_compared_ever_more_rarely(autojump_clock, nursery):
    async def note_comparisons():
        while len(times) < 10:
            await leader.mismatches.wait_until_due()
            times.append(trio.current_time())

    leader = Leader()
    times = []
    nursery.start_soon(note_comparisons)
    for second in [*range(1, 15), 17, 18]:
        await trio.sleep_until(second)
        leader.hear_of_difference(N2)
    assert times == [1, 2, 4, 8, 17]
    assert leader.events == [OutcomesDiffer(N2, 4, 6)]


@pytest.mark.parametrize(
    ("index", "seconds"), [(5, UNDECIDED_SECONDS), (6, REMEMBERED_SECONDS), (7, REMEMBERED_SECONDS)]
)
async def test_a_mismatch_ends_sooner_after_a_comparison_that_includes_it(mock_clock, index, seconds):
    leader = Leader()
    for member in N3, N2, N2:
        mock_clock.jump(10)
        leader.hear_of_difference(member)
    leader.mismatches.note_compared({N2: True}, index)
    mock_clock.jump(seconds - 1)
    assert N2 in leader.mismatches.current()
    mock_clock.jump(2)
    assert N2 not in leader.mismatches.current()


@pytest.mark.real_clock
async def test_a_mismatch_ends_at_once_when_different_states_have_become_equal():
    leader = Leader()
    leader.hear_of_difference(N2)
    for is_equal in True, True, False, False:
        leader.mismatches.note_compared({N2: is_equal}, 6)
        assert leader.mismatches.current()[N2].has_equal_state is is_equal
    leader.mismatches.note_compared({N2: True}, 6)
    assert leader.mismatches.current() == {}


# ------------------------------------------------------------------------------------------ digests


def test_the_newest_digests_are_kept():
    kept = Digests()
    assert (kept.newest(), kept.is_busy) == ((0, None), False)
    for index in range(1, 8):
        for digest in None, Digest("1", str(index)):
            kept.note(index, digest)
            assert (kept.newest(), kept.is_busy) == ((index, digest), digest is None)
        assert list(kept.by_index) == list(range(1, index + 1))[-digests.KEPT :]


def test_a_state_that_is_being_copied_or_waits_for_its_hash_counts_as_work():
    copying = Digests()
    copying.copying_at = 5
    waiting = Digests()
    waiting.captured.append((5, "state"))
    assert copying.is_busy
    assert waiting.is_busy


def test_a_report_omits_too_many_parts_and_tells_their_names(monkeypatch):
    monkeypatch.setattr(digests, "MAX_PARTS", 2)
    for data, types, fits in (1, 0, True), (2, 2, True), (3, 0, False), (1, 3, False):
        parts = {bytes([key]): Part(b"hashed", False, is_of_type=key >= data) for key in range(data + types)}
        digest = Digest("1", "ab", parts, "names")
        assert (digest.text, digest.reported_parts) == (("1:ab", packed(parts)) if fits else ("1/names:ab", b""))


def test_only_digests_by_the_same_rules_are_found():
    assert indexes_in([report_key(5), "6", "7/0", report_key("x"), report_key(8)]) == [5, 8]
