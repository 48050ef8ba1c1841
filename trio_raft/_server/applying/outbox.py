"""The outbox holds what the running batch has published, so that no subscriber sees it before the batch is applied.

An entry has up to three *steps*: an expiry before it, its command or its switch, and an expiry that this has made due.
Messages are kept by step, because a step that fails takes its own back, and a database may run a step again.

House rule: this is used where the machine is called.  Only between two batches does the event loop take from it.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

from trio_raft._calls.published import Position, Published
from trio_raft._runtime.moments import next_moment
from trio_raft._settings.config import Config
from trio_raft.abc import Committed

EXPIRY_BEFORE, COMMAND, EXPIRY_AFTER = range(3)

MOST_MESSAGES = 1 << 20
"""No message of a step has so high a number."""

MESSAGE_OVERHEAD = 500
"""Bytes that a message takes in the buffer, beside its data and its topic."""

TOPIC_OVERHEAD = 900
"""Likewise for a topic."""

LEAST_STEP_ROOM = 2 << 20
"""A step of so many bytes costs less than a new state for every subscriber, even if the buffer is smaller."""

ALL_TOPICS = ""
"""Stands in a gap that concerns every subscriber."""

Step = tuple[int, int]
"""The index of an entry, and one of its three steps."""


def end_of(index: int, step: int = EXPIRY_AFTER) -> Position:
    """The position after the last message of an entry, or of one of its steps."""
    return index, step, MOST_MESSAGES


class LastExpiry(NamedTuple):
    """This describes the last expiry that has published.

    A database stores no index of its own for an expiry.  So a reader learns only from this if its state includes it.
    """

    stored_index: int
    """The index that the database has after it."""
    end: Position
    ended_at: float
    """A moment (``next_moment``) after its commit; infinity while it runs."""


class Outbox:
    """The machine publishes into this, step by step, and ``MessageBuffer`` empties it after each batch."""

    def __init__(self, config: Config) -> None:
        self.node_id = config.node_id
        self.longest = min(config.limits.max_command_bytes, config.limits.message_buffer_bytes // 2)
        """Bytes of one message."""
        self._most_bytes = config.limits.message_buffer_bytes
        self._bytes = 0
        """Of the messages that this batch has published."""
        self._step_room = 0
        """Bytes that the last step with messages may still take, without their data.  Negative after an overflow."""
        self._step_topics: set[str] = set()
        self.steps: dict[Step, list[Published]] = {}
        self.last_expiry = LastExpiry(0, end_of(0), 0)
        self._expiry: Step | None = None
        """The one that is running."""
        self.logged: set[object] = set()
        """The kinds of bad messages that the log has."""

    @contextmanager
    def expiring(self, index: int, *, is_after_command: bool) -> Iterator[None]:
        """The block calls ``expire`` for this entry, and commits its changes."""
        step = self._expiry = index, EXPIRY_AFTER if is_after_command else EXPIRY_BEFORE
        try:
            yield
        finally:
            self._expiry = None
            if step in self.steps:
                self.last_expiry = self.last_expiry._replace(ended_at=next_moment())

    def add(self, entry: Committed[Any], topic: str, data: bytes) -> None:
        """Without data, the topic has a gap.  So it has once the batch has published more than the buffer keeps."""
        step = self._step_of(entry)
        if step is None:
            return
        if step not in self.steps and step == self._expiry:
            self.last_expiry = LastExpiry(entry.index, end_of(*step), math.inf)
        messages = self.steps.setdefault(step, [])
        if not messages:
            self._step_room = min(max(self._most_bytes, LEAST_STEP_ROOM), MOST_MESSAGES * MESSAGE_OVERHEAD)
            self._step_topics.clear()
        self._step_room -= len(topic) + MESSAGE_OVERHEAD + (0 if topic in self._step_topics else TOPIC_OVERHEAD)
        if self._step_room < 0:
            self._turn_into_gaps(step)
            # At the end, because a member with a larger buffer may have delivered any part of the step.
            self.steps[step] = [Published(ALL_TOPICS, b"", end_of(*step))]
            return
        self._step_topics.add(topic)
        kept = data if self._bytes + len(data) <= self._most_bytes else b""
        self._bytes += len(kept)
        # A gap takes its message's place, because another member may have delivered those before it.
        messages.append(Published(topic, kept, (*step, len(messages) + 1)))

    def has_overflowed(self, entry: Committed[Any]) -> bool:
        """Has the running step more messages than the buffer could keep?  Then all subscribers have a gap."""
        return self._step_room < 0 and (step := self._step_of(entry)) is not None and bool(self.steps.get(step))

    def mark(self, entry: Committed[Any], *, at_start: bool = False) -> Callable[[], None] | None:
        """A function that turns the running step's messages after the mark into gaps.  All keep their positions."""
        step = self._step_of(entry)
        if step is None:
            return None
        return partial(self._turn_into_gaps, step, after=0 if at_start else len(self.steps.get(step, ())))

    def _turn_into_gaps(self, step: Step, *, after: int = 0) -> None:
        for each in self.steps.get(step, [])[after:]:
            self._bytes -= len(each.data)
            each.data = b""

    def add_gap_for_all(self, index: int) -> None:
        """This entry's switch or SQL may have changed anything."""
        self.steps[index, COMMAND] = [Published(ALL_TOPICS, b"", (index, COMMAND, 0))]

    def withdraw(self, entry: Committed[Any], *, keeps_changes: bool) -> None:
        """The running step has failed.  If its changes stay, each topic on which it has published has a gap."""
        step = self._step_of(entry)
        if step is not None and step in self.steps:
            self._turn_into_gaps(step)
            topics = dict.fromkeys(each.topic for each in self.steps[step] if keeps_changes)
            self.steps[step] = [Published(topic, b"", (*step, 0)) for topic in topics]

    def _step_of(self, entry: Committed[Any]) -> Step | None:
        """None in a trial, which has no effect, and in a switch, after which all subscribers get the state."""
        return self._expiry if entry.command is None else (entry.index, COMMAND)

    def take(self, index: int) -> list[Published]:
        """The messages of the entries up to this one, in order."""
        self._bytes = 0
        applied = [step for step in self.steps if step[0] <= index]
        messages = [each for step in applied for each in self.steps.pop(step)]
        return sorted(messages, key=lambda each: each.position)

    def begin_after(self, index: int) -> None:
        """The machine has the whole state of this entry, from its own storage or from a snapshot."""
        self.steps.clear()
        self._bytes = 0
        self.last_expiry = LastExpiry(index, end_of(index), next_moment())
