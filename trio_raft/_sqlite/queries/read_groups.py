"""This module holds a database's linearizable reads until the state is current, without waking their callers.

Reads that share a read index form a *group*.  A group's request to the followers, or to the leader, leaves at once, so
it does not wait for the round trips of earlier groups.  One task then waits for the groups in order.

    if a group's request                  its reads
    is answered, and its index applied    are queued to run
    ends with the leadership              raise ``ReadIndexLost``, so each caller looks for the next leader by itself
    fails                                 get that error, as do those of all later groups

House rule: a read joins a group only while the group's request is unsent (Q4).
"""

from collections import OrderedDict
from collections.abc import Callable, Collection

import trio

from trio_raft._runtime.ctrl_c import protected_from_ctrl_c
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.reads.confirming import send_round
from trio_raft._server.raft.reads.read_index import BegunReads, begin_reads
from trio_raft._server.requests.forwarding import AskedReads, ask_for_reads
from trio_raft._sqlite.queries.queued_read import QueuedRead, set_errors

_Group = BegunReads | AskedReads


class ReadIndexLost(Exception):
    """The outcome of a read that has not run, because the leadership ended before it had a read index."""


@protected_from_ctrl_c
class ReadGroups:
    """Lets one node's linearizable reads wait together for a read index, while its two tasks run."""

    def __init__(self, server: Server, start: Callable[[Collection[QueuedRead]], None]) -> None:
        """``start`` queues reads to run, or raises the error that they must get."""
        self._server = server
        self._start = start
        self._groups = OrderedDict[_Group, dict[QueuedRead, None]]()
        self._group_of: dict[QueuedRead, _Group] = {}
        self._newest: _Group | None = None
        self._has_unsent = False
        self._send_lot = trio.lowlevel.ParkingLot()
        self._wait_lot = trio.lowlevel.ParkingLot()

    def add(self, read: QueuedRead) -> bool:
        """Hold ``read`` until the state is current.  Returns False instead if no leader can be asked right now."""
        group = self._newest
        if group is None or not group.join():
            group = self._begin_group()
            if group is None:
                return False
        self._groups[group][read] = None
        self._group_of[read] = group
        if not self._has_unsent and self._server.leadership is not None:
            self._has_unsent = True
            self._send_lot.unpark_all()
        return True

    def drop(self, read: QueuedRead) -> None:
        """Forget a read whose caller is gone."""
        if (group := self._group_of.pop(read, None)) is not None:
            del self._groups[group][read]
            if not self._groups[group]:
                self._take(group)

    # Protected, like the next task: they work for callers, and Ctrl-C in a read must not end the node.
    @trio.lowlevel.enable_ki_protection
    async def send_rounds(self) -> None:
        """On a leader, ask the followers one turn after a read has come, so that the reads of a turn share that."""
        while True:
            self._has_unsent = False
            if (leadership := self._server.leadership) is not None:
                send_round(self._server, leadership)
            if not self._has_unsent:
                await self._send_lot.park()

    @trio.lowlevel.enable_ki_protection
    async def wait_for_groups(self) -> None:
        """Wait for the oldest group, and pass its reads on.  Runs until cancelled."""
        while True:
            while not self._groups:
                await self._wait_lot.park()
            group = next(iter(self._groups))
            try:
                is_current = await group.wait()
            except Exception as error:
                # Otherwise each group would add its own timeout.
                _refuse([read for each in list(self._groups) for read in self._take(each)], error)
                continue
            if is_current:
                self._release(group)
            else:
                _refuse(self._take(group), ReadIndexLost())

    def _begin_group(self) -> _Group | None:
        server = self._server
        if not server.trust.may.serve:
            return None
        group: _Group | None = begin_reads(server, self._note_round_ended)
        if group is None:
            group = ask_for_reads(server)
            if group is None:
                return None
            self._wait_lot.unpark_all()
        self._groups[group] = {}
        self._newest = group
        return group

    def _note_round_ended(self) -> None:
        """Release the oldest group if it need not wait any more, which saves a turn of the event loop."""
        group = next(iter(self._groups), None)
        if isinstance(group, BegunReads) and group.are_applied:
            self._release(group)
        elif group is not None:
            self._wait_lot.unpark_all()

    def _release(self, group: _Group) -> None:
        if reads := self._take(group):
            try:
                self._start(reads)
            except Exception as error:
                _refuse(reads, error)

    def _take(self, group: _Group) -> Collection[QueuedRead]:
        """Remove a group, and return its reads.  Idempotent."""
        if group is self._newest:
            self._newest = None
        reads = self._groups.pop(group, {})
        for read in reads:
            del self._group_of[read]
        return reads


def _refuse(reads: Collection[QueuedRead], error: Exception) -> None:
    set_errors(reads, error)
    for read in reads:
        read.wake()
