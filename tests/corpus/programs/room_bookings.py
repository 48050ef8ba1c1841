"""Bookings as named tuples, which bisect keeps sorted and free of overlaps."""

import bisect
from typing import NamedTuple

import trio_raft


class Booking(NamedTuple):
    start: int
    end: int
    guest: str = "staff"


class Room(trio_raft.Replicated):
    bookings: list[Booking] = []

    @trio_raft.command
    def book(self, booking: Booking) -> int:
        place = bisect.bisect(self.bookings, booking)
        for other in self.bookings[max(place - 1, 0) : place + 1]:
            if other.start < booking.end and booking.start < other.end:
                raise trio_raft.Rejected(f"taken by {other.guest}")
        self.bookings.insert(place, booking)
        return place

    @trio_raft.command
    def hand_over(self, start: int, guest: str) -> Booking:
        place = bisect.bisect_left(self.bookings, start, key=lambda booking: booking.start)
        self.bookings[place] = self.bookings[place]._replace(guest=guest)
        return self.bookings[place]

    @trio_raft.command
    def cancel(self, booking: Booking) -> None:
        self.bookings.remove(booking)

    @trio_raft.query
    def plan(self) -> list[Booking]:
        return self.bookings


MACHINE = Room


def use():
    yield Room.book(Booking(13, 15, "ada"))
    yield Room.book(Booking(9, 10))
    yield Room.book(Booking(14, 16, "bob"))
    yield Room.book(Booking(10, 13, "bob"))
    yield Room.hand_over(9, "eve")
    yield Room.hand_over(20, "eve")
    yield Room.cancel(Booking(9, 10))
    yield Room.cancel(Booking(10, 13, "bob"))
    yield Room.plan()
