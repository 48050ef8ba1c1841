"""A member's links to leaders, against a model that only notes the stage of each command."""

import random
from types import SimpleNamespace

import attrs
import pytest

from tests.support.extent import seeds
from tests.tasks.calling import WAITING, Call
from tests.tasks.parts import N1, N2, settle
from tests.tasks.test_forwarding import appended, make_link, outcome, submit_to
from trio_raft import LeadershipLost, Limits, NotLeader, OutcomeUnknown, Rejected
from trio_raft._calls.leader_calls import TellCommits, encode_call
from trio_raft._calls.leader_outcomes import encode_error, encode_result
from trio_raft._calls.tickets import EndedCalls, WaitingCommand
from trio_raft._errors import ProtocolError
from trio_raft._server.pacing.round_trip_estimate import RoundTripEstimate
from trio_raft._server.requests import leader_link
from trio_raft._server.requests.leader_link import CALLS_KEPT_FROM_READS, MAX_CALLS, LeaderLink, LeaderLinks
from trio_raft._transport.frames import FrameDecoder
from trio_raft._types.entry import COMMAND_ID_BYTES, EntryKind, record_size
from trio_raft._types.messages import CommandsReply, ForwardedCall, ForwardedCommands

TERM = 3
UNIT = record_size(COMMAND_ID_BYTES)
IN_A_FRAME = 3
UNANSWERED = 4
KEPT = 3


def frames_of(link):
    decoder = FrameDecoder(peer=N1, max_body=1 << 20)
    decoder.feed(link.next_frames())
    return list(iter(decoder.next_frame, None))


class FixedLimit:
    passed = 0

    def has_room(self, under_way):
        return under_way < 3 * UNIT

    def note_passed(self, size):
        self.passed += size


@attrs.define(eq=False)
class Command:
    data: bytes
    kind: EntryKind
    urgent: bool
    number: int
    ticket: object
    stage: str = "unsent"
    index: int = 0
    outcome: object = None

    def end(self, outcome):
        self.stage = "ended"
        self.outcome = outcome


def size_of(commands):
    return sum(record_size(len(command.data)) for command in commands)


