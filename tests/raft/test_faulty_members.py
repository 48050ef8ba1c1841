"""A member that sends anything at all: it never ends the node, and never keeps it from serving the others."""

import random
from collections.abc import Callable
from contextlib import suppress

import pytest
import trio
from trio.testing import MockClock

from tests.support.extent import seeds
from tests.tasks.parts import N1, N2, N3, connect, handshake_of, incarnation, lead_term, make_config, make_server
from tests.tasks.saving import make_snapshot
from trio_raft._errors import NotLeader, ProtocolError
from trio_raft._rules.state import Role
from trio_raft._server.peer_service import PeerService
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.elections.election import campaign, follow
from trio_raft._server.raft.leader import lead
from trio_raft._server.raft.membership.bootstrap import settle_first_configuration
from trio_raft._server.raft.snapshots.receiving import SnapshotInstaller
from trio_raft._transport.channel import Channel, ChannelBroken, accept
from trio_raft._types.configuration import Configuration, encode_configuration
from trio_raft._types.entry import Entry, EntryKind, LogIndex, Term, make_entry
from trio_raft._types.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapStatement,
    ClientAsks,
    ClientCall,
    ForwardedCall,
    ForwardedCommands,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    JoinRequest,
    LossNotice,
    LossNoticeReply,
    Message,
    Purpose,
    Rejection,
    RequestVote,
    RequestVoteReply,
    ServerId,
    SnapshotStatus,
    TimeoutNow,
    TimeoutNowReply,
)
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.network import MemoryNetwork

EDGES = (0, 1, 2, 3, 4, 5, 6, 7, 39, 40, 41, (1 << 62) - 1, 1 << 62, (1 << 62) + 1, (1 << 63) - 1)
"""Terms and indexes around those that the server has, and around all limits."""


