"""A union-find of contacts, whose roots are their own parents and are compared by identity."""

from __future__ import annotations

import attrs

import trio_raft


@attrs.define(eq=False)
class Contact:
    email: str
    size: int = 1
    parent: Contact = attrs.field(default=attrs.Factory(lambda self: self, takes_self=True), repr=False)

    def root(self) -> Contact:
        contact = self
        while contact.parent is not contact:
            contact = contact.parent
        return contact


class Contacts(trio_raft.Replicated):
    contacts: dict[str, Contact] = {}

    @trio_raft.command
    def merge(self, first: str, second: str) -> bool:
        one = self.contacts.setdefault(first, Contact(first)).root()
        other = self.contacts.setdefault(second, Contact(second)).root()
        if one is other:
            return False
        if one.size < other.size:
            one, other = other, one
        other.parent = one
        one.size += other.size
        return True

    @trio_raft.query
    def people(self) -> dict[str, list[str]]:
        groups = {}
        for email, contact in self.contacts.items():
            groups.setdefault(contact.root().email, []).append(email)
        return groups


MACHINE = Contacts


def use():
    for first, second in ("ab", "cd", "ba", "ef", "db", "ac", "gg"):
        yield Contacts.merge(f"{first}@example.org", f"{second}@example.org")
    yield Contacts.people()