class Model:
    def __init__(self, draws):
        self.draws = draws
        self.limits = SimpleNamespace(
            pending_bytes=draws.choice([3, 6, 99]) * UNIT,
            pipeline_bytes=draws.choice([2, 4, 99]) * UNIT,
            largest_batch=draws.choice([2, 4, 99]) * UNIT,
            max_frame_body=99 * UNIT,
        )
        self.in_flight_limit = FixedLimit()
        self.links = LeaderLinks(EndedCalls())
        self.link = self.links.add(LeaderLink(N2, self.limits, self.in_flight_limit))
        self.commands = []
        self.last_index = self.applied = self.answered_bytes = 0
        self.kept = {}
        self.is_over = False

    def at(self, *stages):
        return [command for command in self.commands if command.stage in stages]

    def has_room(self, kind, urgent):
        unanswered = self.at("unsent", "sent")
        factor = 2 if urgent else 1
        return (
            size_of(unanswered + self.at("appended")) < factor * self.limits.pending_bytes
            and size_of(unanswered) < factor * self.limits.pipeline_bytes
            and len(unanswered) < UNANSWERED + (IN_A_FRAME if urgent else 0)
            and (urgent or kind is EntryKind.COMMAND or self.in_flight_limit.has_room(size_of(unanswered)))
        )

    def submit(self):
        data = self.draws.randbytes(COMMAND_ID_BYTES + self.draws.choice([0, 0, UNIT]))
        kind = self.draws.choice([EntryKind.COMMAND, EntryKind.SESSION_COMMAND])
        urgent = self.draws.random() < 0.4
        ticket = self.link.submit_if_possible(data, kind, urgent)
        assert self.has_room(kind, urgent) == (ticket is not None)
        if ticket is not None:
            self.commands.append(Command(data, kind, urgent, len(self.commands) + 1, ticket))

    def send(self):
        batch = self.at("unsent")[:IN_A_FRAME]
        while size_of(batch) > self.limits.largest_batch:
            batch.pop()
        kinds = bytes(each.kind for each in batch)
        urgent = bytes(each.urgent for each in batch).rstrip(b"\0")
        expected = [ForwardedCommands(batch[0].number, kinds, [each.data for each in batch], urgent)] if batch else []
        assert expected == [frame.message for frame in frames_of(self.link)]
        for command in batch:
            command.stage = "sent"

    def reply(self, *fields):
        self.link.note_reply(CommandsReply(*fields), last_applied=self.applied)

    def answer(self):
        """Urgent commands overtake others at the leader, so its replies come in any order."""
        if not (sent := self.at("sent")):
            self.reply(0, 0, TERM)
            return
        first = self.draws.choice(sent).number
        run = [command for command in sent if command.number in (first, first + 1)]
        self.answered_bytes += size_of(run)
        self.draws.choice([self.append] * 4 + [self.refuse, self.give_back])(run)
        if not self.at("unsent", "sent"):
            self.kept.clear()

    def append(self, run):
        self.last_index = max(self.last_index, self.applied - self.draws.randrange(KEPT + 2))
        self.reply(run[0].number, len(run), TERM, self.last_index + 1)
        for command in run:
            command.index = self.last_index = self.last_index + 1
            command.stage = "appended"
            assert (command.index, TERM, b"") == (command.ticket.index, command.ticket.term, command.ticket.data)
            if command.index <= self.applied:
                command.end(self.kept.get(command.index, OutcomeUnknown))

    def refuse(self, run):
        error = encode_error(ValueError("no"), longest=1000)
        self.reply(run[0].number, 0, 0, 0, error[:5])
        self.reply(run[0].number, len(run), 0, 0, error[5:])
        for command in run:
            command.end(ValueError)

    def give_back(self, run):
        self.reply(run[0].number, len(run), 0)
        self.is_over = True
        for command in run:
            command.stage = "returned"

    def apply(self):
        self.applied += 1
        result = self.draws.choice([self.applied, self.applied, Rejected, LeadershipLost])
        term = TERM + 1 if result is LeadershipLost else TERM
        self.link.note_applied(self.applied, term, self.applied, Rejected("no") if result is Rejected else None)
        if self.at("unsent", "sent"):
            self.kept = dict([*self.kept.items(), (self.applied, result)][-KEPT:])
        self.end_applied(result)

    def restore(self):
        self.applied += 2
        self.link.note_restored(self.applied)
        self.end_applied(OutcomeUnknown)

    def end_applied(self, result):
        for command in self.at("appended"):
            if command.index <= self.applied:
                command.end(result)

    def check(self):
        pending = self.at("unsent", "sent", "appended")
        assert (size_of(pending), bool(pending)) == (self.link.pending_bytes, self.link.has_commands)
        assert (self.is_over, self.answered_bytes) == (self.link.is_over, self.in_flight_limit.passed)
        assert [each.ticket.settled for each in self.commands] == [each.stage == "ended" for each in self.commands]

    def check_returned(self):
        """None goes to the next leader while an earlier one may still return (T3)."""
        self.check()
        returned = [] if self.at("sent") else [command.ticket for command in self.at("returned")]
        assert returned == list(self.links.returned)
        assert next(iter(returned), None) is self.links.next_returned
        assert bool(self.at("sent", "returned")) == self.links.are_returning


