"""A leader's replication and heartbeats to one scripted follower."""

import errno
import itertools

import pytest
import trio
from trio.testing import MockClock

from tests.support.extent import extent
from tests.tasks.parts import (
    N1,
    N2,
    ScriptedPeer,
    accept_append,
    follow_script,
    lead_term,
    make_config,
    make_server,
    receive_append,
    record,
    settle,
    store_of,
    until,
)
from trio_raft._errors import StorageError
from trio_raft._rules import append_entries
from trio_raft._rules.progress import Mode, Progress
from trio_raft._rules.state import Role
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.replication.follower_tasks import serve_follower
from trio_raft._settings.config import Limits
from trio_raft._transport.channel import Channel
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import (
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    LossNotice,
    Message,
    Purpose,
    Rejection,
)
from trio_raft.events import ContactLost, ContactResumed, PeerLostData, ReplicationRestarted
from trio_raft.testing._world.network import MemoryNetwork

TWO = (N1, N2)
TERM = Term(5)


class Setup:
    """A leader of term 5, and a follower whose replies the test writes."""

    def __init__(self, server: Server, peer: ScriptedPeer, network: MemoryNetwork) -> None:
        self.server = server
        self.peer = peer
        self.network = network
        self.replicating = trio.CancelScope()

    @property
    def progress(self) -> Progress:
        return self.server.require_leadership().followers[N2].progress

    async def replicate(self) -> None:
        with self.replicating:
            leadership = self.server.require_leadership()
            await serve_follower(self.server, leadership, leadership.followers[N2])

    async def dialled(self) -> Channel:
        return await self.peer.channel(Purpose.REPLICATION)

    async def pipeline(self) -> Channel:
        """A connection whose first probe has succeeded."""
        channel = await self.dialled()
        await accept_append(channel, *await receive_append(channel))
        await until(lambda: self.progress.mode is Mode.PIPELINE)
        return channel


async def set_up(
    nursery: trio.Nursery,
    *,
    terms: tuple[int, ...] = (),
    limits: Limits | None = None,
    answers_heartbeats: bool = True,
    listens: bool = True,
) -> Setup:
    network = MemoryNetwork()
    config = make_config(members=TWO, limits=limits)
    server = await make_server(terms=terms, term=TERM - 1, config=config, network=network)
    peer = ScriptedPeer(make_config(N2, members=TWO, limits=limits), answers_heartbeats=answers_heartbeats)
    if listens:
        await peer.listen(network, nursery)
    nursery.start_soon(server.journal.run, server)
    lead_term(server, TERM)
    setup = Setup(server, peer, network)
    nursery.start_soon(setup.replicate)
    return setup


async def reject(channel: Channel, request_id: int, *, index: int, term: int) -> None:
    reply = AppendEntriesReply(
        TERM, False, rejection=Rejection.LOG_MISMATCH, conflict_index=LogIndex(index), conflict_term=Term(term)
    )
    await channel.send(reply, request_id=request_id)


# ------------------------------------------------------------------------------------------- probe


