"""Expenses in Decimal, split by exact shares in Fraction."""

from decimal import ROUND_HALF_UP, Decimal
from fractions import Fraction

import trio_raft

CENT = Decimal("0.01")


class Expenses(trio_raft.Replicated):
    receipts: list[Decimal] = []
    owed: dict[str, Fraction] = {}

    @trio_raft.command
    def pay(self, payer: str, amount: Decimal, shares: dict[str, int]) -> Decimal:
        part = Fraction(amount) / sum(shares.values())
        self.receipts.append(amount)
        self.owed[payer] = self.owed.get(payer, Fraction()) - Fraction(amount)
        for name, share in shares.items():
            self.owed[name] = self.owed.get(name, Fraction()) + part * share
        return sum(self.receipts, Decimal())

    @trio_raft.query
    def balance(self, name: str) -> Decimal:
        owed = self.owed[name]
        return (Decimal(owed.numerator) / owed.denominator).quantize(CENT, ROUND_HALF_UP)

    @trio_raft.query
    def exact(self) -> tuple[list[str], dict[str, str]]:
        return [str(each) for each in self.receipts], {name: str(owed) for name, owed in self.owed.items()}


MACHINE = Expenses


def use():
    yield Expenses.pay("ada", Decimal("10.00"), {"eve": 1, "bob": 1, "ada": 1})
    yield Expenses.pay("bob", Decimal("7.5"), {"ada": 2, "eve": 5})
    yield Expenses.pay("eve", Decimal("1E+2"), {"bob": 1})
    yield Expenses.pay("eve", Decimal("3"), {})
    for name in ("ada", "bob", "eve"):
        yield Expenses.balance(name)
    yield Expenses.exact()
