"""A follower that is behind gets the outcomes of urgent commands from the leader (X15).

A follower computes the outcome of a forwarded command itself, when it applies the entry.  With a slow disk or a
backlog, that may take longer than a lease lasts.  But the leader's table of sessions has the same outcome until the
caller has acknowledged it.  Whichever comes first settles the ticket.

House rule: if the leader has no outcome, for whatever reason, the ticket's ``LeaderLink`` settles it as usual.
"""

import zlib
from typing import Any

import trio

from trio_raft._calls.leader_calls import OutcomeOf
from trio_raft._calls.leader_outcomes import OutcomePart
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._calls.session_table import checksum_of
from trio_raft._calls.tickets import Ticket
from trio_raft._errors import RaftError
from trio_raft._server.raft.core.server import Server
from trio_raft._server.requests.forwarding import ask_leader, submit
from trio_raft._server.requests.late_commands import WatchedCommand
from trio_raft._server.requests.leader_link import MAX_CALLS
from trio_raft._types.entry import EntryKind, split_session_command

MAX_REQUESTS = MAX_CALLS // 2
"""The most requests for outcomes in flight, so that they neither crowd out other calls nor burden a slow leader."""


def submit_watched_now(server: Server, data: bytes, kind: EntryKind) -> Ticket[Any] | None:
    """Submit an urgent command without waiting, or return None.  An overdue outcome is fetched from the leader."""
    ticket = server.proposals.submit_if_possible(data, kind, urgent=True)
    server.late_commands.watch(ticket, data)
    return ticket


async def submit_watched(server: Server, data: bytes, kind: EntryKind) -> Ticket[Any]:
    """Submit an urgent command, waiting for a leader and capacity.  An overdue outcome is fetched from the leader."""
    ticket = await submit(server, data, kind, urgent=True)
    server.late_commands.watch(ticket, data)
    return ticket


async def fetch_late_outcomes(server: Server, results: OutcomeCodec[Any]) -> None:
    """Ask the leader for the outcome of each urgent command that this server is slow to apply, until cancelled."""
    places = trio.Semaphore(MAX_REQUESTS)

    async def fetch(late: WatchedCommand) -> None:
        await _fetch(server, results, late)
        places.release()

    async with trio.open_nursery() as nursery:
        while True:
            await places.acquire()
            nursery.start_soon(fetch, await server.late_commands.next_late())


async def _fetch(server: Server, results: OutcomeCodec[Any], late: WatchedCommand) -> None:
    if not late.ticket.index:  # The leader has not appended it yet.
        server.late_commands.watch(late.ticket, late.data)
        return
    try:
        outcome = await _ask_for_parts(server, late)
    except (RaftError, ValueError, trio.ClosedResourceError):  # ValueError: the leader's version lacks the call.
        return
    if outcome is None or not late.is_awaited:
        return
    server.late_commands.newest_fetched = max(server.late_commands.newest_fetched, late.ticket.index)
    try:
        late.ticket.resolve(results.decode_to_pass_on(outcome))
    except Exception as error:  # Rejected, or a result that has not the declared type.
        late.ticket.fail(error)


async def _ask_for_parts(server: Server, late: WatchedCommand) -> bytes | None:
    command_id, command = split_session_command(late.data)
    outcome = b""
    while late.is_awaited:
        call = OutcomeOf(
            session_index=command_id.session_index,
            session_term=command_id.session_term,
            sequence=command_id.sequence,
            checksum=checksum_of(command),
            index=late.ticket.index,
            start=len(outcome),
        )
        part = await ask_leader(server, call)
        if not isinstance(part, OutcomePart):
            return None
        outcome += part.data
        if part.is_last:
            # The parts may be of two leaders, whose versions of the program encode the outcome differently.
            return outcome if zlib.crc32(outcome) == part.checksum else None
    return None
