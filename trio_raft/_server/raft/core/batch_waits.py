"""Tasks wait here for a leader that runs its commands before it appends them (``accepted.py``).

A task that is woken at the end of a batch runs before the next one begins, because that waits until the first is
applied.  So a stream of commands starves nobody.

House rule: these functions have no checkpoint unless they must wait, so other machines pay nothing for them.
"""

import math

from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.server import Server


async def wait_for_batch(server: Server, leadership: Leadership) -> None:
    """Wait until no batch runs, so that an entry may be appended in this step (L3).  The leadership may have ended."""
    while server.leadership is leadership and leadership.evaluation.is_running:
        await server.change_lot.park()


async def wait_for_earlier_commands(server: Server, leadership: Leadership) -> None:
    """Wait until the commands that are accepted now are in the log, or cannot be appended.  Later ones do not count."""
    accepted = leadership.evaluation.accepted
    last = accepted[-1] if accepted else None
    while last is not None and not last.is_logged and _will_append(server, leadership):
        await server.change_lot.park()


async def log_accepted(server: Server, leadership: Leadership, *, patience: float = math.inf) -> None:
    """Wait until the accepted commands are in the log, because their senders may be gone (L6).

    The caller must keep further commands out.  This also returns once they cannot be appended any more, and if the log
    does not grow for ``patience`` seconds.
    """
    log = server.state.log
    while _will_append(server, leadership):
        before = log.last_index
        with server.environment.clock.move_on_after(patience) as waiting:
            while log.last_index == before and _will_append(server, leadership):
                await server.change_lot.park()
        if waiting.cancelled_caught:
            return


def _will_append(server: Server, leadership: Leadership) -> bool:
    is_disk_sound = not server.journal.overdue(server.environment.clock.now())
    return leadership.evaluation.is_busy and server.may_evaluate(leadership) and is_disk_sound
