"""For an operator: the connections of all members.  A connection of its own asks, so no leader is needed."""

from contextlib import aclosing, suppress
from typing import Any

from trio_raft._client.client import Client
from trio_raft._errors import NoLeader, ProtocolError
from trio_raft._transport.channel import ChannelBroken
from trio_raft._transport.client_list import GATHER_SECONDS, request_list
from trio_raft._types.clients import ClientList


async def list_clients(client: Client[Any]) -> ClientList:
    """Ask each member in turn, until one has collected the list.

    Raises PermissionDenied for a limited certificate, ValueError if only earlier versions answer, and NoLeader if no
    member does.  Cancelled: no effect.
    """
    members = client._members  # noqa: SLF001
    began = members.clock.now()
    old_member = ""
    async with aclosing(members.dial_each()) as channels:
        async for channel in channels:
            with suppress(ChannelBroken, ProtocolError), members.clock.move_on_after(2 * GATHER_SECONDS):
                if (clients := await request_list(channel)) is not None:
                    return clients
                old_member = channel.peer
    if old_member:
        raise ValueError(f"{old_member} runs a version of trio_raft that lists no clients. Upgrade the members")
    raise NoLeader(members.clock.now() - began, client.why_not_connected or "no member has sent its list of clients")
