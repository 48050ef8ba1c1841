"""Lock groups: all the locks that the singletons of one process hold or wait for, under one lease.

The group's lease stands in the line of each such lock, among the requests that have a lease of their own.  When it is
served, the lock gets a *shared* lease, with an id and a token as usual.  A shared lease counts towards no limit, and
lasts as long as the group's.  A group's request for one lock, waiting or granted, is its *place*::

    state      it begins when                              what follows
    waiting    a command enters the name                   its turn: offered.  The group stays silent: ended
    offered    it is served, and the group is asked        the group's next command: held.  It stays silent: ended
    held       a command follows the offer                 an operator ends the lock: ended
    ended      see above                                   nothing: the process must leave it, and enter again

A command may leave a place in each state.  A silent group keeps its held locks for its whole ttl, because their holders
rely on that.  The process learns of each change, and of each run that is due, from numbered *news*.

House rule: only the number of places, not that of commands, bounds what a group keeps.
"""

import sys
from collections.abc import Callable, Collection, Iterable
from typing import Any

import attrs

from trio_raft import NotYet
from trio_raft.store._errors import Conflict, LeaseLost
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.commands_v1 import Answer
from trio_raft.store._format.results import GroupResult, PlaceNews
from trio_raft.store._machine.leases import GROUP, LOCK, Leases, LeaseState

MAX_PLACES = 500_000
"""The most locks that all lock groups together hold or wait for.  Beyond this, a singleton takes a lease of its own."""

MAX_LINES = 40_000
"""The number of locks and queues in use at which lock groups are refused any lock that nobody holds yet.

The limit is needed because all those locks may change hands in one step.
"""

_NEWS_BYTES = 30
"""Bytes that one ``PlaceNews`` takes in a command's result, on top of the lock's name."""

End = Callable[[list[LeaseState]], object]


@attrs.define
class Group:
    lease: LeaseState
    sequence: int = 0
    """The sequence number of the group's last applied command."""
    latest: int = 0
    """The serial number of the latest notification to the group's process about one of its locks."""
    places: dict[str, LeaseState | None] = attrs.field(factory=dict[str, LeaseState | None])
    """Maps the name of each lock that the group has asked for to its lease, if offered or held; otherwise to None."""
    offers: dict[str, None] = attrs.field(factory=dict[str, None])
    news: dict[str, int] = attrs.field(factory=dict[str, int])
    """Maps each lock with a notification that the process has not seen to that notification's number, oldest first."""

    @property
    def locks(self) -> list[LeaseState]:
        return [lock for lock in self.places.values() if lock is not None]


