"""Serving clients: who is admitted, and that nothing a client sends harms the cluster."""

import random
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, TypeVar

import attrs
import pytest
import trio
from trio.testing import MockClock

import trio_raft
from tests.support.ports import held_ports
from tests.support.tls import Authority
from tests.tasks.connecting import ADDRESSES, N1, N2, make_handshake
from trio_raft import Committed, Config, ConfigurationError, HandshakeRefused, NoLeader, Rejected
from trio_raft._calls.leader_calls import decode_outcome
from trio_raft._calls.session_table import encode_lifetime
from trio_raft._client.client import settings_of
from trio_raft._client.members import handshake_of
from trio_raft._entry import OPEN_SESSION, CommandId, in_session
from trio_raft._messages import CLIENT, ClientAsks, ClientCall, ClientReply, Feature, Purpose
from trio_raft._transport.channel import Channel, ChannelBroken, dial
from trio_raft._transport.codec import encode_frame
from trio_raft._transport.handshake import Handshake
from trio_raft.testing._world.environment import VirtualWorkers
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.network import MemoryNetwork

MachineT = TypeVar("MachineT", bound=trio_raft.StateMachine[Any, Any])

MEMBERS = {"n1": "n1:1"}
ADD_ONE = b"\x92\xa3Add\x81\xa6amount\x01"
"""The command ``Add(1)``."""


@attrs.frozen
class Add:
    amount: int


class Total(trio_raft.StateMachine[Add, int]):
    """Adds numbers, and answers with multiples of the total."""

    def __init__(self) -> None:
        self.total = 0
        self.answers = 0

    def apply(self, entry: Committed[Add]) -> int:
        self.total += entry.command.amount
        return self.total

    def query(self, factor: int) -> int | str:
        self.answers += 1
        if factor < 0:
            return 1 // 0
        return self.total * factor if factor < 100 else "x" * factor


# ---------------------------------------------------------------------------------------------- admission


def client_handshake(members: Mapping[str, str] = ADDRESSES) -> Handshake:
    """A client's side."""
    config = settings_of(members, "demo", None, trio_raft.Timeouts(), insecure=False)
    return handshake_of(config, boot_id="boot of a client")


def serving(*, clients: int = 0, max_clients: int = 1, **changes: object) -> Handshake:
    """The side of a member that serves one client."""
    made = make_handshake(N2, **changes)  # type: ignore[arg-type]
    config = attrs.evolve(made.config, max_clients=max_clients)
    return attrs.evolve(made, config=config, clients=lambda: clients)


@pytest.mark.parametrize("purpose", Purpose)
def test_client_opens_only_connections_for_clients(purpose: Purpose) -> None:
    """A client cannot vote, replicate, join or forward; and a member makes no calls as a client (A1)."""
    for_clients = purpose is Purpose.CLIENT
    hello = client_handshake().hello(receiver=N2, purpose=purpose)
    for listening in (serving(), serving(admission="automatic"), serving(done=False)):
        assert listening.answer(hello).accepted == for_clients
    hello = make_handshake(N1).hello(receiver=N2, purpose=purpose)
    assert serving().answer(hello).refusal_code == ("purpose" if for_clients else "")


@pytest.mark.parametrize(
    ("names", "sender", "purpose", "accepted"),
    [
        (["client"], CLIENT, Purpose.CLIENT, True),
        (["web1.example.org", "client"], CLIENT, Purpose.CLIENT, True),
        (["web1.example.org"], CLIENT, Purpose.CLIENT, False),
        (["n1"], CLIENT, Purpose.CLIENT, False),
        (None, CLIENT, Purpose.CLIENT, False),
        # Even where every server with a certificate may join.
        (["client"], "client", Purpose.JOIN, False),
        (["client", "n9"], "n9", Purpose.JOIN, False),
        (["n9"], "n9", Purpose.JOIN, True),
    ],
)
def test_certificate_of_a_client(names: list[str] | None, sender: str, purpose: Purpose, accepted: bool) -> None:
    """With certificates, exactly those with the name client belong to clients, and they prove nothing else (A1)."""
    listening = serving(admission="automatic")
    tls = trio_raft.TLS(certificate="c", key="k", authority="a")
    listening = attrs.evolve(listening, config=attrs.evolve(listening.config, tls=tls))
    hello = attrs.evolve(client_handshake().hello(receiver=N2, purpose=purpose), sender=trio_raft.ServerId(sender))
    assert listening.answer(hello, names=names).accepted == accepted


