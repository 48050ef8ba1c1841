"""Fast-forwards over time in which clients would only renew leases, and confirm that their mirrors are current.

An hour has thousands of these steps.  Outside an outage all of them would succeed, so the end of each lease can simply
move with the clock, both for its holder and in the machine.  A mirror confirms once, after the skip.

House rule: in this package, only this module touches the private state of the holders of leases.
"""

# ruff: noqa: SLF001

import math

import trio
import trio.testing

from trio_raft.store._background.shutdown import Shutdown
from trio_raft.store._client.lease_renewer import LeaseRenewer
from trio_raft.store._client.lock_group import LockGroup, Place
from trio_raft.store._client.worker_session import WorkerSession
from trio_raft.testing._store.server import Server

ROUNDING = 1e-6
"""The tolerance, in seconds, within which two times count as equal, because sums of floats are not exact."""

LEAD = 2**-10
"""How many seconds short of the next timer or expiry a jump of the clock stops.

Mirrors (local copies of keys) confirm at that moment that they are current, so they still are when the event happens.
"""

_Renewer = LeaseRenewer | WorkerSession | LockGroup


def next_event(server: Server) -> float:
    """When the next timer or expiry is due, on Trio's clock."""
    return min(trio.current_time() + trio.lowlevel.current_statistics().seconds_to_next_deadline, server.next_expiry())


async def skip(server: Server, clock: trio.testing.MockClock, until: float) -> None:
    """Jump the clock to just before ``until`` or the next event, passing over lease renewals.

    Afterwards the mirrors' timers are suspended, as by ``hold_mirrors``.
    """
    began = trio.current_time()
    due = _prolong_leases(server, until)
    clock.jump(max(due - LEAD - began, 0))
    # Trio shows only its first deadline, so that of each mirror must pass once before the next event is known.
    is_mirror = any(abs(deadline - due) < ROUNDING for deadline in _mirror_waits(server).values())
    if not is_mirror and any(deadline < due for deadline in _mirror_waits(server).values()):
        hold_mirrors(server, are_held=False)
        await trio.testing.wait_all_tasks_blocked()
    hold_mirrors(server, are_held=True)


def _prolong_leases(server: Server, until: float) -> float:
    """Postpone all held leases and their renewal timers by the time that ``skip`` is about to jump.

    Returns when the next other timer or expiry is due, but at most ``until``.
    """
    by_id, sessions = server.leases.by_id, _sessions(server)
    renewers = [renewer for renewer in _renewers(server) if _stored(renewer, renewer._lease.lease_id) in by_id]
    deliveries = [
        (session, each) for session in sessions for each in session.held.values() if not each.scope.cancel_called
    ]
    groups = [group for group in _groups(server) if _stored(group, group.id) in by_id]
    scopes = [scope for renewer in renewers for scope in (renewer._renewing, renewer._pause)]
    scopes += [scope for group in groups for scope in (group._renewing, group._pause)]
    scopes += [each.scope for _, each in deliveries] + [session._pause for session in sessions]
    timers = {scope: scope.deadline for scope in scopes}
    held = [*(renewer._lease for renewer in renewers), *(each.job for _, each in deliveries)]
    ids = [_stored(renewer, renewer._lease.lease_id) for renewer in renewers]
    ids += [_stored(session, each.job.lease_id) for session, each in deliveries]
    ids += [_stored(session, session._ledger.id) for session in sessions]
    ids += [_stored(group, group.id) for group in groups]
    leases = [(by_id[each], by_id[each].ends) for each in ids if each in by_id]

    def postpone(seconds: float) -> None:
        for scope, deadline in timers.items():
            scope.deadline = deadline + seconds
        for lease, ends in leases:
            server.leases._move_end(lease, ends + seconds)

    postpone(math.inf)
    due = min(next_event(server), until)
    postpone(seconds := max(due - LEAD - trio.current_time(), 0))
    for renewer in renewers:
        renewer.confirmed_at += seconds
        renewer._renew_at += seconds
    for group in groups:
        group.confirmed_at += seconds
        group._renew_at += seconds
        group.safe_until += seconds
    for session in sessions:
        session._renew_at += seconds
    for each in held:
        each._safe_until += seconds
    for lease, _ in leases:
        if lease.renewed is not None:
            lease.renewed += seconds
    return due


def hold_mirrors(server: Server, *, are_held: bool) -> None:
    """Suspend or resume the timers by which mirrors confirm that they are current.  A change still wakes a mirror."""
    for scope in _mirror_waits(server):
        scope.shield = are_held


def _mirror_waits(server: Server) -> dict[trio.CancelScope, float]:
    return {scope: deadline for each in server.connections for scope, deadline in each.mirror_waits.items()}


def renew_all(server: Server) -> None:
    """Let each holder renew its lease now."""
    renewers: list[_Renewer] = [*_renewers(server), *_sessions(server), *_groups(server)]
    for renewer in renewers:
        renewer._renew_at = trio.current_time()
        renewer._pause.cancel()


def tell_holder(server: Server, lease_id: str) -> None:
    """Tell the holder of a lease at once that it has expired.  ``lease_id`` includes the namespace's prefix."""
    for renewer in _renewers(server):
        if _stored(renewer, renewer._lease.lease_id) == lease_id:
            renewer.stop()
    for session in _sessions(server):
        for delivery in session.held.values():
            if _stored(session, delivery.job.lease_id) == lease_id:
                delivery.lose()
    if (place := _held_places(server).get(lease_id)) is not None:
        place.lose()


def tell_former_holders(server: Server) -> None:
    """Tell each holder whose lease somebody else has ended that the lease is lost.

    A real holder finds out within a second, but on a clock that stands still it never would.
    """
    for renewer in _renewers(server):
        if renewer._has_begun and _stored(renewer, renewer._lease.lease_id) not in server.leases.by_id:
            renewer.note_end()
    for lease_id, place in _held_places(server).items():
        if lease_id not in server.leases.by_id:
            place.lose()


def shutdowns(server: Server) -> list[Shutdown]:
    return [each for connection in server.connections for each in connection.process.shutdowns.values()]


def _stored(renewer: _Renewer, lease_id: str) -> str:
    """A lease's id as the state machine stores it: with the prefix of the holder's namespace."""
    return renewer._calls.prefix + lease_id


def _renewers(server: Server) -> list[LeaseRenewer]:
    """The lease renewers of all connections, except those whose lease is lost."""
    renewers = [each for one in server.connections for each in one.holding.renewers]
    return [each for each in renewers if isinstance(each, LeaseRenewer) and not each._lease.lost.is_set()]


def _groups(server: Server) -> list[LockGroup]:
    """The lock groups (locks that are renewed together) of all connections, except those that no longer renew."""
    renewers = [each for one in server.connections for each in one.holding.renewers]
    return [each for each in renewers if isinstance(each, LockGroup) and each.is_open]


def _held_places(server: Server) -> dict[str, Place]:
    """Map the stored lease id of each lock that is held in a lock group to the group's record of that lock."""
    places = [place for group in _groups(server) for place in group.places.values()]
    return {_stored(each.group, each.lock.lease_id): each for each in places if each.lock is not None}


def _sessions(server: Server) -> list[WorkerSession]:
    return [each for one in server.connections for each in one.holding.renewers if isinstance(each, WorkerSession)]
