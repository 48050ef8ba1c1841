"""A defaultdict whose factory makes a record with a link back to itself."""

from collections import defaultdict

import attrs

import trio_raft


@attrs.define(eq=False)
class Wallet:
    owner: "User"


@attrs.define(eq=False)
class User:
    points: int = 0
    wallet: Wallet = attrs.Factory(Wallet, takes_self=True)


class Shop(trio_raft.Replicated):
    users: defaultdict[str, User] = defaultdict(User)

    @trio_raft.command
    def earn(self, name: str) -> int:
        self.users[name].points += 1
        return self.users[name].wallet.owner.points


MACHINE = Shop


def use():
    for name in ["ada", "bob", "ada", "eve", "ada", "bob"]:
        yield Shop.earn(name)