@pytest.mark.parametrize("seed", seeds(1, 20))
def test_each_command_gets_its_own_outcome_or_returns_in_order(monkeypatch, seed):
    monkeypatch.setattr(leader_link, "MAX_FORWARDED_COMMANDS", IN_A_FRAME)
    monkeypatch.setattr(leader_link, "MAX_UNANSWERED_COMMANDS", UNANSWERED)
    monkeypatch.setattr(leader_link, "RESULTS_KEPT", KEPT)
    draws = random.Random(seed)
    for _ in range(50):
        model = Model(draws)
        steps = [model.submit, model.send, model.answer, model.apply, model.restore]
        for step in draws.choices(steps, [12, 4, 6, 6, 1], k=50):
            step()
            model.check()
        for command in model.at("unsent"):
            command.stage = "returned"
        for _ in range(draws.randrange(4)):
            model.links.retire()
            model.check_returned()
            model.send()
            model.answer()
            model.links.take_back(model.link)
        model.links.end(model.link, "reset")
        for command in model.at("sent", "appended"):
            command.end(OutcomeUnknown)
        model.check_returned()
        for command in model.at("returned")[:2]:
            model.links.forget_returned(command.ticket)
            command.stage = "passed on"
            model.check_returned()
        model.links.close(N1, None)
        for command in model.at("returned"):
            command.end(OutcomeUnknown)
        model.check_returned()
        assert (model.links.current, model.links.open) == (None, [])
        assert [each.outcome for each in model.commands] == [outcome(each.ticket) for each in model.commands]


