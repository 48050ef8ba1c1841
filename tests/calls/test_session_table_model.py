"""The table of sessions, against a model without counters, checksums and series."""

import copy
import random

import attrs
import pytest

from tests.support.extent import seeds
from trio_raft import SessionExpired
from trio_raft._calls import session_table
from trio_raft._calls.command_codec import EXACT
from trio_raft._calls.session_table import (
    NO_RESULT,
    SHORT_COMMAND,
    SessionTable,
    checksum_of,
    encode_lifetime,
    encode_sessions,
    take_sessions,
    with_owner,
)
from trio_raft._types.entry import CommandId, EntryKind, LogPosition, in_session, log_time, make_entry

MAX_SESSIONS = 20
MAX_OUTCOMES = 16
MAX_IN_FLIGHT = 8
MAX_OUTCOME_BYTES = 24
TERM = 2
COMMANDS = [b"a", EXACT + b"a", b"b" * SHORT_COMMAND, b"c" * (SHORT_COMMAND + 1)]


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch):
    for name in ("MAX_SESSIONS", "MAX_OUTCOMES", "MAX_IN_FLIGHT", "MAX_OUTCOME_BYTES"):
        monkeypatch.setattr(session_table, name, globals()[name])
    monkeypatch.setattr(session_table, "MIN_SERIES_COMMANDS", 2)


@attrs.frozen
class Entry:
    index: int
    time: int
    id: CommandId
    command: bytes = b""
    outcome: bytes = NO_RESULT
    lifetime: int = 0
    owner: str = ""

    @property
    def data(self):
        return with_owner(encode_lifetime(self.lifetime), self.owner) if self.lifetime else self.command

    @property
    def record(self):
        data = in_session(self.id, self.data)
        time = log_time(self.time)
        return make_entry(index=self.index, term=TERM, kind=EntryKind.SESSION_COMMAND, data=data, time=time).record


@attrs.define
class Known:
    lifetime: int
    used: int
    owner: str
    through: int = 0
    kept: dict = attrs.Factory(dict)
    """The command and the outcome, by number."""


