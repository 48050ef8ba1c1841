"""Lock groups: all the locks that the singletons of one process hold or wait for, under one lease.

The group's lease stands in the line of each such lock, among the requests that have a lease of their own.  When it is
served, the lock gets a *shared* lease, with an id and a token as ever.  That one counts towards no limit, and lasts as
long as the group's.  What a group has of one lock is its *place*::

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

MOST_PLACES = 500_000
"""Of all groups.  A singleton that is refused a place takes a lease of its own."""

MOST_LINES = 40_000
"""With so many locks and queues in use, no place is given for another lock.  All may change hands in one step."""

_NEWS_BYTES = 30
"""What one item of news takes in a result beside its name."""

End = Callable[[list[LeaseState]], object]


@attrs.define
class Group:
    lease: LeaseState
    sequence: int = 0
    """Of its last command."""
    latest: int = 0
    """The number of its last item of news."""
    places: dict[str, LeaseState | None] = attrs.field(factory=dict[str, LeaseState | None])
    """By name.  One that is offered or held has its lock."""
    offers: dict[str, None] = attrs.field(factory=dict[str, None])
    news: dict[str, int] = attrs.field(factory=dict[str, int])
    """The names about which the process has not seen the last item, each with its number, in that order."""

    @property
    def locks(self) -> list[LeaseState]:
        return [lock for lock in self.places.values() if lock is not None]


class LockGroups:
    """See the top of this module."""

    def __init__(self, leases: Leases, notify: Callable[[str], None]) -> None:
        self._leases = leases
        self._notify = notify
        self.by_id: dict[str, Group] = {}
        self._places = 0
        leases.note_shared = self._note_offer

    # ------------------------------------------------------------------------------------ the command

    def check(self, command: v4.StoreLockGroupV4) -> None:
        """Raises LeaseLost, Conflict and StoreFull."""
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
        """``end`` ends leases, with their keys.  ``date``: calendar time."""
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
        """False if the group gets no place."""
        leases = self._leases
        if name in group.places:  # The command is repeated.
            if not leases.is_in_line(group.lease, name):
                self._add_news(group, name)
            return True
        holders = leases.holders(name)
        has_room = self._places < MOST_PLACES and (bool(holders) or len(leases.lines) < MOST_LINES)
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
        """A run of the schedule with this name is due."""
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
        """As many as fit into a result."""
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
        """What must end of these leases.  A silent group with held locks loses only its other places."""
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
        """These leases are about to end.  Returns them, and the locks of the groups among them."""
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
        """Its sections follow that of the leases, whose order does not say where a group stands in a line."""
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