async def test_probe_one_request_at_a_time(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Until a request succeeds, only one is in flight, with one entry."""
    setup = await set_up(nursery, terms=(1, 1))
    for index in range(4, 10):
        setup.server.proposals.submit_nowait(b"%d" % index)
    channel = await setup.dialled()
    request_id, request = await receive_append(channel)
    assert (request.term, request.leader, request.leader_commit) == (TERM, N1, 0)
    assert (request.prev_log_index, request.prev_log_term, len(request.entries)) == (2, 1, 1)
    with trio.move_on_after(1) as scope:
        await channel.receive()
    assert scope.cancelled_caught
    assert request_id == 2  # the handshake was the first


async def test_probe_skips_the_conflicting_term(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Each rejection skips a whole conflicting term, on the same connection and without a pause (R8)."""
    setup = await set_up(nursery, terms=(1, 1, 1, 4, 4, 4))
    channel = await setup.dialled()
    began = trio.current_time()
    request_id, request = await receive_append(channel)
    assert request.prev_log_index == 6
    # The follower's log has terms 1 1 1 2 2 3.
    await reject(channel, request_id, index=6, term=3)
    request_id, request = await receive_append(channel)
    assert (request.prev_log_index, request.prev_log_term) == (3, 1)
    await accept_append(channel, request_id, request)
    await until(lambda: setup.progress.mode is Mode.PIPELINE)
    assert trio.current_time() - began < 0.01
    assert [purpose for _, purpose in setup.peer.dials].count(Purpose.REPLICATION) == 1


async def test_probe_follower_that_lost_data(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A follower that rejects an entry which it had acknowledged is told, and counts again once it is repaired (R6)."""
    setup = await set_up(nursery, terms=(1,))
    recorder = record(setup.server)
    channel = await setup.pipeline()
    assert setup.server.require_leadership().followers[N2].progress.match_index == 2
    await channel.drop()
    channel = await setup.dialled()
    request_id, request = await receive_append(channel)
    assert request.prev_log_index == 2
    await reject(channel, request_id, index=1, term=0)
    channel = await setup.dialled()
    assert recorder.of(PeerLostData) == [PeerLostData(N2, LogIndex(2))]
    # The notice names an entry that was appended after the loss.
    assert setup.peer.notices == [LossNotice(setup.server.state.current_term, N1, LogIndex(3))]
    # It takes the entries, but does not acknowledge them.
    request_id, request = await receive_append(channel)
    assert (request.prev_log_index, [entry.index for entry in request.entries]) == (0, [1, 2, 3])
    taken = AppendEntriesReply(request.term, False, LogIndex(3), Rejection.NOT_READY)
    await channel.send(taken, request_id=request_id)
    request_id, request = await receive_append(channel)
    assert (request.prev_log_index, request.entries) == (3, [])
    assert N2 not in setup.server.require_leadership().match_indexes()
    assert setup.progress.lost_data
    # The other follower is a majority with the leader.
    setup.server.state.raise_commit(LogIndex(3))
    await accept_append(channel, request_id, request)
    await until(lambda: setup.progress.mode is Mode.PIPELINE)
    assert setup.server.require_leadership().match_indexes()[N2] == 3
    assert not setup.progress.lost_data


async def test_follower_that_forgets_its_loss_is_told_again(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A follower that lost data and acknowledges entries too early does not count: its disk was replaced again (R6)."""
    setup = await set_up(nursery, terms=(1,))
    setup.progress.note_lost_data()
    for notices in (1, 2):
        channel = await setup.dialled()
        assert len(setup.peer.notices) == notices
        await accept_append(channel, *await receive_append(channel))
    await settle()
    assert N2 not in setup.server.require_leadership().match_indexes()


async def test_follower_that_lost_data_on_a_slow_link(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """If it does not answer in time, it is sent less, and has more time for it (R6, R15)."""
    setup = await set_up(nursery)
    for _ in range(20):
        setup.server.proposals.submit_nowait(bytes(10_000))
    setup.progress.note_lost_data()
    setup.progress.knows_loss, setup.progress.next_index = True, LogIndex(2)
    sizes: list[int] = []
    asked_at: list[float] = []
    for _ in range(4):
        _, request = await receive_append(await setup.dialled())
        sizes.append(len(request.entries))
        asked_at.append(trio.current_time())
    assert sizes == [6, 3, 1, 1]
    waits = [later - earlier for earlier, later in itertools.pairwise(asked_at)]
    request_timeout = setup.server.config.timeouts.request_timeout
    assert waits == [pytest.approx(factor * request_timeout, abs=0.1) for factor in (1, 2, 4)]


@pytest.mark.slow
async def test_older_follower_that_lost_data(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A follower of an older version, which cannot note its loss, is sent nothing and does not count (R6)."""
    setup = await set_up(nursery, terms=(1,))
    setup.peer.knows_notices = False
    setup.progress.note_lost_data()
    last = setup.server.state.log.last_index
    dials = len([purpose for _, purpose in setup.peer.dials if purpose is Purpose.REPLICATION])
    await trio.sleep(60)
    assert len(setup.peer.notices) > 1
    assert len([purpose for _, purpose in setup.peer.dials if purpose is Purpose.REPLICATION]) <= dials + 1
    assert N2 not in setup.server.require_leadership().match_indexes()
    # There is one entry for its return, however often it is told.
    assert setup.server.state.log.last_index == last + 1


async def test_probe_follower_in_bootstrap(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A follower in bootstrap is probed again after pauses, and its rejections do not count as contact (O1, R11)."""
    setup = await set_up(nursery)
    for _ in range(3):
        channel = await setup.dialled()
        request_id, _ = await receive_append(channel)
        refusal = AppendEntriesReply(Term(0), False, rejection=Rejection.NOT_READY)
        await channel.send(refusal, request_id=request_id)
    await trio.sleep(1)
    assert setup.progress.last_append_contact == 0
    assert setup.server.state.role is Role.LEADER


async def test_probe_higher_term_ends_the_leadership(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A higher term in a reply ends the leadership and its replication (R1)."""
    setup = await set_up(nursery)
    channel = await setup.dialled()
    request_id, _ = await receive_append(channel)
    await channel.send(AppendEntriesReply(Term(9), False, rejection=Rejection.STALE_TERM), request_id=request_id)
    await until(lambda: setup.server.state.role is Role.FOLLOWER)
    assert setup.server.state.current_term == 9


async def test_probe_without_a_reply(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A probe without a reply ends after ``request_timeout``, and does not count as contact (R11, W3)."""
    setup = await set_up(nursery)
    channel = await setup.dialled()
    await receive_append(channel)
    began = trio.current_time()
    await setup.dialled()
    assert trio.current_time() - began == pytest.approx(setup.server.config.timeouts.request_timeout, abs=0.1)
    assert setup.progress.last_append_contact == 0
    assert setup.server.require_leadership().followers[N2].failures == 1


async def test_dial_backs_off(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A follower that is down is dialled with pauses that double up to a limit, until it is back."""
    setup = await set_up(nursery, listens=False)
    await trio.sleep(20)
    failures = setup.server.require_leadership().followers[N2].failures
    timeouts = setup.server.config.timeouts
    assert 20 / timeouts.retry_backoff_cap <= failures <= 20 / timeouts.retry_backoff_cap + 10
    await setup.peer.listen(setup.network, nursery)
    with trio.fail_after(timeouts.retry_backoff_cap + 0.1):
        await setup.pipeline()


# ------------------------------------------------------------------------------------------- pipeline


async def test_pipeline_window_in_requests(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A pipeline has as many requests in flight as the window allows (R10, R12)."""
    setup = await set_up(nursery, limits=Limits(pipeline_requests=3))
    channel = await setup.pipeline()
    for _ in range(10):
        setup.server.proposals.submit_nowait(b"x")
        await trio.sleep(0.01)
    requests = [await receive_append(channel) for _ in range(3)]
    assert [len(request.entries) for _, request in requests] == [1, 1, 1]
    await trio.sleep(1)
    assert (len(setup.progress.in_flight), setup.progress.next_index) == (3, 5)
    # Each reply makes room for one request, until the whole backlog is sent.
    await accept_append(channel, *requests[0])
    request_id, request = await receive_append(channel)
    assert (request.prev_log_index, len(request.entries)) == (4, 7)
    for sent in (*requests[1:], (request_id, request)):
        await accept_append(channel, *sent)
    await until(lambda: setup.progress.match_index == 11)


async def test_pipeline_window_in_bytes(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The bytes in flight pass the limit by one request at most (R10)."""
    setup = await set_up(nursery, limits=Limits(pipeline_requests=100, pipeline_bytes=3000))
    channel = await setup.pipeline()
    for _ in range(10):
        setup.server.proposals.submit_nowait(bytes(1000))
        await trio.sleep(0.01)
    assert len(setup.progress.in_flight) == 3
    assert 3000 <= setup.progress.in_flight_bytes < 4500
    assert channel.peer == N1


async def test_pipeline_sends_a_backlog_in_batches(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A backlog is sent in bounded batches, as fast as the window allows and not one per wake-up (R12)."""
    setup = await set_up(nursery, limits=Limits(max_batch_entries=10, pipeline_requests=4))
    channel = await setup.pipeline()
    for _ in range(95):
        setup.server.proposals.submit_nowait(b"x")
    began = trio.current_time()
    sizes: list[int] = []
    while sum(sizes) < 95:
        request_id, request = await receive_append(channel)
        sizes.append(len(request.entries))
        await accept_append(channel, request_id, request)
    assert sizes == [10] * 9 + [5]
    # Ten requests in a window of four take about three round trips.
    assert trio.current_time() - began < 5 * 2 * 0.0005
    await until(lambda: setup.server.state.commit_index == 96)


async def test_pipeline_idle_sends_only_a_keep_alive(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """When writes stop, the follower gets the commit index once, and then an empty request every few seconds (R12)."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    setup.server.proposals.submit_nowait(b"x")
    await accept_append(channel, *await receive_append(channel))
    began = trio.current_time()
    request_id, request = await receive_append(channel)
    timeout = setup.server.config.timeouts.commit_timeout
    assert (len(request.entries), request.leader_commit, request.prev_log_index) == (0, 2, 2)
    assert timeout <= trio.current_time() - began <= 2 * timeout + 0.01
    await accept_append(channel, request_id, request)
    interval = setup.server.config.timeouts.keep_alive_interval
    # The first pause begins only after one more wait for a commit index to send.
    for delay in (2 * timeout, *[0] * 10):
        began = trio.current_time()
        request_id, request = await receive_append(channel)
        assert (len(request.entries), request.leader_commit, request.prev_log_index) == (0, 2, 2)
        assert interval <= trio.current_time() - began <= delay + 2 * interval + 0.01
        await accept_append(channel, request_id, request)


async def test_pipeline_waits_after_a_slow_call(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """After a slow call of the state machine, the silence of a follower that makes it next proves nothing (K1)."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    heartbeat_timeout = setup.server.config.timeouts.heartbeat_timeout
    request_id, request = await receive_append(channel)
    setup.server.note_blocked("apply", heartbeat_timeout)
    await trio.sleep(2 * heartbeat_timeout)
    await accept_append(channel, request_id, request)
    setup.server.proposals.submit_nowait(b"x")
    _, request = await receive_append(channel)
    assert len(request.entries) == 1


async def test_pipeline_idle_connection_is_dead(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A keep-alive without an answer ends an idle connection soon, and another one is opened (R12, W3)."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    await receive_append(channel)
    sent_at = trio.current_time()
    channel = await setup.dialled()
    timeout = setup.server.config.timeouts.heartbeat_timeout
    assert timeout <= trio.current_time() - sent_at <= 2 * timeout + 0.1
    await accept_append(channel, *await receive_append(channel))


async def test_probe_without_a_large_entry(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A probe has one deadline for everything, so it leaves out an entry that a slow link might not carry (R15)."""
    setup = await set_up(nursery, terms=(1,))
    channel = await setup.dialled()
    await receive_append(channel)
    setup.server.proposals.submit_nowait(bytes(100_000))
    setup.progress.next_index = LogIndex(3)
    await channel.drop()
    _, request = await receive_append(await setup.dialled())
    assert (request.prev_log_index, len(request.entries)) == (2, 0)


DOUBTS: dict[str, Message] = {
    "a rejection": AppendEntriesReply(
        TERM, False, rejection=Rejection.LOG_MISMATCH, conflict_index=LogIndex(1), conflict_term=Term(0)
    ),
    "a match that was not sent": AppendEntriesReply(TERM, True, match_index=LogIndex(77)),
    "a success of an older term": AppendEntriesReply(Term(3), True, match_index=LogIndex(2)),
    "a heartbeat's reply": HeartbeatReply(TERM, 0),
    "not ready": AppendEntriesReply(TERM, False, rejection=Rejection.NOT_READY),
}


@pytest.mark.parametrize("doubt", DOUBTS)
async def test_pipeline_ends_after_an_invalid_reply(
    doubt: str, autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    """Any invalid reply ends the pipeline and its connection, and a probe starts at match_index + 1 (R10, R6)."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    # A rejection of an acknowledged entry proves that the follower lost data: then nothing is known about its log.
    match = 0 if doubt == "a rejection" else setup.progress.match_index
    setup.server.proposals.submit_nowait(b"a")
    request_id, _ = await receive_append(channel)
    await channel.send(DOUBTS[doubt], request_id=request_id)
    again = await setup.dialled()
    request_id, request = await receive_append(again)
    assert request.prev_log_index == match
    assert setup.server.state.role is Role.LEADER
    assert setup.progress.match_index == match


async def test_pipeline_reply_to_another_request(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A reply to another request than the oldest in flight ends the pipeline (R10)."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    requests = []
    for _ in range(2):
        setup.server.proposals.submit_nowait(b"a")
        requests.append(await receive_append(channel))
    await accept_append(channel, *requests[1])
    again = await setup.dialled()
    _, request = await receive_append(again)
    assert (request.prev_log_index, setup.progress.match_index) == (1, 1)


async def test_pipeline_deadline_of_the_oldest_request(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The oldest request in flight has its own deadline, which other requests do not change (R10, W3)."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    request_timeout = setup.server.config.timeouts.request_timeout
    setup.server.proposals.submit_nowait(b"a")
    first = await receive_append(channel)
    await trio.sleep(0.8 * request_timeout)
    setup.server.proposals.submit_nowait(b"b")
    await receive_append(channel)
    await accept_append(channel, *first)
    # Now the second request is the oldest: it was sent at 0.8.
    began = trio.current_time()
    await setup.dialled()
    assert trio.current_time() - began == pytest.approx(request_timeout, abs=0.05)


async def test_pipeline_waits_longer_for_a_large_entry(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """An entry that a proxy accepts at once, but carries slowly, gets more time after each failure (R15)."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    timeout = setup.server.config.timeouts.request_timeout
    setup.server.proposals.submit_nowait(bytes(100_000))
    for factor in (1, 2):
        request = await receive_append(channel)
        assert len(request[1].entries) == 1
        began = trio.current_time()
        channel = await setup.dialled()
        assert trio.current_time() - began == pytest.approx(factor * timeout, abs=0.1)
        await accept_append(channel, *await receive_append(channel))
    request = await receive_append(channel)
    await trio.sleep(3 * timeout)
    await accept_append(channel, *request)
    await until(lambda: setup.progress.match_index == 2)


async def test_pipeline_idle_has_no_deadline(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A connection without requests in flight has no deadline."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    nursery.start_soon(follow_script, channel)
    await trio.sleep(extent(5, 20) * setup.server.config.timeouts.request_timeout)
    setup.server.proposals.submit_nowait(b"a")
    await until(lambda: setup.progress.match_index == 2)
    assert [purpose for _, purpose in setup.peer.dials].count(Purpose.REPLICATION) == 1


async def test_append_contact_is_the_time_of_sending(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Contact is dated by when the answered request was sent (R11)."""
    setup = await set_up(nursery)
    channel = await setup.pipeline()
    setup.server.proposals.submit_nowait(b"a")
    request = await receive_append(channel)
    received = trio.current_time()
    await trio.sleep(3)
    await accept_append(channel, *request)
    await until(lambda: setup.progress.match_index == 2)
    assert setup.progress.last_append_contact < received


# ------------------------------------------------------------------------------------------- old entries, own disk


async def test_entries_are_read_from_the_store(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Entries that are no longer in memory are read from the store in batches and sent."""
    terms = tuple([1] * 40)
    limits = Limits(log_memory_bytes=400, max_batch_entries=10)
    setup = await set_up(nursery, terms=terms, limits=limits)
    channel = await setup.dialled()
    request_id, request = await receive_append(channel)
    await reject(channel, request_id, index=1, term=0)
    received: list[int] = []
    while len(received) < 41:
        request_id, request = await receive_append(channel)
        received += [entry.index for entry in request.entries]
        assert all(entry == store_of(setup.server).on_disk[entry.index - 1] for entry in request.entries)
        await accept_append(channel, request_id, request)
    assert received == list(range(1, 42))
    assert store_of(setup.server).reads


async def test_read_error_ends_the_node(autojump_clock: MockClock) -> None:
    """A read error of the leader's own log ends the node (R9, R13)."""
    caught: list[BaseException] = []
    async with trio.open_nursery() as nursery:
        network = MemoryNetwork()
        config = make_config(members=TWO, limits=Limits(log_memory_bytes=1))
        server = await make_server(terms=[1] * 20, term=4, config=config, network=network)
        peer = ScriptedPeer(make_config(N2, members=TWO))
        await peer.listen(network, nursery)
        recorder = record(server)
        nursery.start_soon(server.journal.run, server)
        lead_term(server, TERM)
        store_of(server).read_failure = OSError(errno.EIO, "Input/output error")

        async def replicate() -> None:
            try:
                leadership = server.require_leadership()
                await serve_follower(server, leadership, leadership.followers[N2])
            except* StorageError as group:
                caught.append(group)

        nursery.start_soon(replicate)
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert len(caught) == 1
    assert recorder.of(ReplicationRestarted) == []


async def test_supervise_restarts_after_an_unexpected_error(
    autojump_clock: MockClock, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An unexpected error restarts a follower's replication with an event, and its heartbeats continue (R13)."""
    failures = iter(range(3))
    real = append_entries.make

    def make(*arguments: object, **settings: object) -> object:
        if next(failures, None) is not None:
            raise LookupError("a bug")
        return real(*arguments, **settings)  # type: ignore[arg-type]

    monkeypatch.setattr(append_entries, "make", make)
    setup = await set_up(nursery)
    recorder = record(setup.server)
    for _ in range(3):
        await setup.dialled()
    await setup.pipeline()
    events = recorder.of(ReplicationRestarted)
    assert [(event.peer, event.task, event.problem) for event in events] == [
        (N2, "replicate", "LookupError: a bug")
    ] * 3
    assert setup.server.state.role is Role.LEADER
    assert setup.peer.heartbeats


async def test_supervise_raises_a_failed_safety_check(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed safety check in a follower's task ends the node (R13)."""

    def make(*arguments: object, **settings: object) -> object:
        raise AssertionError("broken")

    monkeypatch.setattr(append_entries, "make", make)
    with pytest.RaisesGroup(AssertionError, flatten_subgroups=True):
        async with trio.open_nursery() as nursery:
            network = MemoryNetwork()
            server = await make_server(config=make_config(members=TWO), network=network)
            await ScriptedPeer(make_config(N2, members=TWO)).listen(network, nursery)
            lead_term(server, 1)
            nursery.start_soon(
                serve_follower, server, server.require_leadership(), server.require_leadership().followers[N2]
            )
            await trio.sleep(10)


async def test_replication_ends_with_its_scope(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Cancelling a follower's scope closes both its connections (R13)."""
    setup = await set_up(nursery)
    await setup.pipeline()
    await until(lambda: setup.peer.heartbeats)
    setup.replicating.cancel()
    await trio.sleep(0.1)
    before = len(setup.peer.heartbeats)
    setup.server.proposals.submit_nowait(b"a")
    await trio.sleep(10)
    assert len(setup.peer.heartbeats) == before
    assert len(setup.peer.dials) == 2
    assert setup.progress.mode is Mode.PROBE


# ------------------------------------------------------------------------------------------- heartbeat


async def test_heartbeats_at_random_intervals(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Heartbeats are sent at once and then at random intervals from [t, 2t), also while replication hangs (K1, W3)."""
    setup = await set_up(nursery)
    channel = await setup.dialled()
    await receive_append(channel)
    await trio.sleep(4)
    times = [at for at, _ in setup.peer.heartbeats]
    interval = setup.server.config.timeouts.heartbeat_interval
    gaps = [later - earlier for earlier, later in itertools.pairwise(times)]
    assert times[0] < 0.01
    assert all(interval <= gap <= 2 * interval + 0.01 for gap in gaps)
    assert len(set(gaps)) > 10
    assert {(beat.term, beat.leader, beat.round) for _, beat in setup.peer.heartbeats} == {(TERM, N1, 0)}


async def test_heartbeat_at_once_for_a_read(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A read causes a heartbeat with its round at once (Q4)."""
    setup = await set_up(nursery)
    await until(lambda: setup.peer.heartbeats)
    await trio.sleep(0.05)
    began, before = trio.current_time(), len(setup.peer.heartbeats)
    assert setup.server.require_leadership().reads.join() == 1
    setup.server.require_leadership().heartbeat_lot.unpark_all()
    await until(lambda: len(setup.peer.heartbeats) > before)
    assert trio.current_time() - began < 0.005
    assert setup.peer.heartbeats[before][1].round == 1


async def test_heartbeat_contact_lost_and_resumed(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """There is one event when contact is lost and one when it returns, whatever the number of attempts."""
    setup = await set_up(nursery)
    recorder = record(setup.server)
    await until(lambda: setup.peer.heartbeats)
    setup.network.refuse(N2)
    setup.network.reset(N1, N2)
    await trio.sleep(20)
    [lost] = recorder.of(ContactLost)
    assert lost.peer == N2
    setup.network.heal()
    await trio.sleep(1)
    [resumed] = recorder.of(ContactResumed)
    assert 20 <= resumed.silence <= 21
    assert len(recorder.of(ContactLost)) == 1


async def test_heartbeat_without_a_reply(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Heartbeats that are never answered are detected by their deadline, and do not count as contact (R11, W3)."""
    setup = await set_up(nursery, answers_heartbeats=False)
    recorder = record(setup.server)
    channel = await setup.peer.channel(Purpose.CONTROL)
    frame = await channel.receive()
    assert isinstance(frame.message, Heartbeat)
    await trio.sleep(setup.server.config.timeouts.heartbeat_timeout)
    [lost] = recorder.of(ContactLost)
    assert "no answer" in lost.problem
    assert setup.progress.last_contact == 0


async def test_silent_follower_is_noticed_despite_slow_calls(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """However many slow calls the leader makes, a silent connection ends, and another one is opened (K1, R13, W3)."""
    setup = await set_up(nursery, answers_heartbeats=False)
    await setup.pipeline()
    before = len(setup.peer.dials)
    for _ in range(100):
        setup.server.note_blocked("apply", 0.06)
        await trio.sleep(0.08)
    again = {purpose for _, purpose in setup.peer.dials[before:]}
    assert again == {Purpose.CONTROL, Purpose.REPLICATION}


async def test_heartbeat_backoff_is_capped_at_half_the_timeout(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    """The pause between dials is at most half a heartbeat timeout."""
    setup = await set_up(nursery, listens=False)
    await trio.sleep(100)
    await setup.peer.listen(setup.network, nursery)
    began = trio.current_time()
    await until(lambda: setup.peer.heartbeats)
    assert trio.current_time() - began <= setup.server.config.timeouts.heartbeat_timeout / 2 + 0.01


async def test_heartbeat_higher_term_ends_the_leadership(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A higher term in a heartbeat's reply ends the leadership (R1)."""
    setup = await set_up(nursery, answers_heartbeats=False)
    channel = await setup.peer.channel(Purpose.CONTROL)
    frame = await channel.receive()
    await channel.send(HeartbeatReply(Term(11), 0), request_id=frame.request_id)
    await until(lambda: setup.server.state.role is Role.FOLLOWER)
    assert setup.server.state.current_term == 11


async def test_heartbeat_reply_in_bootstrap_does_not_count(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A heartbeat's reply from a server in bootstrap counts neither as contact nor for a read (O1, Q1)."""
    setup = await set_up(nursery, answers_heartbeats=False)
    setup.server.require_leadership().reads.join()
    channel = await setup.peer.channel(Purpose.CONTROL)
    for _ in range(5):
        frame = await channel.receive()
        assert isinstance(frame.message, Heartbeat)
        await channel.send(HeartbeatReply(TERM, frame.message.round, ready=False), request_id=frame.request_id)
    await trio.sleep(0.01)
    assert setup.progress.last_contact == 0
    assert setup.server.require_leadership().reads.confirmed(setup.server.state.configuration, N1) == 0
