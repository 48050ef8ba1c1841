"""Products and order lines that both gain a price in cents.  A line's factory reads that of its product."""

import attrs

import trio_raft


def version(number):
    @attrs.define
    class Product:
        price: int
        if number == 2:
            cents: int = attrs.Factory(lambda self: self.price * 100, takes_self=True)

    @attrs.define
    class Line:
        product: Product
        if number == 2:
            cents: int = attrs.Factory(lambda self: self.product.cents, takes_self=True)

    class Shop(trio_raft.Replicated):
        products: list[Product] = []
        lines: list[Line] = []

        @trio_raft.command
        def sell(self, price: int) -> int:
            self.products.append(Product(price))
            self.lines.append(Line(self.products[-1]))
            return len(self.lines)

        if number == 2:

            @trio_raft.query
            def cents(self) -> list[int]:
                return [each.cents for each in self.lines]

    return Shop


MACHINE = version(1)
NEXT = version(2)


def use():
    yield MACHINE.sell(3)
    yield MACHINE.sell(5)


def use_next():
    yield NEXT.cents()