def test_refusals_of_clients() -> None:
    """A member serves no clients unless its settings permit it, and not more than they permit (A2)."""
    hello = client_handshake().hello(receiver=N2, purpose=Purpose.CLIENT)
    assert serving(max_clients=0).answer(hello).refusal == (
        "n2 serves no clients. To serve them, set max_clients in its settings"
    )
    assert serving(clients=1).answer(hello).refusal.startswith("n2 has 1 clients.")
    assert serving(cluster_id="other").answer(hello).refusal_code == "cluster"
    with pytest.raises(HandshakeRefused, match="Raise max_clients"):
        client_handshake().check_reply(attrs.evolve(serving(clients=1).answer(hello), refusal=""), receiver=N2)


def test_settings_of_clients(tmp_path: Path) -> None:
    """No member has the id of the clients, and max_clients is a whole number."""
    with pytest.raises(ConfigurationError, match="members: must not contain the id 'client'"):
        Config(node_id="client", cluster_id="c", members={"client": "h:1"}, data_directory=tmp_path)
    with pytest.raises(ConfigurationError, match="max_clients: must be a whole number and at least 0, not -1"):
        Config(node_id="n1", cluster_id="c", members=MEMBERS, data_directory=tmp_path, max_clients=-1)


# ---------------------------------------------------------------------------------------------- what clients send


@asynccontextmanager
async def single_node(network: MemoryNetwork, machine: MachineT) -> AsyncIterator[trio_raft.Node[MachineT]]:
    """A cluster of one node, which accepts only small messages."""
    limits = trio_raft.Limits(max_command_bytes=1000, max_batch_bytes=1000, max_frame_body=4000)
    config = Config(
        node_id="n1", cluster_id="demo", members=MEMBERS, data_directory="/nowhere", max_clients=3, limits=limits
    )
    async with trio_raft.open_node(
        config,
        machine,
        log_store=trio_raft.MemoryLogStore(),
        snapshot_store=trio_raft.MemorySnapshotStore(),
        transport=network.transport("n1"),
        environment=make_environment(1),
    ) as node:
        await node.wait_leader()
        yield node


@asynccontextmanager
async def served() -> AsyncIterator[tuple[trio_raft.Node[Total], Channel]]:
    """A node, and a bare connection of a client to it."""
    network = MemoryNetwork()
    async with single_node(network, Total()) as node:
        yield node, await connect(network)


class WithoutBatches(Handshake):
    """A client of an earlier version."""

    def hello(self, **arguments):
        hello = super().hello(**arguments)
        return attrs.evolve(hello, features=hello.features & ~Feature.CLIENT_BATCHES.value)


async def connect(network: MemoryNetwork, kind: type[Handshake] = WithoutBatches) -> Channel:
    return await dial(
        network.transport("client"),
        MEMBERS["n1"],
        kind(**attrs.asdict(client_handshake(MEMBERS), recurse=False)),
        receiver=N1,
        purpose=Purpose.CLIENT,
        environment=make_environment(2),
        timeouts=trio_raft.Timeouts(),
    )


async def outcome(channel: Channel, asks: ClientAsks, data: bytes) -> object:
    """The encoded result of a call, or its error as text."""
    reply = await channel.request(ClientCall(asks, data), ClientReply)
    return str(decode_outcome(reply.data)) if reply.failed else reply.data