class Sender:
    """Makes random messages.  Most numbers are plausible, so that many messages pass the first checks."""

    def __init__(self, seed: int, server: Server) -> None:
        self.random = random.Random(seed)
        self.server = server

    def number(self) -> int:
        if self.random.random() < 0.3:
            return self.random.choice(EDGES)
        return self.random.randint(0, 8)

    def flag(self) -> bool:
        return self.random.random() < 0.5

    def term(self) -> Term:
        current = self.server.state.current_term
        return Term(self.random.choice((current, current, current, max(current - 1, 0), current + 1, self.number())))

    def index(self) -> LogIndex:
        state = self.server.state
        known = (state.commit_index, state.log.last_index, state.log.base_index, state.log.last_index + 1)
        return LogIndex(self.random.choice((*known, self.number())))

    def text(self) -> str:
        return self.random.choice(("", "n1", "n2", "n9", "x" * 5000, "a\nb", "n2:1", "nowhere", "a:99999999"))

    def entries(self, after: int, term: int) -> list[Entry]:
        found: list[Entry] = []
        for index in range(after + 1, after + 1 + self.random.choice((0, 1, 1, 3))):
            if index >= 1 << 63:
                break
            term = min(term + self.random.choice((0, 0, 1)), (1 << 63) - 1)
            kind = self.random.choice((EntryKind.COMMAND, EntryKind.NO_OP, EntryKind.CONFIGURATION))
            data = self.random.choice((b"", b"x"))
            if kind is EntryKind.CONFIGURATION and self.random.random() < 0.9:
                voters = tuple(self.random.sample([N1, N2, N3, ServerId("n9")], self.random.randint(1, 4)))
                known = {voter: incarnation(voter) for voter in voters}
                data = encode_configuration(Configuration(voters, index=LogIndex(index), incarnations=known))
            found.append(make_entry(index=LogIndex(index), term=Term(term), kind=kind, data=data))
        return found

    def append_entries(self) -> Message:
        prev = self.index()
        log = self.server.state.log
        known = log.base_index <= prev <= log.last_index and self.random.random() < 0.8
        prev_term = log.term_at(prev) if known else self.term()
        entries = self.entries(prev, prev_term)
        return AppendEntries(self.term(), N2, prev, prev_term, self.index(), entries)

    def control(self) -> Message:
        choice: Callable[[], Message] = self.random.choice(
            (
                lambda: Heartbeat(self.term(), N2, self.number()),
                lambda: RequestVote(
                    self.term(),
                    N2,
                    self.index(),
                    self.term(),
                    bool(self.number() % 2),
                    transfer=bool(self.number() % 2),
                ),
                lambda: LossNotice(self.term(), N2, self.index()),
                lambda: TimeoutNow(self.term(), N2),
                lambda: BootstrapStatement(
                    {ServerId(self.text()): incarnation(N2) for _ in range(self.number() % 9)}, self.flag()
                ),
            )
        )
        return choice()

    def snapshot(self) -> Message:
        made = make_snapshot(max(self.index(), 1), max(self.term(), 1), b"state\n")
        start = self.random.choice((0, 0, 10))
        data = self.random.choice((b"", made.data[start:], b"junk"))
        message = made.message(start, data, transfer=self.random.choice(("t", "u")))
        assert isinstance(message, InstallSnapshot)
        return InstallSnapshot(
            self.term(),
            N2,
            message.transfer,
            message.last_included_index,
            message.last_included_term,
            message.digest,
            message.total,
            message.offset,
            message.data,
        )

    def forwarded(self) -> Message:
        if self.flag():
            return ForwardedCall(self.random.choice((b"", b"x", b"\x81\xa4kind\x01", b"\x93" * 500)))
        commands = tuple(self.random.randbytes(self.random.choice((0, 1, 20, 40))) for _ in range(self.number() % 9))
        kinds = bytes(self.random.choice((1, 1, 1, 2, 4, 99)) for _ in commands)
        return ForwardedCommands(self.number(), kinds, commands)

    def message(self, purpose: Purpose) -> Message:
        """A random message, mostly one that fits the purpose."""
        makers: dict[Purpose, Callable[[], Message]] = {
            Purpose.REPLICATION: self.append_entries,
            Purpose.CONTROL: self.control,
            Purpose.SNAPSHOT: self.snapshot,
            Purpose.JOIN: lambda: JoinRequest(self.text()),
            Purpose.FORWARD: self.forwarded,
            Purpose.CLIENT: lambda: ClientCall(self.random.choice(list(ClientAsks)), self.random.randbytes(40)),
        }
        if self.random.random() < 0.05:
            purpose = self.random.choice(list(Purpose))
        return makers.get(purpose, self.forwarded)()


async def talk(network: MemoryNetwork, server: Server, sender: Sender) -> None:
    """Open connections for all purposes, and send random messages on them.  Whatever ends is opened again."""
    channels: dict[Purpose, Channel] = {}
    for number in range(60):
        purpose = sender.random.choice(list(Purpose))
        try:
            if purpose not in channels:
                channels[purpose] = await connect(network, server, purpose)
            await channels[purpose].send(sender.message(purpose), request_id=number)
            with trio.move_on_after(sender.random.choice((0.001, 0.1))):
                await channels[purpose].receive()
                continue
            channels.pop(purpose)
        except (ChannelBroken, ProtocolError, ValueError):
            channels.pop(purpose, None)


async def run_one(role: Role, seed: int) -> None:
    """Serve a member that sends random messages.  Raises what ends the node."""
    network, starts = MemoryNetwork(), role is Role.FOLLOWER and seed % 4 == 0
    server = await make_server(terms=() if starts else (1, 1, 2, 3), term=3, network=network, settled=not starts)
    async with trio.open_nursery() as nursery:
        installer = SnapshotInstaller(server)
        [listener] = await server.transport.listen(server.config.listen_address)
        nursery.start_soon(server.journal.run, server)
        nursery.start_soon(installer.run)
        nursery.start_soon(trio.serve_listeners, PeerService(server, installer).serve, [listener])
        nursery.start_soon(settle_first_configuration, server)
        if not starts:
            server.state.raise_commit(LogIndex(2))
        if role is Role.LEADER:
            lead_term(server, 4)
        await talk(network, server, Sender(seed, server))
        nursery.cancel_scope.cancel()


