"""The copies of a session's command on a machine with its own storage, before and after a restart (C1, S8)."""

from types import SimpleNamespace

import pytest

from tests.tasks.test_machine_notes import ROOM, Member
from trio_raft import Rejected, SessionExpired
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._calls.session_table import NO_RESULT, encode_lifetime
from trio_raft._server.applying.outcome_delivery import ErrorOutcome
from trio_raft._server.applying.session_commands import SessionCommands
from trio_raft._types.entry import OPEN_SESSION, EntryKind, in_session, make_entry

CODEC = OutcomeCodec(int | None)
LOG = [(1, b"index"), (2, b"none"), (3, b"reject"), (4, b"wrong type")]
OUTCOMES = [2, None, Rejected, TypeError]


class Machine:
    """It is also its own storage and time.  Entry 1 has opened the session."""

    decode = None
    seconds = 0.0

    def __init__(self, member, *, carries):
        self.stored_through = member.notes.stored_through
        self.carries_outcomes = lambda: carries
        self.applied = []
        self.skipped = []
        self.while_applying = bool
        host = SimpleNamespace(storage=self, seed="", records_effects=False, end_failed_command=lambda _: None)
        switches = SimpleNamespace(version=1)
        self.commands = SessionCommands(member, host, self, CODEC, self, switches, member.history, member.notes)
        self.take(1, OPEN_SESSION, encode_lifetime(60))
        assert member.history.has_sessions

    def carry_outcomes(self, before_commit):
        self.before_commit = before_commit

    def finish_stored(self, index, _term):
        self.skipped.append(index)

    def apply(self, entry):
        self.applied.append(entry.index)
        self.while_applying()
        if entry.command == b"reject":
            raise Rejected("no")
        return {b"index": entry.index, b"none": None, b"wrong type": "text"}[entry.command]

    def take(self, index, command_id, command):
        entry = make_entry(index=index, term=2, kind=EntryKind.SESSION_COMMAND, data=in_session(command_id, command))
        try:
            return self.commands.apply(index, 2, entry.record, wanted=True)
        except ErrorOutcome as error:
            return type(error.outcome)

    def take_all(self, first, log):
        return [self.take(index, (1, 2, number, 0), command) for index, (number, command) in enumerate(log, first)]


@pytest.mark.parametrize("carries", [False, True])
def test_copies_get_the_first_outcome_also_after_a_restart(carries):
    member = Member()
    machine = Machine(member, carries=carries)
    assert machine.take_all(2, [*LOG, *LOG, (1, b"none")]) == [*OUTCOMES, *OUTCOMES, SessionExpired]
    assert (machine.applied, list(member.history.not_applied)) == ([2, 3, 4, 5], [6, 7, 8, 9, 10])
    member.disk.carried = machine.before_commit(5, None, 10_000)
    member.notes.end_batch()
    assert (bool(member.disk.carried), bool(member.disk.durable)) == (carries, not carries)

    machine = Machine(member.after_power_cut(stored=5), carries=carries)
    machine.take_all(2, LOG)
    assert machine.take_all(6, [(5, b"index"), *LOG]) == [6, *OUTCOMES]
    assert (machine.skipped, machine.applied) == ([2, 3, 4, 5], [6])


@pytest.mark.parametrize(("committed", "expected"), [(2, CODEC.encode(7)), (1, NO_RESULT)])
def test_commit_during_a_command_carries_its_result_only_if_it_includes_it(committed, expected):
    member = Member()
    machine = Machine(member, carries=True)
    assert machine.before_commit(0, 7, ROOM) == machine.before_commit(1, 7, ROOM) == b""

    def commit():
        member.disk.carried = machine.before_commit(committed, 7, ROOM)

    machine.while_applying = commit
    machine.take_all(2, LOG[:1])
    assert member.after_power_cut().outcome(1) == expected