async def test_what_is_no_command_never_enters_the_log(autojump_clock: MockClock) -> None:
    """A command that ``apply`` could not handle is refused, because it would stop every server (A5)."""
    async with served() as (node, channel):
        session = await open_session(channel)
        before = node.last_applied
        for data, problem in (
            (b"junk", "these bytes are not a command"),
            (b"\x92\xa3Add\x81\xa6amount\xa1x", "these bytes are not a command"),
            (b"\x92\xa3Sub\x81\xa6amount\x01", "Sub"),
            (bytes(1001), "1001 bytes, more than limits.max_command_bytes"),
        ):
            assert problem in str(await outcome(channel, ClientAsks.COMMAND, in_session((*session, 1, 0), data)))
        assert "refused" in str(await outcome(channel, ClientAsks.COMMAND, b"short"))
        assert node.last_applied == before
        assert await outcome(channel, ClientAsks.COMMAND, in_session((*session, 1, 0), ADD_ONE)) == b"\0\1"


async def test_questions(autojump_clock: MockClock) -> None:
    """A question that cannot be read or answered is an error of its client alone."""
    async with served() as (_, channel):
        assert await outcome(channel, ClientAsks.QUESTION, b"\x03") == b"\0\0"
        for question, problem in (
            (b"junk", "these bytes are not"),
            (b"\xcd\x20\x00", "the answer has 8196 bytes, more than limits.max_frame_body"),
            (b"\xff", "n1 cannot answer the question: ZeroDivisionError: "),
        ):
            assert problem in str(await outcome(channel, ClientAsks.QUESTION, question))


async def open_session(channel: Channel) -> tuple[int, int]:
    data = in_session(OPEN_SESSION, encode_lifetime(60))
    reply = await channel.request(ClientCall(ClientAsks.COMMAND, data), ClientReply)
    return reply.index, reply.term


async def test_random_calls_harm_nothing(autojump_clock: MockClock) -> None:
    """Whatever a client sends, the node goes on, and other clients are served (A2, A5)."""
    draw = random.Random(5)
    async with served() as (node, channel):
        for _ in range(300):
            numbers = CommandId(*[draw.choice([0, 1, 2, 3, 1 << 63]) for _ in range(4)])
            data = draw.choice([b"", draw.randbytes(3), ADD_ONE])
            await outcome(channel, ClientAsks.COMMAND, in_session(numbers, data))
            await outcome(channel, ClientAsks.QUESTION, data)
        assert node.role == "leader"
        assert await outcome(channel, ClientAsks.QUESTION, b"\x00") == b"\0\0"


async def test_client_with_too_many_calls_is_disconnected(autojump_clock: MockClock) -> None:
    """A client that has more calls under way than it may loses its connection, and the node goes on (A2)."""
    async with served() as (node, channel):
        command = in_session((*await open_session(channel), 1, 0), ADD_ONE)
        workers = node._server.environment.run_blocking
        assert isinstance(workers, VirtualWorkers)
        workers.latency = 0.5  # So that the commands wait for the disk.
        call = encode_frame(ClientCall(ClientAsks.COMMAND, command), request_id=1)
        with trio.fail_after(60), pytest.raises(ChannelBroken):
            await channel.send_frames(call * (2 * 4000 // len(command) + 1))
            while True:
                await channel.receive()
        workers.latency = 0.0
        assert await node.propose(Add(1)) == 2


async def test_answers_do_not_collect(autojump_clock: MockClock) -> None:
    """If a client asks much but receives nothing, the state machine answers only what the connection takes (A2)."""
    network = MemoryNetwork()
    async with single_node(network, Total()) as node:
        channel = await connect(network)
        network.cut("n1", "client")
        for number in range(1000):
            await channel.send(ClientCall(ClientAsks.QUESTION, b"\xcd\x0e\x00"), request_id=number)
        await trio.sleep(1)
        assert 0 < node.machine.answers < 500


# ---------------------------------------------------------------------------------------------- the client


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (({}, "demo", Total), "members: must name a member"),
        (({"n1": "somewhere"}, "demo", Total), "members.n1: must be host:port"),
        (({"n1": "10.0.0.1:7101"}, "demo", Total), "tls: missing, but other machines can reach 10.0.0.1:7101"),
        (({"n1": "127.0.0.1:7101"}, "", Total), "cluster_id: must not be empty"),
        (({"n1": "127.0.0.1:7101"}, "demo", Total()), "pass the class of the state machine, Total"),
    ],
)
async def test_wrong_arguments(arguments: tuple[dict[str, str], str, type[Total]], problem: str) -> None:
    """``open_client`` says which argument is wrong before it begins."""
    with pytest.raises(ConfigurationError, match=problem):
        async with trio_raft.open_client(*arguments):
            pass


