"""Adds amounts of money exactly. An amount with more than 60 digits raises an error; none is ever rounded."""

import decimal
import re
from collections.abc import Iterable
from decimal import Decimal

ZERO = Decimal(0)
_EXACT = decimal.Context(prec=60, traps=[decimal.Inexact, decimal.InvalidOperation, decimal.Overflow, decimal.Subnormal])
_NUMBER = re.compile(r"[+-]?(\d{1,20}(\.\d{0,12})?|\.\d{1,12})")


def parse(text: str) -> Decimal:
    """Returns the decimal as written, including trailing zeros. Raises ValueError for anything but a sign, digits and one
    point."""
    if not _NUMBER.fullmatch(text) or not text.isascii():
        raise ValueError(f"not a decimal number of at most 20 and 12 digits: {text[:50]!r}")
    return Decimal(text)


def add(left: Decimal, right: Decimal) -> Decimal:
    return _EXACT.add(left, right)


def times(quantity: int, price: Decimal) -> Decimal:
    return _EXACT.multiply(Decimal(quantity), price)


def total(amounts: Iterable[Decimal]) -> Decimal:
    result = ZERO
    for amount in amounts:
        result = _EXACT.add(result, amount)
    return result


def plain(amount: Decimal) -> str:
    """Formats an amount in canonical form: no exponent, at least two decimals, no further trailing zeros, and no minus sign for
    zero."""
    whole, _, decimals = f"{amount:f}".partition(".")
    text = f"{whole}.{decimals.rstrip('0').ljust(2, '0')}"
    return "0.00" if amount == 0 else text
