"""A follower's request for a read index: what it states, and when the leader needs no round for it (Q4)."""

import attrs
import pytest
import trio

from tests.tasks.parts import N1, N2, N3, acknowledge, connect, lead_term, settle
from tests.tasks.test_forwarding import make_follower, make_leader
from trio_raft._calls.leader_calls import ReadIndexInTerm, TellCommits, decode_call, encode_call
from trio_raft._calls.leader_outcomes import decode_outcome, encode_result
from trio_raft._server.raft.core.confirmations import READ_GAP
from trio_raft._server.requests.forwarding import ask_leader, find_read_index
from trio_raft._server.requests.leader_link import CALLS_KEPT_FROM_READS, MAX_CALLS
from trio_raft._types.messages import ForwardedCall, ForwardedCallReply, Heartbeat, LossNotice, Purpose


async def leader_and_channel(nursery):
    """A leader of term 1 that has committed its no-op.  Nobody answers its rounds."""
    server, network = await make_leader(nursery)
    acknowledge(server, n2=1, n3=1)
    return server, await connect(network, server, Purpose.FORWARD)


async def index_without_a_round(channel, call):
    await channel.send(ForwardedCall(encode_call(call)), request_id=1)
    with trio.move_on_after(0.1):
        return decode_outcome((await channel.receive()).message.result)
    return None


@pytest.mark.parametrize(
    ("call", "index"),
    [(ReadIndexInTerm(1), 1), (ReadIndexInTerm(0), None), (ReadIndexInTerm(2), None)],
    ids=repr,
)
async def test_only_the_leaders_term_confirms(autojump_clock, nursery, call, index):
    """An earlier release states no term, and also asks when it has lost data."""
    _, channel = await leader_and_channel(nursery)
    assert await index_without_a_round(channel, call) == index


@pytest.mark.parametrize(
    ("change", "index"),
    [
        ({"voters": (N1, N2), "learners": (N3,)}, 1),
        ({"voters": (N1, N3), "learners": (N2,)}, None),
        ({"voters": (N2, N3), "learners": (N1,)}, None),
        ({"voters": (N1, N2, N3, "n4")}, None),
        ({"voters": (N1, N2, N3), "old_voters": (N1, N3, "n4")}, None),
        ({"voters": (N1, N3, "n4"), "old_voters": (N1, N2, N3)}, None),
        ({"voters": (N1, N2, "n4"), "old_voters": (N1, N2, N3)}, 1),
    ],
    ids=str,
)
async def test_the_configuration_at_the_arrival_decides(autojump_clock, nursery, change, index):
    server, channel = await leader_and_channel(nursery)
    await settle()
    server.state.configuration = attrs.evolve(server.state.configuration, **change)
    assert await index_without_a_round(channel, ReadIndexInTerm(1)) == index


async def test_request_outlives_its_term(autojump_clock, nursery):
    server, channel = await leader_and_channel(nursery)
    lead_term(server, 3)
    acknowledge(server, n2=2, n3=2)
    assert await index_without_a_round(channel, ReadIndexInTerm(1)) is None


async def test_request_waits_for_the_no_op(autojump_clock, nursery):
    """Until then, the commit index may be below that of an earlier leader (Q3)."""
    server, network = await make_leader(nursery)
    channel = await connect(network, server, Purpose.FORWARD)
    assert await index_without_a_round(channel, ReadIndexInTerm(1)) is None


async def test_leader_knows_that_the_asker_lost_data(autojump_clock, nursery):
    server, channel = await leader_and_channel(nursery)
    server.leadership.followers[N2].progress.note_lost_data()
    assert await index_without_a_round(channel, ReadIndexInTerm(1)) is None


async def test_asker_knows_that_it_lost_data(autojump_clock, nursery):
    """Only an earlier leader has noticed the loss."""
    server, peer = await make_follower(nursery)
    server.standing.answer_loss_notice(LossNotice(1, N2, 5))
    server.answer_heartbeat(Heartbeat(2, N2, 0))
    nursery.start_soon(find_read_index, server)
    channel = await peer.channel(Purpose.FORWARD)
    assert decode_call((await channel.receive()).message.call) == ReadIndexInTerm(0)


async def calls_on(channel):
    """The request ids and the calls that have arrived."""
    calls = {}
    with trio.move_on_after(0.01):
        while True:
            frame = await channel.receive()
            calls[frame.request_id] = decode_call(frame.message.call)
    return calls


async def test_each_read_gets_the_answer_to_its_own_request(autojump_clock, nursery):
    """A late answer to an earlier request serves no later read."""
    server, peer = await make_follower(nursery)
    found = {}

    async def read(name):
        found[name] = await find_read_index(server)

    nursery.start_soon(read, "first")
    channel = await peer.channel(Purpose.FORWARD)
    first = await channel.receive()
    await trio.sleep(2 * READ_GAP)
    nursery.start_soon(read, "second")
    second = await channel.receive()
    await channel.send(ForwardedCallReply(encode_result(5)), request_id=first.request_id)
    await trio.sleep(0.01)
    assert found == {"first": 5}
    await channel.send(ForwardedCallReply(encode_result(6)), request_id=second.request_id)
    await trio.sleep(0.01)
    assert found == {"first": 5, "second": 6}


async def test_reads_and_other_calls_share_one_bound(autojump_clock, nursery):
    """Every release ends a connection with more calls.  Reads that get no answer leave room for the others."""
    server, peer = await make_follower(nursery)
    nursery.start_soon(find_read_index, server)
    channel = await peer.channel(Purpose.FORWARD)
    for _ in range(2 * MAX_CALLS):
        await trio.sleep(2 * READ_GAP)
        nursery.start_soon(find_read_index, server)
    for _ in range(MAX_CALLS):
        nursery.start_soon(ask_leader, server, TellCommits())
    calls = await calls_on(channel)
    assert len(calls) == MAX_CALLS + 1
    assert [*calls.values()].count(TellCommits()) == CALLS_KEPT_FROM_READS
