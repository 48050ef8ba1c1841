"""The fence: a member whose state cannot be trusted serves nothing from it (V4).

    a member is fenced when                                     until
    a quorum of the voters has another digest than it           a quorum has its digest, or the operator lifts the fence
    its machine cannot apply an entry (``CannotApply``)         it starts with other code

A fenced member still votes and stores entries.  It campaigns last.  If it wins, it only sends its log and hands over,
because its longer log could otherwise block every election.

House rule: nothing heals by itself, because the majority can be the wrong side.  So a fenced member gives no
snapshot, and takes the leader's only when it has set its own state aside (``snapshots/setting_aside.py``).
"""

from contextlib import suppress
from typing import Protocol

import trio

from trio_raft._errors import CannotApply, MemberFenced, StorageFull
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._runtime.event_hub import EventHub
from trio_raft._server.core.notes import FENCED_STATE_NOTES, Notes
from trio_raft._settings.config import Config
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ServerId
from trio_raft.events import KEEP_AND_REPLACE, Fenced, FenceLifted


class FenceOwner(Protocol):
    """What the fence needs of ``Server``."""

    node_id: ServerId
    config: Config
    environment: Environment
    events: EventHub

    def note_fence_changed(self) -> None: ...


class Fence:
    """Of one server."""

    def __init__(self, server: FenceOwner) -> None:
        self._server = server
        self.reason = ""
        """Why this member is fenced; empty if it is not."""
        self.remedy = ""
        self.is_halted = False
        """Does it also apply nothing?"""
        self.is_overruled = False
        """Has the operator lifted the fence?  Then only an equal comparison makes another one possible."""
        self.is_in_tie = False
        """Did the last comparison find another state than this one, and no quorum for either?"""
        self.is_set_aside = False
        """Is its own state kept in a file?  It may have the leader's since, so an equal comparison proves nothing."""
        self.offer_lot = trio.lowlevel.ParkingLot()
        """Where a task waits until the leader's snapshot would replace a state that is not set aside."""
        self._differs_at = LogIndex(0)
        self._notes: Notes | None = None
        self._saving = trio.Lock()

    @property
    def is_disputed(self) -> bool:
        """Then a member that took this state would decide the tie, by nothing but chance."""
        return self.is_in_tie and not self.is_overruled

    def may_replace_state(self) -> bool:
        """For a leader's snapshot.  If not, this member begins to set its state aside."""
        if self._differs_at and not self.is_set_aside:
            self.offer_lot.unpark_all()
            return False
        return True

    async def note_set_aside(self) -> None:
        """Durable first: after a crash, the leader's state must not pass for its own.  Raises StorageError."""
        if self._differs_at:
            await self._save(is_set_aside=True)
        if self._differs_at:
            self._set(self._differs_at, is_set_aside=True)

    def require_none(self) -> None:
        """Raises NoLeader."""
        if self.reason:
            raise self.error()

    def error(self) -> MemberFenced:
        return MemberFenced(self._server.node_id, self.reason)

    async def load(self, notes: Notes) -> None:
        """Continue from before this start.  Raises LogCorrupt and StorageError."""
        self._notes = notes
        saved = await self._server.environment.run_blocking(Worker.JOURNAL, notes.read)
        for index, is_overruled, is_set_aside in saved:
            self._set(index, is_overruled=is_overruled, is_set_aside=is_set_aside)
            if index:
                self._server.events.publish_finding(Fenced(self.reason, self.remedy))

    def halt(self, error: CannotApply, reject_command: str) -> None:
        """Nothing is saved, because the next start meets the same entry.  ``reject_command`` may be empty."""
        self.is_halted = True
        self.reason = error.problem
        self.remedy = error.remedy
        if reject_command:
            self.remedy += f". So does this, with the member stopped: {reject_command}"
        self._server.note_fence_changed()
        self._server.events.publish(Fenced(self.reason, self.remedy))

    async def note_different(self, index: LogIndex) -> None:
        """A quorum had another state after this entry.  Raises StorageError."""
        if not self.reason and not self.is_overruled:
            self._set(index)
            event = Fenced(self.reason, self.remedy)
            await self._save()
            self._server.events.publish(event)

    async def note_equal(self, index: LogIndex) -> None:
        """A quorum had this member's state after this entry.  Raises StorageError."""
        if not self.is_halted and not self.is_set_aside and (self.is_overruled or 0 < self._differs_at < index):
            await self._lift(by_operator=False)

    async def overrule(self) -> None:
        """See ``Node.unfence``."""
        if self.is_halted:
            raise ValueError(f"the fence of {self._server.node_id} cannot be lifted: {self.reason}. {self.remedy}")
        if self.reason or self.is_in_tie:
            await self._lift(by_operator=True)

    async def _lift(self, *, by_operator: bool) -> None:
        if self.reason:
            self._server.events.publish(FenceLifted(by_operator))
        self._set(LogIndex(0), is_overruled=by_operator)
        await self._save()

    def _set(self, differs_at: LogIndex, *, is_overruled: bool = False, is_set_aside: bool = False) -> None:
        self.is_set_aside = is_set_aside
        self._differs_at = differs_at
        self.is_overruled = is_overruled
        self.reason = f"its state differed from the majority's at log index {differs_at}" if differs_at else ""
        way_out = "run trio-raft unfence on it, and let it lead"
        if is_set_aside:
            self.reason += f". It then needed the leader's snapshot, and keeps its own in {FENCED_STATE_NOTES}.notes"
            way_out = "pass that file to trio-raft snapshot restore"
        self.remedy = f"{KEEP_AND_REPLACE}. If its state is the right one instead, {way_out}"
        self._server.note_fence_changed()

    async def _save(self, *, is_set_aside: bool = False) -> None:
        """Waits while the disk is full."""
        environment = self._server.environment
        async with self._saving:
            while self._notes is not None:
                with suppress(StorageFull):
                    note = (
                        self._differs_at,
                        self.is_overruled,
                        bool(self._differs_at) and (is_set_aside or self.is_set_aside),
                    )
                    await environment.run_blocking(Worker.PREPARE, self._notes.replace, [note])
                    return
                await environment.clock.sleep(self._server.config.timeouts.retry_backoff_cap)
