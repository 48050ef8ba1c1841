"""This module turns a captured state into its digest, in short steps, so that the node goes on serving.

They run on the event loop if possible, because a thread delays each of its system calls by milliseconds.
"""

from collections.abc import Generator
from functools import partial

from trio_raft._runtime.environment import Worker
from trio_raft._runtime.real_time import cpu_seconds
from trio_raft._server.divergence.digests import Digest
from trio_raft._server.machine.copying import Capture
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.raft.core.server import Server
from trio_raft._values import digest_parts
from trio_raft._values.digest import StateOnDisk, digest_of

HASHING_SHARE = 0.25
"""The share of CPU time that hashing the state may take while the process has other work.  It gets what is idle."""

FADING = 0.95
"""How much of other work is remembered after each step.  A write takes several turns, which must all find a pause."""

SLICE_SECONDS = 0.002
"""How long hashing goes on without a pause.  A pause after every short step would add a quarter to its CPU time."""

_Steps = Generator[None, None, Digest]


def begin_capture(server: Server) -> Capture[object]:
    """Create a capture of the state for hashing.  Its result is what the machine returns or raises."""
    host = server.host
    steps = host.copier.digest_in_steps(partial(_capture_state, host))
    return Capture(server, "state_digest", steps, is_copy=host.has_digest_of_all_versions)


def _capture_state(host: MachineHost) -> object:
    try:
        return host.capture_for_digest()
    except Exception as error:
        return error  # The failed call has not changed the state, so the node goes on.


async def capture_now(server: Server) -> object:
    """Capture the state for hashing; returns it, or the machine's exception.  The caller holds ``machines_turn``."""
    capture = begin_capture(server)
    state = await capture.finish()
    server.digests.capture_seconds = capture.seconds
    return state


async def hash_state(server: Server, state: object, *, share: float = HASHING_SHARE) -> Digest | Exception:
    """The digest of a captured state, or why there is none."""
    environment = server.environment
    outcome: Digest | Exception | None = state if isinstance(state, Exception) else None
    steps = _steps(state, _version_of(server.host))
    seconds = 0.0
    other_work = 0.0  # The most CPU time that the process has lately used during one pause.
    while outcome is None:
        if isinstance(state, StateOnDisk):
            outcome, took = await environment.run_blocking(Worker.QUERY, _step, server, steps)
        else:
            outcome, took = _step(server, steps)
        seconds += took
        if outcome is None:
            before = cpu_seconds()
            await environment.clock.sleep(min(took, other_work) * (1 / share - 1))
            other_work = max(cpu_seconds() - before, other_work * FADING)
            while server.copies.running:  # Commands wait for that copy, so it gets all the time.
                await server.change_lot.park()
    server.digests.seconds = seconds
    return outcome


def _version_of(host: MachineHost) -> int:
    """The version with which a digest is labelled; negative while the machine's expiry fails.

    Members whose expiry fails thus compare only with each other, and one with a corrected hook is not fenced.
    """
    version = host.digest_version()
    return -1 - version if host.is_expiry_held_up() else version


def _steps(state: object, version: int) -> _Steps:
    """Hash ``state`` in short steps, and return its digest.

    Every release compares two digests only if they have the same scheme, which is their text before the colon.
    """
    if isinstance(state, digest_parts.StateInParts):
        parts, names = yield from digest_parts.parts_of(state)
        return Digest(f"{version}/{state.rules.value}", digest_parts.totals({"": parts})[""], parts, names)
    scheme = f"{version}/{state.rules}" if isinstance(state, StateOnDisk) else str(version)
    return Digest(scheme, (yield from digest_of(state)).hex())


def _step(server: Server, steps: _Steps) -> tuple[Digest | Exception | None, float]:
    """Hash for one slice of time.  Returns the digest or error if it was the last, and the seconds that it took."""
    stopwatch = server.environment.clock.stopwatch
    began = stopwatch()
    outcome: Digest | Exception | None = None
    try:
        next(steps)
        while 0 < stopwatch() - began < SLICE_SECONDS:  # In a simulation, code takes no time.
            next(steps)
    except StopIteration as done:
        outcome = done.value
    except Exception as error:
        outcome = error
    return outcome, stopwatch() - began
