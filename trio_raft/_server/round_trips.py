"""This module measures the round trip to a member after a slow dial (``pacing/slow_links.py``).

The usual connections cannot tell a slow network from a dead member, because they give up first.  So this task dials
with a longer timeout, and times the handshake's greeting.

House rule: what it finds only goes into texts, and into the wait for a report (``status/gathering.py``).
"""

import math

import attrs
import trio

from trio_raft._errors import ProtocolError
from trio_raft._server.raft.core.server import Server
from trio_raft._server.status.gathering import dial_for_status
from trio_raft._transport.channel import ChannelBroken
from trio_raft._types.messages import ServerId

SAMPLES = 2
"""How many round trips are timed per measurement.  The shortest counts, as one may include a process pause."""

PROBE_DIAL_TIMEOUTS = 10
"""The timeout for a dial that measures a round trip, as a multiple of ``dial_timeout``."""

PAUSE_SECONDS = 3.0
"""Seconds between two measurements of a slow link's round-trip time."""


def start_measuring(nursery: trio.Nursery, server: Server, peer: ServerId) -> None:
    """Start a task that measures the round-trip time to ``peer``, for as long as the link is slow."""
    nursery.start_soon(_measure, server, peer, name=f"round trips[{peer}]")


async def _measure(server: Server, peer: ServerId) -> None:
    """Keep measuring and reporting the round-trip time to ``peer``, until the link is fast enough or is down."""
    links = server.slow_links
    try:
        while (seconds := await _slow_round_trip(server, peer)) is not None:
            is_new = peer not in links.slow
            links.note_slow(peer, seconds)
            if is_new:
                server.events.publish_problem(links.slow[peer], host=peer)
            await server.environment.clock.sleep(PAUSE_SECONDS)
    finally:
        links.forget(peer)


async def _slow_round_trip(server: Server, peer: ServerId) -> float | None:
    """Measure the round trip to ``peer`` in seconds; None if it is short enough for the timeouts, or the dial fails."""
    usual = server.config.timeouts
    patient = attrs.evolve(usual, dial_timeout=PROBE_DIAL_TIMEOUTS * usual.dial_timeout)
    shortest = math.inf
    for _ in range(SAMPLES):
        try:
            channel = await dial_for_status(server, peer, patient)
        except (ChannelBroken, ProtocolError):
            return None
        await channel.drop()
        shortest = min(shortest, channel.greeting_seconds)
        if shortest <= server.slow_links.longest:
            return None
    return shortest