class Text(trio_raft.StateMachine[int, str]):
    """Answers with a text of any length, and refuses negative lengths with one as long."""

    def apply(self, entry: Committed[int]) -> str:
        if entry.command < 0:
            raise Rejected("x" * -entry.command)
        return "x" * entry.command


class Number(trio_raft.StateMachine[int, int]):
    """What a client takes a ``Text`` for that has another version of the program."""


@pytest.mark.parametrize(
    ("machine", "command", "error", "problem"),
    [
        (Text, 5000, TypeError, r"^the command was applied, but its result has 500\d bytes"),
        (Text, -5000, Rejected, "^x{1000}…$"),
        (Number, 5, TypeError, "^the command was applied, but its result cannot be read here"),
    ],
)
async def test_result_that_does_not_arrive(
    autojump_clock: MockClock,
    machine: type[trio_raft.StateMachine[int, Any]],
    command: int,
    error: type[Exception],
    problem: str,
) -> None:
    """If a result is too large, or has another type, the error says that the command was applied (C1)."""
    network = MemoryNetwork()
    async with (
        single_node(network, Text()) as node,
        trio_raft.open_client(
            MEMBERS, "demo", machine, transport=network.transport("client"), environment=make_environment(2)
        ) as client,
    ):
        with trio.fail_after(10), pytest.raises(error, match=problem):
            await client.propose(command)
        assert node.last_applied > 0


@pytest.fixture
def port() -> Iterator[int]:
    with held_ports(1) as ports:
        yield ports[0]


async def test_client_with_a_certificate(port: int, tmp_path: Path) -> None:
    """Over TLS, a client with its certificate is served, and one with a member's certificate does not begin (A1)."""
    authority, members = Authority(tmp_path), {"n1": f"127.0.0.1:{port}"}
    config = Config(
        node_id="n1",
        cluster_id="demo",
        members=members,
        data_directory=tmp_path / "n1",
        tls=authority.issue("n1"),
        max_clients=1,
    )
    async with trio_raft.open_node(config, Total()):
        async with trio_raft.open_client(members, "demo", Total, tls=authority.issue("client")) as client:
            assert await client.propose(Add(2)) == 2
            assert await client.query(3) == 6
        with pytest.raises(ConfigurationError, match="its certificate is that of n1, not of client"):
            async with trio_raft.open_client(members, "demo", Total, tls=config.tls):
                pass
        timeouts = trio_raft.Timeouts(disk_stall_timeout=0.3, request_timeout=0.3, replication_stall_timeout=0.3)
        async with trio_raft.open_client(members, "demo", Total, timeouts=timeouts) as client:
            with pytest.raises(NoLeader, match="n1: "):
                await client.propose(Add(2))


# ------------------------------------------------------------------------------------ rare cases


async def test_command_larger_than_a_frame(autojump_clock: MockClock) -> None:
    """A client refuses a command that is too large for the member's frames, and its next command succeeds."""

    class Lengths(trio_raft.StateMachine[bytes, int]):
        def apply(self, entry: Committed[bytes]) -> int:
            return len(entry.command)

    network = MemoryNetwork()
    opening = trio_raft.open_client(
        MEMBERS, "demo", Lengths, transport=network.transport("client"), environment=make_environment(2)
    )
    async with single_node(network, Lengths()), opening as client:
        with pytest.raises(ValueError, match="max_frame_body of n1 is 4000"):
            await client.propose(bytes(5000))
        assert await client.propose(b"abc") == 3
