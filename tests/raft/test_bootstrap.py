"""Bootstrap: how one server exchanges statements with its peers during the first start."""

import pytest
import trio
from trio.testing import MockClock

import trio_raft
from tests.support.scenario import running_scenario
from tests.tasks.parts import N1, N2, N3, ScriptedPeer, incarnation, make_config, make_server, record, settle, store_of
from trio_raft._server.raft.membership.bootstrap import learn, settle_first_configuration
from trio_raft._transport.channel import Channel, ChannelBroken
from trio_raft._types.messages import BootstrapReply, BootstrapStatement, Incarnation, Purpose, ServerId
from trio_raft.abc import SaveBootstrap
from trio_raft.events import BootstrapDone, BootstrapWaiting
from trio_raft.testing._world.network import MemoryNetwork

TWO = (N1, N2)


async def test_settle_single_member(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A single member is done as soon as its own map is durable (O1)."""
    server = await make_server(config=make_config(members=(N1,)), settled=False)
    nursery.start_soon(server.journal.run, server)
    await settle_first_configuration(server)
    assert server.standing.ready
    assert store_of(server).inner._bootstrap == SaveBootstrap({N1: incarnation(N1)}, done=True)


async def test_settle_on_a_later_start(autojump_clock: MockClock) -> None:
    """On a later start a server contacts no peer and may vote at once (O1)."""
    server = await make_server()
    assert server.standing.ready
    await settle_first_configuration(server)
    assert server.journal.position == 0


async def test_settle_with_a_peer(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A server states only its durable map, and is done when the peer has stated the same complete map (O1)."""
    network = MemoryNetwork()
    server = await make_server(config=make_config(members=TWO), settled=False, network=network, latency=0.3)
    nursery.start_soon(server.journal.run, server)
    recorder = record(server)
    peer = ScriptedPeer(make_config(N2, members=TWO), answers_heartbeats=False)
    await peer.listen(network, nursery)
    nursery.start_soon(settle_first_configuration, server)
    channel = await peer.channel(Purpose.CONTROL)
    both = {N1: incarnation(N1), N2: incarnation(N2)}
    frame = await channel.receive()
    assert frame.message == BootstrapStatement({}, False)  # It still listens for an existing cluster.
    await channel.send(BootstrapReply({N2: incarnation(N2)}, False), request_id=frame.request_id)
    learned = trio.current_time()
    frame = await channel.receive()
    assert frame.message == BootstrapStatement(both, False)
    assert trio.current_time() - learned >= 0.3
    assert store_of(server).inner._bootstrap == SaveBootstrap(both, done=False)
    readiness = [server.standing.ready]
    await channel.send(BootstrapReply(both, False), request_id=frame.request_id)
    await trio.sleep(1)
    readiness.append(server.standing.ready)
    assert readiness == [False, True]
    assert store_of(server).inner._bootstrap == SaveBootstrap(both, done=True)
    assert recorder.of(BootstrapDone) == [BootstrapDone(TWO)]


async def test_settle_peer_does_not_answer(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A peer that does not answer is dialled again after a while (O1, W3)."""
    network = MemoryNetwork()
    server = await make_server(config=make_config(members=TWO), settled=False, network=network)
    nursery.start_soon(server.journal.run, server)
    peer = ScriptedPeer(make_config(N2, members=TWO), answers_heartbeats=False)
    await peer.listen(network, nursery)
    nursery.start_soon(settle_first_configuration, server)
    silent = await peer.channel(Purpose.CONTROL)
    await silent.receive()
    began = trio.current_time()
    second = await peer.channel(Purpose.CONTROL)
    request_timeout = server.config.timeouts.request_timeout
    assert request_timeout <= trio.current_time() - began < request_timeout + 1
    assert "no answer" in server.standing.bootstrap.trouble
    frame = await second.receive()
    settled = {N1: incarnation(N1), N2: incarnation(N2)}
    await second.send(BootstrapReply(settled, True), request_id=frame.request_id)
    await trio.sleep(1)
    assert server.standing.ready


async def test_settle_reports_missing_members(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Missing members are reported once, with the reason, and not for each attempt (O1)."""
    network = MemoryNetwork()
    server = await make_server(settled=False, network=network)
    nursery.start_soon(server.journal.run, server)
    recorder = record(server)
    nursery.start_soon(settle_first_configuration, server)
    await trio.sleep(60)
    [event] = recorder.of(BootstrapWaiting)
    assert event.missing == ("n2", "n3")
    assert "connection refused" in event.problem
    await settle()
    assert not server.standing.ready


async def test_settle_reports_why_a_silent_member_is_missing(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The report waits for the end of the first attempt, so it has a reason also if a member never answers (O1)."""
    network = MemoryNetwork()
    server = await make_server(config=make_config(members=TWO), settled=False, network=network)
    nursery.start_soon(server.journal.run, server)
    recorder = record(server)
    [_listener] = await network.transport(N2).listen(server.config.members[N2])
    nursery.start_soon(settle_first_configuration, server)
    await trio.sleep(60)
    [event] = recorder.of(BootstrapWaiting)
    assert event.problem == "n2: the handshake took longer than 1.0 s (timeouts.dial_timeout)"


async def test_settle_map_changes_during_a_write(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A map that changes while an earlier one is written is stated only after it is durable itself (O1)."""
    network = MemoryNetwork()
    server = await make_server(settled=False, network=network, latency=1.0)
    nursery.start_soon(server.journal.run, server)
    peers = [ScriptedPeer(make_config(member), answers_heartbeats=False) for member in (N2, N3)]
    for peer in peers:
        await peer.listen(network, nursery)
    # A write takes one second, so the first one is in progress when the second member is heard.
    for member, pause in ((N2, 0.5), (N3, 0.0)):
        boot, stated = f"boot of {member}", {member: incarnation(member)}
        server.standing.bootstrap.meet(member, boot)
        learn(server, member, incarnation(member), boot, stated=stated, stated_done=False)
        if member == N2:
            nursery.start_soon(settle_first_configuration, server)
        await trio.sleep(pause)
    channel = await peers[0].channel(Purpose.CONTROL)
    frame = await channel.receive()
    assert isinstance(frame.message, BootstrapStatement)
    stored = store_of(server).inner._bootstrap
    assert stored is not None
    assert frame.message.incarnations == stored.incarnations


@pytest.mark.slow
async def test_settle_replaced_directory_returns(autojump_clock: MockClock) -> None:
    """A member whose directory was replaced is readmitted, and ``wait_leader`` returns there (O1, X3)."""
    async with running_scenario(forwarding=False) as cluster:
        await cluster.elected()
        await cluster.kill("n3")
        cluster.replace_disk("n3")
        await cluster.start("n3")
        with trio.fail_after(30):
            assert await cluster.nodes["n3"].wait_leader() == cluster.nodes["n1"].leader
            await cluster.nodes["n3"].wait_for(lambda node: node.members["n3"].role == "voter")
        # The program may only have been started with another directory by mistake.
        with pytest.raises(
            trio_raft.NotLeader, match="n3 started without its earlier data, because the data directory"
        ):
            await cluster.nodes["n3"].propose(b"x")


async def keep_stating(channel: Channel, request_id: int, settled: dict[ServerId, Incarnation]) -> None:
    """Answer this statement and all later ones on the connection."""
    try:
        while True:
            await channel.send(BootstrapReply(settled, True), request_id=request_id)
            request_id = (await channel.receive()).request_id
    except ChannelBroken:
        pass


async def test_settle_late_handshake_of_an_earlier_process(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """After a late handshake of a peer's earlier process, the peer is dialled again, and its map counts (O1, W2)."""
    network = MemoryNetwork()
    two = (N1, N2)
    server = await make_server(config=make_config(members=two), settled=False, network=network)
    nursery.start_soon(server.journal.run, server)
    peer = ScriptedPeer(make_config(N2, members=two), answers_heartbeats=False)
    await peer.listen(network, nursery)
    nursery.start_soon(settle_first_configuration, server)
    first = await peer.channel(Purpose.CONTROL)
    settled = {member: incarnation(member) for member in two}
    frame = await first.receive()
    server.standing.bootstrap.meet(N2, "an earlier process")
    nursery.start_soon(keep_stating, first, frame.request_id, settled)
    with trio.fail_after(60):
        second = await peer.channel(Purpose.CONTROL)
    assert not server.standing.ready
    frame = await second.receive()
    await second.send(BootstrapReply(settled, True), request_id=frame.request_id)
    await trio.sleep(1)
    assert server.standing.ready