class LockGroups:
    """The store's lock groups.  Each lets one process hold or wait for many locks under a single lease."""

    def __init__(self, leases: Leases, notify: Callable[[str], None]) -> None:
        self._leases = leases
        self._notify = notify
        self.by_id: dict[str, Group] = {}
        self._places = 0
        leases.note_shared = self._note_offer

    # ------------------------------------------------------------------------------------ the command

    def check(self, command: v4.StoreLockGroupV4) -> None:
        """Raise LeaseLost, Conflict or StoreFull if the command must be refused.  Changes nothing."""
        group = self.by_id.get(command.lease)
        if group is None:
            if command.number or command.lease in self._leases.by_id:
                raise LeaseLost("the lease has ended")
            self._leases.check_room(command.lease)
        elif command.number not in (0, group.lease.number):
            raise LeaseLost("the lease has ended")
        elif command.sequence <= group.sequence:
            raise Conflict("a later command of this lock group has overtaken this one")

    def apply(self, command: v4.StoreLockGroupV4, end: End, date: float) -> GroupResult:
        """Renew or create a lock group, give up the locks in ``command.left``, and queue for those in ``entered``.

        ``end`` is called to end leases, with their keys.  ``date`` is the calendar time to put into the result.
        """
        group = self.by_id.get(command.lease) or self._open(command)
        group.sequence = command.sequence
        self._forget_news(group, command.seen)
        self._leave(group, command.left, end)
        refused = [name for name in command.entered if not self._enter(group, name)]
        group.offers.clear()
        self._leases.renew(group.lease)
        news = self._first_news(group)
        seen = group.news[news[-1].name] if news else group.latest
        return GroupResult(group.lease.number, seen, group.latest, date, refused, news)

    def _open(self, command: v4.StoreLockGroupV4) -> Group:
        time = self._leases.time
        ends = time + command.ttl
        lease = LeaseState(command.lease, command.ttl, ends, GROUP, limit=1, value=command.holder, renewed=time)
        self._leases.grant(lease)
        self.by_id[lease.id] = Group(lease)
        return self.by_id[lease.id]

    def _leave(self, group: Group, names: list[str], end: End) -> None:
        locks: list[LeaseState] = []
        for name in names:
            if name not in group.places:
                continue
            lock = group.places.pop(name)
            self._places -= 1
            group.news.pop(name, None)
            if lock is None:
                self._leases.leave_line(group.lease, name)
            else:
                locks.append(lock)
        if locks:
            end(locks)

    def _enter(self, group: Group, name: str) -> bool:
        """Queue the group for the lock ``name``.  Returns False if a limit is reached, or the lock is a semaphore."""
        leases = self._leases
        if name in group.places:  # The command is repeated.
            if not leases.is_in_line(group.lease, name):
                self._add_news(group, name)
            return True
        holders = leases.holders(name)
        has_room = self._places < MAX_PLACES and (bool(holders) or len(leases.lines) < MAX_LINES)
        if not has_room or any(holder.limit != 1 for holder in holders):
            return False
        name = sys.intern(name)  # Most processes have the same names.
        group.places[name] = None
        self._places += 1
        leases.enter_line(group.lease, name)
        leases.serve(LOCK, name)
        return True

    # ------------------------------------------------------------------------------------ news

    def wait_for_news(self, question: v4.StoreGroupNewsV4) -> Answer:
        group = self.by_id.get(question.lease)
        if group is None:
            raise LeaseLost("the lease has ended")
        if group.latest <= question.seen and not group.lease.asked_in:
            raise NotYet(question.lease)
        return [group.latest, 1 if group.lease.asked_in else 0]

    def note_due(self, name: str) -> None:
        """Tell the lock group that holds the lock ``name`` that a run of the schedule with that name is due."""
        for holder in self._leases.holders(name):
            if holder.group:
                self._add_news(self.by_id[holder.group], name)

    def _note_offer(self, lock: LeaseState) -> None:
        group = self.by_id[lock.group]
        group.places[lock.name] = lock
        group.offers[lock.name] = None
        self._add_news(group, lock.name)

    def _add_news(self, group: Group, name: str) -> None:
        group.latest += 1
        group.news.pop(name, None)
        group.news[name] = group.latest
        self._notify(group.lease.id)

    def _forget_news(self, group: Group, seen: int) -> None:
        old: list[str] = []
        for name, number in group.news.items():
            if number > seen:
                break
            old.append(name)
        for name in old:
            del group.news[name]

    def _first_news(self, group: Group) -> list[PlaceNews]:
        """Return the group's oldest unseen notifications, as many as fit into a command's result."""
        news: list[PlaceNews] = []
        size = 0
        for name in group.news:
            size += len(name.encode()) + _NEWS_BYTES
            if size > v4.GROUP_BYTES:
                break
            lock = group.places[name]
            news.append(PlaceNews(name, 0, b"") if lock is None else PlaceNews(name, lock.number, lock.token))
        return news

    # ------------------------------------------------------------------------------------ ends

    def spare_held_locks(self, overdue: list[LeaseState]) -> list[LeaseState]:
        """Return the leases to end, given the ``overdue`` ones, sparing lock groups that hold locks and have ttl left.

        Such a group has ignored a request to renew.  It loses only the locks that it waits for or was just offered.
        """
        leases = self._leases
        ending: list[LeaseState] = []
        for lease in overdue:
            if lease.kind != GROUP or not lease.asked_in:
                ending.append(lease)
                continue
            group = self.by_id[lease.id]
            for name in group.offers:
                leases.ask_all((LOCK, name))
            locks = group.locks
            if len(locks) > len(group.offers) and leases.excuse(lease):
                self._end_waits(group)
                ending += [lock for lock in locks if lock.name in group.offers]
            else:
                ending.append(lease)
        return ending

    def _end_waits(self, group: Group) -> None:
        for name in group.places:
            if self._leases.is_in_line(group.lease, name):
                self._leases.leave_line(group.lease, name)
                self._add_news(group, name)

    def before_end(self, leases: list[LeaseState]) -> list[LeaseState]:
        """Update the groups for ``leases``, which are about to end.  Returns them plus the ending groups' locks."""
        ending = {lease.id: lease for lease in leases}
        for lease in leases:
            if lease.kind == GROUP:
                ending.update((lock.id, lock) for lock in self._dissolve(self.by_id.pop(lease.id)))
            elif lease.group:
                self._note_end(lease)
        return list(ending.values())

    def _dissolve(self, group: Group) -> list[LeaseState]:
        for name in group.places:
            self._leases.leave_line(group.lease, name)
        self._places -= len(group.places)
        return group.locks

    def _note_end(self, lock: LeaseState) -> None:
        group = self.by_id.get(lock.group)
        if group is not None and lock.name in group.places:
            group.places[lock.name] = None
            group.offers.pop(lock.name, None)
            self._add_news(group, lock.name)

    # ------------------------------------------------------------------------------------ snapshots

    def capture(self) -> dict[str, Collection[Any]]:
        """Return the snapshot sections for the lock groups, and for the order of each lock's waiters.

        They follow the section of the leases, whose order does not say where a group stands among the waiters.
        """
        groups = [
            (each.lease.id, each.sequence, each.latest, tuple(each.places), tuple(each.offers), each.news.copy())
            for each in self.by_id.values()
        ]
        lines = self._leases.lines.items() if groups else ()
        waiting = [(name, tuple(line.waiting)) for (kind, name), line in lines if kind == LOCK and line.waiting]
        return {"lock groups": groups, "lines": sorted(waiting)}

    def restore_group(self, item: Any) -> None:
        lease_id, sequence, latest, names, offers, news = item
        group = Group(self._leases.by_id[lease_id], sequence, latest, offers=dict.fromkeys(offers), news=news)
        for name in map(sys.intern, names):
            locks = (holder for holder in self._leases.holders(name) if holder.group == lease_id)
            group.places[name] = next(locks, None)
        self._places += len(group.places)
        self.by_id[lease_id] = group

    def restore_line(self, name: str, lease_ids: Iterable[str]) -> None:
        leases = self._leases
        for lease_id in lease_ids:
            lease = leases.by_id[lease_id]
            if lease.kind == GROUP:
                leases.enter_line(lease, name)
            else:
                leases.lines[LOCK, name].waiting.move_to_end(lease_id)
