"""Replacing a client's connection after its certificate was renewed, before the member ends it at the expiry (A8).

The new connection opens first, so no renewal of a lease waits for a handshake.  The old one normally ends after its
last reply (``Link.retire_for_move``).  It ends earlier if its member has no leader, or if urgent calls sent during the
move are still unanswered ``URGENT_HEARTBEAT_TIMEOUTS`` after the last earlier call's reply.  Unanswered calls are then
sent again on the new connection.
"""

from collections.abc import Awaitable, Callable

from trio_raft._runtime.environment import Environment
from trio_raft._transport.channel import Channel
from trio_raft._transport.credentials import Credentials, CurrentCredentials
from trio_raft._transport.identity import certificate_names, rights_in
from trio_raft._types.rights import Rights

MAX_SPREAD_SECONDS = 30.0
"""The most seconds over which clients that share a renewed certificate spread their reconnections."""

RETRY_SECONDS = 1.0


async def dial_when_renewed(
    old: Channel,
    credentials: CurrentCredentials,
    environment: Environment,
    dial: Callable[[], Awaitable[Channel | None]],
) -> Channel:
    """Wait for a certificate that outlasts that of ``old``, and connect with it.  ``dial`` returns None on failure.

    A certificate with other rights is meant for the program's next start, since an open store keeps its namespace.
    """
    clock = environment.clock
    rights = _rights_of(credentials.current)
    while True:
        while credentials.current.ends <= old.certificate_ends or _rights_of(credentials.current) != rights:
            await credentials.renewed_lot.park()
        left = old.certificate_ends - clock.wall_time()
        # A member of an earlier version does not end the connection, so there is no hurry after the expiry.
        spread = min(left / 2, MAX_SPREAD_SECONDS) if left > 0 else MAX_SPREAD_SECONDS
        await clock.sleep(spread * environment.random.random())
        if (channel := await dial()) is not None:
            return channel
        await clock.sleep(RETRY_SECONDS)


def _rights_of(credentials: Credentials) -> Rights | None:
    return rights_in(certificate_names(credentials.certificate))
