"""A member that restarts with a later state version asks for two early comparisons of the members' states.

If a deploy changes a command with neither a write pause nor a branch on the version, the first upgraded member is then
fenced while the others are still right.  The regular comparisons (``verifying.py``) may come only after the last member
has the new code.

House rule: a comparison makes every member copy its state, so a state that is costly to hash is not compared early.
"""

from collections.abc import Callable, Generator
from contextlib import closing, suppress
from typing import cast

import trio

from trio_raft._errors import RaftError
from trio_raft._server.machine.copier import Steps
from trio_raft._server.machine.copying import Capture, machines_turn
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.raft.core.server import Server
from trio_raft._server.requests.forwarding import find_read_index
from trio_raft._settings.config import Timeouts
from trio_raft._values.digest_parts import StateInParts, parts_of

EARLY_TIMEOUTS = (1, 3)
"""How long a newly upgraded member waits before each request to compare the members' states, in heartbeat timeouts."""

CHEAP_SECONDS = 0.1
"""The longest that copying and hashing the state may take for an early comparison of the members' states."""

CHEAP_STEPS = 120
"""The most steps, of about a millisecond each, that copying and hashing the state may take for an early comparison.

This limit decides in a simulation, where code takes no time.
"""


def may_compare_early(server: Server) -> bool:
    """May this member ask for the members' states to be compared soon after its start?

    Only if it has restarted with a later state version than the cluster's, and ``verify_interval`` is not above its
    default.  Never for a database, nor for a program's own ``state_digest``, which cannot be interrupted if it proves
    costly.
    """
    is_interval_raised = server.config.timeouts.verify_interval > Timeouts().verify_interval
    is_upgraded = server.start_index > 0 and server.versions.is_ahead
    has_class_digest = server.host.has_digest_of_all_versions and server.host.storage is None
    return is_upgraded and has_class_digest and not is_interval_raised


async def compare_early(server: Server) -> None:
    """Ask to compare the members' states soon after the start, to fence wrong code before a rolling deploy goes on."""
    for timeouts in EARLY_TIMEOUTS:
        await server.environment.clock.sleep(timeouts * server.config.timeouts.heartbeat_timeout)
        with suppress(RaftError, trio.ClosedResourceError):
            index = await find_read_index(server)  # The state may have grown while this member was down.
            while server.state.last_applied < index:
                await server.change_lot.park()
            if server.versions.is_ahead and not server.is_paused and not server.is_alone:
                if not await _is_digest_cheap(server):
                    return
                server.mismatches.ask_for_comparison()


async def _is_digest_cheap(server: Server) -> bool:
    """Hash the state as a trial, and return whether that succeeded within ``CHEAP_SECONDS`` and ``CHEAP_STEPS``.

    False without a trial if the last digest took too long, a restore is due, or this member may not apply entries.
    """
    async with machines_turn(server):
        was_costly = server.digests.capture_seconds + server.digests.seconds > CHEAP_SECONDS
        if was_costly or server.snapshots.restore_due or not server.trust.may.apply:
            return False
        steps = _within_budget(_digest_steps(server.host), lambda: trial.seconds)
        trial: Capture[bool] = Capture(server, "state_digest", steps, is_copy=False)
        return await trial.finish()


def _within_budget(steps: Generator[None, None, None], spent_seconds: Callable[[], float]) -> Steps[bool]:
    """Run ``steps``, and return whether they all succeeded within ``CHEAP_STEPS`` and ``CHEAP_SECONDS``."""
    with suppress(Exception), closing(steps):  # The regular digests report a state that cannot be hashed.
        for count, _ in enumerate(steps):
            yield None
            if count >= CHEAP_STEPS or spent_seconds() > CHEAP_SECONDS:
                return False
        return True
    return False


def _digest_steps(host: MachineHost) -> Generator[None, None, None]:
    """Copy and hash the state of a replicated class, and drop the result."""
    state = yield from host.copier.in_steps(host.capture_for_digest)
    yield from parts_of(cast("StateInParts", state))
