"""The function that ``price_list.py`` imports, with a constant that equals one of that module."""

from decimal import Decimal

ZERO = Decimal(0)


def reduced(price, discount):
    return max(ZERO, price - discount)
