"""Prices, of which the missing ones count as zero.  A discount from another module can make an article free."""

from decimal import Decimal

import trio_raft
from tests.corpus.programs._discounts import reduced

UNPRICED = Decimal(0)


class PriceList(trio_raft.Replicated):
    prices: dict[str, Decimal] = {}

    @trio_raft.command
    def add(self, article: str) -> None:
        self.prices[article] = UNPRICED

    @trio_raft.command
    def offer(self, article: str, price: Decimal, discount: Decimal) -> None:
        self.prices[article] = reduced(price, discount)

    @trio_raft.query
    def unpriced(self) -> list[str]:
        return [article for article, price in self.prices.items() if price is UNPRICED]


MACHINE = PriceList


def use():
    yield PriceList.offer("sample", Decimal(2), Decimal(5))
    yield PriceList.add("lamp")
    yield PriceList.unpriced()
    yield PriceList.add("desk")
    yield PriceList.offer("lamp", Decimal(30), Decimal(5))
    yield PriceList.unpriced()
