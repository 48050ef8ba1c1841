"""Carts of attrs classes with converters, validators, private fields and frozen keys."""

import attrs

import trio_raft


@attrs.frozen(order=True, cache_hash=True)
class Product:
    code: str = attrs.field(converter=str.upper)
    cents: int = attrs.field(validator=attrs.validators.gt(0))


@attrs.define
class Cart:
    lines: dict[Product, int] = attrs.Factory(dict)
    _discount: int = attrs.field(default=0, validator=attrs.validators.le(50))

    def reduce_by(self, percent: int) -> None:
        self._discount += percent

    @property
    def total(self) -> int:
        return sum(product.cents * count for product, count in self.lines.items()) * (100 - self._discount) // 100


class Shop(trio_raft.Replicated):
    carts: dict[str, Cart] = {}

    @trio_raft.command
    def add(self, customer: str, product: Product, count: int = 1) -> int:
        cart = self.carts.setdefault(customer, Cart())
        cart.lines[product] = cart.lines.get(product, 0) + count
        return cart.total

    @trio_raft.command
    def redeem(self, customer: str, percent: int) -> int:
        self.carts[customer].reduce_by(percent)
        return self.carts[customer].total

    @trio_raft.query
    def bill(self, customer: str) -> tuple[list[tuple[Product, int]], int]:
        return sorted(self.carts[customer].lines.items()), self.carts[customer].total


MACHINE = Shop


def use():
    yield Shop.add("ada", Product("tea", 350), 2)
    yield Shop.add("bob", Product("jam", 420))
    yield Shop.redeem("ada", 30)
    yield Shop.add("ada", Product("TEA", 350))
    yield Shop.redeem("ada", 30)
    yield Shop.add("ada", Product("bun", 90), 6)
    yield Shop.bill("ada")
    yield Shop.bill("bob")
