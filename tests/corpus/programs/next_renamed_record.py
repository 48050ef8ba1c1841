"""An auction whose record and enum get new names in the second version, and keep their fields and values."""

import enum

import attrs

import trio_raft

Channel = enum.Enum("Channel", {"ROOM": "room", "PHONE": "phone"})
Source = enum.Enum("Source", {"ROOM": "room", "PHONE": "phone", "WEB": "web"})


@attrs.frozen
class Offer:
    euros: int
    via: Channel


class Auction(trio_raft.Replicated):
    bids: dict[str, Offer] = {}

    @trio_raft.command
    def bid(self, bidder: str, euros: int, via: str) -> bool:
        self.bids[bidder] = Offer(euros, Channel(via))
        return euros == max(bid.euros for bid in self.bids.values())

    @trio_raft.query
    def book(self) -> dict[str, Offer]:
        return self.bids


@attrs.frozen
class Bid:
    euros: int
    via: Source


class NewAuction(trio_raft.Replicated):
    bids: dict[str, Bid] = {}

    @trio_raft.command
    def bid(self, bidder: str, euros: int, via: str) -> bool:
        self.bids[bidder] = Bid(euros, Source(via))
        return euros == max(bid.euros for bid in self.bids.values())

    @trio_raft.query
    def book(self) -> dict[str, Bid]:
        return self.bids


MACHINE = Auction
NEXT = NewAuction


def use():
    for bidder, euros, via in [("ada", 10, "room"), ("bob", 15, "phone"), ("eve", 12, "room")]:
        yield Auction.bid(bidder, euros, via)
    yield Auction.book()


def use_next():
    yield NewAuction.book()
    yield NewAuction.bid("zoe", 20, "web")
    yield NewAuction.bid("ada", 18, "phone")
    yield NewAuction.book()