@pytest.mark.real_clock
@pytest.mark.parametrize("seed", seeds(1, 20))
async def test_reads_share_only_a_request_that_has_not_left(monkeypatch, seed):
    """It leaves at once, unless a reply is late, the last request has only just left, or too many are under way."""
    monkeypatch.setattr(leader_link, "READ_GAP", 2)
    draws = random.Random(seed)
    now = 0
    round_trip_estimate = RoundTripEstimate(150)
    link = LeaderLink(N2, Limits(), FixedLimit(), now=lambda: now, round_trip_estimate=RoundTripEstimate(150))
    sent = {}
    unsent = free = None
    for step in range(600):
        now += draws.randrange(4)
        ticket = link.join_read()
        assert ticket is unsent if unsent else ticket not in [each for each, _ in sent.values()]
        unsent = ticket
        ages = [now - time for _, time in sent.values()]
        has_room = free not in sent or (len(sent) <= MAX_CALLS - CALLS_KEPT_FROM_READS and min(ages) >= 2)
        frames = frames_of(link)
        assert bool(frames) == (has_room and not round_trip_estimate.is_late(max(ages, default=0)))
        for frame in frames:
            free = free if free in sent else frame.request_id
            sent[frame.request_id] = ticket, now
            unsent = None
        if sent and draws.random() < (0, 0.9, 0.03, 0.9, 0.3)[step // 120]:
            number = draws.choice(list(sent))
            ticket, time = sent.pop(number)
            round_trip_estimate.note_round_trip(now - time)
            link.note_result(number, encode_result(number))
            assert (number, False) == (outcome(ticket), link.is_over)
    unsent = link.join_read()
    link.retire()
    assert {outcome(unsent), *(outcome(each) for each, _ in sent.values())} == {NotLeader}
    assert frames_of(link) == []
    with pytest.raises(NotLeader):
        link.join_read()


@pytest.mark.real_clock
async def test_each_call_is_answered_withdrawn_or_left_to_the_next_leader(nursery):
    link = make_link()
    calls = []
    for number in range(1, 6):
        sender = Call(nursery, link.work_lot.park)
        assert await sender.settled() == WAITING
        calls.append(Call(nursery, link.ask, TellCommits()))
        assert await sender.settled() is None
        [frame] = frames_of(link)
        assert (number, encode_call(TellCommits())) == (frame.request_id, frame.message.call)
    sender = Call(nursery, link.work_lot.park)
    link.note_result(1, encode_result(7))
    link.note_result(2, encode_error(ValueError("no"), longest=1000))
    assert await sender.settled() == WAITING
    calls[2].scope.cancel()
    assert await sender.settled() is None
    assert [(frame.request_id, frame.message) for frame in frames_of(link)] == [(3, ForwardedCall(b""))]
    link.note_result(4, b"")
    link.note_result(3, encode_result(8))
    assert link.is_over
    calls.append(Call(nursery, link.ask, TellCommits()))
    await settle()
    link.retire()
    calls.append(Call(nursery, link.ask, TellCommits()))
    await settle()
    assert [call.outcome for call in calls] == [7, ValueError, WAITING, *[NotLeader] * 4]
    assert frames_of(link) == []


@pytest.mark.real_clock
@pytest.mark.parametrize("work", [submit_to, LeaderLink.join_read, LeaderLink.ask_whether_alive])
async def test_work_wakes_the_sender_and_leaves_once(nursery, work):
    link = make_link()
    sender = Call(nursery, link.work_lot.park)
    assert await sender.settled() == WAITING
    work(link)
    assert await sender.settled() is None
    assert [len(frames_of(link)), len(frames_of(link))] == [1, 0]


def test_waiting_commands_keep_their_turn_and_get_their_own_refusals():
    def check(leader, data, kind):
        if data == b"unknown":
            raise ValueError(leader)

    awaits_snapshot = True
    link = LeaderLink(N2, Limits(), FixedLimit(), record_size(800), check, lambda: awaits_snapshot)
    assert link.submit_if_possible(b"early", EntryKind.COMMAND) is None
    assert link.submit_if_possible(bytes(COMMAND_ID_BYTES), EntryKind.SESSION_COMMAND).number == 1
    waiting = [WaitingCommand(data, EntryKind.COMMAND, None) for data in (bytes(801), b"unknown", bytes(800))]
    for command in waiting:
        link.waiting.add(command)
    link.admit_waiting()
    awaits_snapshot = False
    assert link.submit_if_possible(b"late", EntryKind.COMMAND) is None
    assert link.submit_if_possible(b"urgent", EntryKind.COMMAND, urgent=True).number == 2
    link.admit_waiting()
    assert [isinstance(each.refusal, ValueError) for each in waiting] == [True, True, False]
    assert (waiting[2].ticket.number, len(link.waiting)) == (3, 0)
    assert [len(frames_of(link)[0].message.commands) for _ in range(2)] == [2, 1]


def test_an_error_in_chunks_is_bounded():
    link = LeaderLink(N2, SimpleNamespace(max_frame_body=100_000), FixedLimit())
    link.note_reply(CommandsReply(1, 0, 0, 0, bytes(100_000)), last_applied=0)
    with pytest.raises(ProtocolError, match="max_frame_body"):
        link.note_reply(CommandsReply(1, 0, 0, 0, b"x"), last_applied=0)


def test_commands_that_return_twice_stay_in_front():
    links = LeaderLinks(EndedCalls())
    later = submit_to(links.add(make_link()))
    links.retire()
    link = links.add(make_link())
    earlier = submit_to(link)
    link.next_frames()
    links.retire()
    assert links.next_returned is None
    appended(link, 1, 1, 0)
    links.take_back(link)
    assert list(links.returned) == [earlier, later]


def test_commands_of_a_crashed_node_name_the_crash():
    links = LeaderLinks(EndedCalls())
    link = links.add(make_link())
    sent = submit_to(link)
    link.next_frames()
    unsent = submit_to(link)
    crash = OSError("the disk")
    links.close(N1, crash)
    assert links.current is None
    links.end(link, "closing")
    for ticket in (sent, unsent):
        with pytest.raises(OutcomeUnknown, match="n1 was closed") as raised:
            ticket.outcome()
        assert raised.value.__cause__ is crash


@pytest.mark.real_clock
async def test_one_request_for_reads_fits_beside_the_most_calls(monkeypatch, nursery):
    monkeypatch.setattr(leader_link, "READ_GAP", 0)
    link = make_link()
    for _ in range(MAX_CALLS):
        Call(nursery, link.ask, TellCommits())
    await settle()
    for count in (MAX_CALLS + 1, 0):
        link.join_read()
        assert count == len(frames_of(link))
