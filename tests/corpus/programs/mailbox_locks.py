"""Mailboxes whose constructors hand a cached lock and a cached index to attributes that cannot be saved."""

import threading
from dataclasses import dataclass, field
from functools import cached_property

import trio_raft


@dataclass
class Mailbox:
    subjects: list[str] = field(default_factory=list)

    def __post_init__(self):
        self.arrived = threading.Condition(self.lock)
        self.place_of = self.places.get

    @cached_property
    def lock(self):
        return threading.Lock()

    @cached_property
    def places(self):
        return {subject: place for place, subject in enumerate(self.subjects)}

    def deliver(self, subject):
        with self.lock:
            self.places[subject] = len(self.subjects)
            self.subjects.append(subject)
            self.arrived.notify_all()  # It raises unless its own lock is held.


class PostOffice(trio_raft.Replicated):
    boxes: dict[str, Mailbox] = {}

    @trio_raft.command
    def deliver(self, owner: str, subject: str) -> int | None:
        box = self.boxes.setdefault(owner, Mailbox())
        box.deliver(subject)
        return box.place_of(subject)

    @trio_raft.query
    def subjects(self, owner: str) -> list[str]:
        return list(self.boxes[owner].subjects)


MACHINE = PostOffice


def use():
    for subject in ["rent", "party", "invoice", "holiday"]:
        yield PostOffice.deliver("ada", subject)
        yield PostOffice.deliver("bob", subject)
    yield PostOffice.subjects("ada")