class Model:
    def __init__(self):
        self.sessions = {}

    def apply(self, entry):
        """Returns "applied", "refused", or the outcome of an earlier copy."""
        self.sessions = {key: each for key, each in self.sessions.items() if entry.time < each.used + each.lifetime}
        if entry.id.sequence:
            verdict = self._apply_command(entry)
        else:
            verdict = "applied"
            self.sessions.pop(entry.id[:2], None)
            if entry.lifetime:
                self.sessions[entry.index, TERM] = Known(entry.lifetime, entry.time, entry.owner)
        self._keep_bounds()
        return verdict

    def _apply_command(self, entry):
        known = self.sessions.get(entry.id[:2])
        if known is None:
            return "refused"
        known.used = entry.time
        known.through = max(known.through, entry.id.acknowledged_through)
        known.kept = {number: each for number, each in known.kept.items() if number > known.through}
        if not known.through < entry.id.sequence <= known.through + MAX_IN_FLIGHT:
            return "refused"
        if entry.id.sequence in known.kept:
            return self.kept_outcome(entry.id, entry.command) or "refused"
        known.kept[entry.id.sequence] = entry.command.removeprefix(EXACT), entry.outcome
        return "applied"

    def _keep_bounds(self):
        sessions = self.sessions
        if len(sessions) > MAX_SESSIONS:
            for key in self._by_last_use()[: MAX_SESSIONS // 10]:
                del sessions[key]
        if sum(len(each.kept) for each in sessions.values()) > MAX_OUTCOMES:
            del sessions[max(sessions, key=lambda key: (len(sessions[key].kept), key))]
        if self._bytes() > MAX_OUTCOME_BYTES:
            for known in map(sessions.get, self._by_last_use()):
                if self._bytes() > 0.75 * MAX_OUTCOME_BYTES:
                    known.kept = {number: (command, NO_RESULT) for number, (command, _) in known.kept.items()}

    def _by_last_use(self):
        return sorted(self.sessions, key=lambda key: self.sessions[key].used)

    def _bytes(self):
        return sum(len(outcome) for each in self.sessions.values() for _, outcome in each.kept.values())

    def kept_outcome(self, command_id, command):
        first, outcome = self.sessions[command_id[:2]].kept.get(command_id.sequence, (None, None))
        return outcome if outcome and first == command.removeprefix(EXACT) else None

    def answers(self, command_id, command):
        known = self.sessions.get(command_id[:2])
        if known is None:
            return False, False, False, "", None
        is_wanted = command_id.sequence > known.through
        is_new = is_wanted and command_id.sequence not in known.kept
        return is_new, not is_new, is_wanted, known.owner, self.kept_outcome(command_id, command)

    def capture(self):
        return [
            (*key, log_time(each.lifetime), log_time(each.used), each.through, stored(each.kept), *each.owner.split())
            for key, each in self.sessions.items()
        ]


def stored(kept):
    return {
        number: (command if len(command) <= SHORT_COMMAND else checksum_of(command), outcome)
        for number, (command, outcome) in kept.items()
    }


def answers(table, command_id, command):
    return (
        table.is_new(command_id),
        table.was_applied(command_id),
        table.is_unacknowledged(*command_id[:3]),
        table.owner_of(command_id),
        table.kept_outcome(command_id, checksum_of(command)),
    )


def apply(table, entry):
    table.expire(log_time(entry.time))
    if not entry.id.sequence:
        table.open_or_close(LogPosition(entry.index, TERM), entry.id, entry.data)
        return "applied"
    try:
        outcome = table.outcome(entry.id, entry.command)
    except SessionExpired:
        return "refused"
    if outcome is not None:
        return outcome
    table.keep(entry.id, entry.command, entry.outcome)
    return "applied"


def draw_batch(draws, model, last, *, lifetimes):
    """An opening, a closing, or commands of one session, whose numbers are mostly new and consecutive."""
    if not model.sessions or draws.random() < 0.2:
        owner = draws.choice(["", "shop"])
        return [Entry(last.index + 1, last.time, CommandId(0, 0, 0), lifetime=draws.choice(lifetimes), owner=owner)]
    (session, term), known = draws.choice(list(model.sessions.items())[-2:])
    term += draws.choice([0] * 20 + [-1, 1])
    if draws.random() < 0.05:
        return [Entry(last.index + 1, last.time, CommandId(session, term, 0))]
    number = max([known.through, *known.kept]) + draws.choice([0, 0, 0, 0, -1, -1, -3, 2])
    batch = [last]
    for _ in range(draws.randint(1, 4)):
        number = max(1, number + draws.choice([1] * 20 + [0, 2]))
        through = max(0, number - draws.choice([99] * 14 + [0, 1, 1, 2, 3, 4]))
        time = batch[-1].time + draws.choice([0, 0, 1])
        outcome = draws.randbytes(draws.choice([1, 1, 2, 5]))
        command_id = CommandId(session, term, number, through)
        batch.append(Entry(batch[-1].index + 1, time, command_id, draws.choice(COMMANDS), outcome))
    return batch[1:]


def through_a_snapshot(table, piece_bytes):
    data = b"".join(encode_sessions(table.capture())) + b"the machine's state"
    restored, rest = take_sessions(data[start : start + piece_bytes] for start in range(0, len(data), piece_bytes))
    assert b"".join(rest) == b"the machine's state"
    restored.time = table.time
    return restored


@pytest.mark.parametrize("lifetimes", [(1, 3, 8), (4, 1 << 24)], ids=["expiring", "lasting"])
@pytest.mark.parametrize("seed", seeds(2, 10))
def test_table_equals_the_model(seed, lifetimes):
    """It does so at each bound, after a series or a part of one, and after a snapshot (C1, C2)."""
    draws = random.Random(seed)
    model = Model()
    table = SessionTable()
    batch = [Entry(0, 1000, CommandId(0, 0, 0))]
    series_count = 0
    for _ in range(800):
        batch = draw_batch(draws, model, batch[-1], lifetimes=lifetimes)
        if series := table.series_in([entry.record for entry in batch]):
            series_count += 1
            batch = batch[: draws.randint(1, 9)]
            assert {model.apply(entry) for entry in batch} == {"applied"}
            series.outcomes += [entry.outcome for entry in batch]
            table.expire(log_time(batch[-1].time))
            table.keep_series(series)
        else:
            assert [apply(table, entry) for entry in batch] == [model.apply(entry) for entry in batch]
        assert len(table) == len(model.sessions)
        if draws.random() < 0.3:  # Not always, because a look changes how the table keeps a series.
            assert table.capture() == model.capture()
            for number in range(batch[0].id.sequence - 2, batch[-1].id.sequence + 2):
                asked = batch[0].id._replace(sequence=number), draws.choice(COMMANDS)
                assert answers(table, *asked) == model.answers(*asked)
        if draws.random() < 0.02:
            table = through_a_snapshot(table, draws.choice([1, 7, 10_000]))
    assert series_count > 20


@pytest.mark.parametrize("seed", seeds(1, 10))
def test_replay_applies_what_the_model_applies(seed):
    draws = random.Random(seed)
    model = Model()
    table = SessionTable()
    batch = [Entry(0, 1000, CommandId(0, 0, 0))]
    assert table.replay(make_entry(index=1, term=1, kind=EntryKind.COMMAND, data=b"without a session").record)
    for _ in range(200):
        batch = draw_batch(draws, model, batch[-1], lifetimes=(3, 8))
        assert [table.replay(each.record) for each in batch] == [model.apply(each) == "applied" for each in batch]


def test_session_of_a_recovered_cluster_replaces_the_one_at_its_index():
    """The old outcomes no longer count against the bounds.  A captured table does not change."""
    table = SessionTable()
    outcome = bytes(MAX_OUTCOME_BYTES)
    for term in (1, 2):
        table.open(LogPosition(5, term), encode_lifetime(60))
        captured = table.capture()
        expected = copy.deepcopy(captured)
        table.keep((5, term, 1, 0), b"a", outcome)
        assert table.outcome((5, term, 1, 0), b"a") == outcome
        assert captured == expected


@pytest.mark.parametrize("opening", [b"\x3c", encode_lifetime(60), encode_lifetime(60) + b"another"])
def test_opening_has_only_the_owner_that_the_member_names(opening):
    assert with_owner(opening, "shop") == b"\x3c\0\0\0shop"


def test_one_session_too_many_drops_those_that_were_unused_for_longest():
    draws = random.Random(0)
    model = Model()
    table = SessionTable()
    for index in range(1, 100, 2):
        opening = Entry(index, index, CommandId(0, 0, 0), lifetime=1000)
        use = Entry(index + 1, index, CommandId(draws.randrange(1, index + 1, 2), TERM, index, index))
        for entry in (opening, use):
            assert (apply(table, entry), table.capture()) == (model.apply(entry), model.capture())


def test_client_may_acknowledge_any_number():
    table = SessionTable()
    table.open(LogPosition(5, TERM), encode_lifetime(60))
    table.keep((5, TERM, 1, 0), b"a", b"outcome")
    assert table.outcome((5, TERM, (1 << 62) + 1, 1 << 62), b"a") is None
    assert table.kept_outcome(CommandId(5, TERM, 1), checksum_of(b"a")) is None