@pytest.mark.soak
@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.LEADER])
async def test_no_message_ends_the_node(role: Role, autojump_clock: MockClock) -> None:
    """Whatever messages a member sends, in whatever order, the node goes on (A5)."""
    for seed in seeds(3, 20):
        await run_one(role, seed)


# ------------------------------------------------------------------------------------------- as the answering side


class Liar(Sender):
    """Answers requests with random replies.  Most of them are of the right type."""

    def reply(self, request: Message) -> Message:
        replies: dict[type[Message], Callable[[], Message]] = {
            Heartbeat: lambda: HeartbeatReply(self.term(), self.number(), self.flag(), clock=float(self.number())),
            RequestVote: lambda: self.vote_reply(request),
            AppendEntries: lambda: self.append_reply(request),
            InstallSnapshot: lambda: InstallSnapshotReply(
                self.term(), self.random.choice(list(SnapshotStatus)), self.number(), self.text()
            ),
            LossNotice: lambda: LossNoticeReply(self.term(), self.flag()),
            TimeoutNow: lambda: TimeoutNowReply(self.term(), self.flag(), self.text()),
        }
        kind = type(request) if self.random.random() < 0.97 else self.random.choice(list(replies))
        return replies.get(kind, replies[Heartbeat])()

    def vote_reply(self, request: Message) -> Message:
        pre_vote = request.pre_vote if isinstance(request, RequestVote) else self.flag()
        requested = request.term if isinstance(request, RequestVote) else self.term()
        acknowledged = {incarnation(N3): self.index()} if self.flag() else {}
        current = self.server.state.current_term
        term = current if self.random.random() < 0.8 else self.term()
        return RequestVoteReply(term, self.random.random() < 0.9, pre_vote, requested, self.text(), acknowledged)

    def append_reply(self, request: Message) -> Message:
        last = self.index()
        if isinstance(request, AppendEntries) and self.random.random() < 0.8:
            last = LogIndex(request.prev_log_index + len(request.entries))
        term = self.server.state.current_term if self.random.random() < 0.9 else self.term()
        if self.random.random() < 0.5:
            return AppendEntriesReply(term, True, last)
        rejection = self.random.choice(list(Rejection))
        return AppendEntriesReply(term, False, last, rejection, self.index(), self.term())

    async def serve(self, stream: trio.abc.Stream) -> None:
        config = make_config(N2)
        with suppress(ChannelBroken, ProtocolError):
            channel = await accept(
                MemoryNetwork().transport("any"),
                stream,
                handshake_of(config),
                environment=make_environment(98),
                timeouts=config.timeouts,
            )
            while True:
                frame = await channel.receive()
                request_id = frame.request_id if self.random.random() < 0.98 else self.number()
                await channel.send(self.reply(frame.message), request_id=request_id)


async def campaign_and_lead(server: Server) -> None:
    """The role loop of a node."""
    while True:
        with trio.CancelScope() as server.role_scope:
            await {Role.FOLLOWER: follow, Role.CANDIDATE: campaign, Role.LEADER: lead}[server.state.role](server)
        await trio.lowlevel.checkpoint()


async def run_with_liar(seed: int) -> None:
    """Let a server campaign and lead while another member answers at random.  Raises what ends the node."""
    network = MemoryNetwork()
    server = await make_server(terms=(1, 1, 2, 3), term=3, network=network)
    liar = Liar(seed, server)
    async with trio.open_nursery() as nursery:
        [listener] = await network.transport(N2).listen("n2:1")
        nursery.start_soon(server.journal.run, server)
        nursery.start_soon(trio.serve_listeners, liar.serve, [listener])
        nursery.start_soon(campaign_and_lead, server)
        for _ in range(30):
            await trio.sleep(0.5)
            with suppress(NotLeader, trio.WouldBlock):
                server.proposals.submit_nowait(b"x")
        nursery.cancel_scope.cancel()


async def test_no_reply_ends_the_node(autojump_clock: MockClock) -> None:
    """Whatever a member answers, the node that asked goes on (A5)."""
    for seed in seeds(2, 10):
        await run_with_liar(seed)
