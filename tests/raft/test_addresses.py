"""Addresses are hints: which one is dialled next, and what a refused connection proves."""

import pytest
import trio
from trio.testing import MockClock

from tests.tasks.parts import N1, N2, acknowledge, connect, lead_term, listen_for, make_config, make_server
from trio_raft._server.raft.core.addresses import ADDRESSES_PER_SERVER, STRANGERS, AddressBook
from trio_raft._server.raft.core.peers import dial_peer
from trio_raft._transport.channel import ChannelBroken, ConnectionRefused
from trio_raft._types.messages import JoinReply, JoinRequest, Purpose, ServerId
from trio_raft.testing._world.network import MemoryNetwork


def known(book: AddressBook, server: ServerId) -> list[str]:
    return [address for member, address in book if member == server]


def test_next_address_after_a_failure() -> None:
    """After a failure the next address is used; one that works stays (M6)."""
    book = AddressBook(make_config().members)
    book.learn_all({N2: "n2:2"})
    found = [book.of(N2)]
    for failed in ("n2:1", "n2:1", "n2:2"):
        book.note_failed(N2, failed)
        found.append(book.of(N2))
    assert found == ["n2:1", "n2:2", "n2:2", "n2:1"]
    assert book.of(ServerId("n9")) is None


def test_addresses_are_bounded() -> None:
    """Only a few addresses of a server are kept, always with the newest and the one in use (M6)."""
    book = AddressBook(make_config().members)
    for port in range(2, 100):
        book.learn_all({N2: f"n2:{port}"})
    assert len(known(book, N2)) == ADDRESSES_PER_SERVER
    assert {"n2:1", "n2:99"} <= {*known(book, N2)}
    for number in range(2 * STRANGERS):
        book.note_announced(ServerId(f"stranger {number}"), "x:1", is_member=False)
    assert len({server for server, _ in book}) == STRANGERS
    book.learn_all({ServerId("n4"): "n4:1"})
    assert book.of(ServerId("n4")) == "n4:1"


def test_announced_address_is_used_first() -> None:
    """A member that has moved is dialled at once where it says that it is (M6)."""
    book = AddressBook(make_config().members)
    book.note_announced(N2, "n2:2", is_member=True)
    assert known(book, N2) == ["n2:2", "n2:1"]
    # Another server that was started with this id changes nothing for the member.
    book.note_announced(N2, "n2:3", is_member=False)
    assert known(book, N2) == ["n2:2", "n2:1", "n2:3"]


def test_what_a_refused_connection_proves() -> None:
    """Only at the address that the member's newest process has named, or at its only one (E11)."""
    book = AddressBook(make_config().members)
    assert book.is_certain(N2, "n2:1")
    book.learn_all({N2: "n2:2"})
    assert [book.is_certain(N2, address) for address in ("n2:1", "n2:2")] == [False, False]
    book.note_announced(N2, "n2:2", is_member=True)
    assert [book.is_certain(N2, address) for address in ("n2:1", "n2:2")] == [False, True]
    book.note_announced(N2, "n2:3", is_member=False)
    assert [book.is_certain(N2, address) for address in ("n2:1", "n2:2", "n2:3")] == [False, False, False]


async def test_refused_at_an_old_address(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A refused connection at an old address is no proof that the process is gone (E11)."""
    network = MemoryNetwork()
    server = await make_server(network=network)
    await listen_for(server, nursery)
    with pytest.raises(ConnectionRefused):
        await dial_peer(server, N2, Purpose.CONTROL)
    # n2 connects, and names its address.  Later the settings of another member have brought an old one.
    await connect(network, server, Purpose.CONTROL)
    server.addresses.learn_all({N2: "n2:old"})
    server.addresses.note_failed(N2, "n2:1")
    with pytest.raises(ChannelBroken) as caught:
        await dial_peer(server, N2, Purpose.CONTROL)
    assert not isinstance(caught.value, ConnectionRefused)
    with pytest.raises(ConnectionRefused):
        await dial_peer(server, N2, Purpose.CONTROL)


@pytest.mark.parametrize("address", ["", "nowhere", "n2:port", "n2:99999"])
async def test_address_that_is_none(autojump_clock: MockClock, nursery: trio.Nursery, address: str) -> None:
    """A server that asks with something that is no address is refused, and nothing is recorded (W1, M6)."""
    network = MemoryNetwork()
    server = await make_server(network=network)
    nursery.start_soon(server.journal.run, server)
    await listen_for(server, nursery)
    lead_term(server, 1)
    await server.journal.wait_durable(server.journal.position)
    acknowledge(server, n2=1)
    # The first configuration has no addresses; the next one has.
    server.append_configuration(server.require_leadership(), server.configuration_with_addresses)
    await server.journal.wait_durable(server.journal.position)
    acknowledge(server, n2=2)
    replies = []
    for asked in (address, "n2:2"):
        channel = await connect(network, server, Purpose.JOIN)
        replies.append(await channel.request(JoinRequest(asked), JoinReply))
    assert [reply.leader for reply in replies] == [N1, N1]
    assert replies[0].problem.startswith("the address of n2 must be host:port")
    assert (replies[0].members[N2], replies[1].members[N2]) == ("n2:1", "n2:2")
    assert (server.state.configuration.index, replies[1].problem) == (3, "")


async def test_join_request_never_sent(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A server that connects in order to join, and asks nothing, is disconnected (W3)."""
    network = MemoryNetwork()
    server = await make_server(network=network)
    await listen_for(server, nursery)
    channel = await connect(network, server, Purpose.JOIN)
    began = trio.current_time()
    with pytest.raises(ChannelBroken):
        await channel.receive()
    assert trio.current_time() - began <= server.config.timeouts.request_timeout + 0.1
