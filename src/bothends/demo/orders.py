"""Reads the orders of a run from files in the columns of UCI's Online Retail, or generates them from a seed.

Lines are grouped by ``InvoiceNo`` over all files, in the position of the invoice's first line. A number that starts with ``C``
is a cancellation. The key is ``CustomerID`` as written in the first line, else ``InvoiceNo``.

A file is plain or gzipped CSV, and may have the variations that people and spreadsheets produce.
"""

import csv
import gzip
import io
import random
import re
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from decimal import Decimal
from itertools import islice
from pathlib import Path
from typing import IO, NamedTuple

from bothends.base.text import NOT_UTF8
from bothends.demo import money

_HEADER_WITHIN = 20
"""Lines at the start of a file among which the header is searched for, since a title may stand above it."""
_DELIMITERS = ",;\t|"
_UNDECODED = re.compile("[\udc80-\udcff]")
COLUMNS = ("InvoiceNo", "StockCode", "Description", "Quantity", "InvoiceDate", "UnitPrice", "CustomerID", "Country")
LINES_MAX = 10_000
"""Largest number of lines of one invoice, so that it fits into an event."""
_NAME_MAX = 200
_QUANTITY_MAX = 2**53
_READ = tuple(name for name in COLUMNS if name != "Description")
_DECIMAL_COMMA = re.compile(r"[+-]?\d+,\d{1,2}")
"""Matches a price with a decimal comma. Three digits after the comma are not matched, since it might then separate
thousands."""
_TOTAL = re.compile(r"(grand |sub-?)?totals?:?", re.IGNORECASE)
_COUNTRIES = ("United Kingdom", "Germany", "France", "EIRE", "España")


class InvalidOrders(ValueError):
    """An orders file has the wrong format. The message names the line and the expected content."""


class _CsvHeader(NamedTuple):
    """The header row of a CSV file: its line number, the delimiter, and the normalised column names."""

    line: int
    delimiter: str
    names: list[str]


def lines_of(path: Path, columns: Sequence[str]) -> Iterator[tuple[int, list[str]]]:
    """Yields (line number, cells) for each non-empty line below the header. The cells are those of ``columns``, in that order,
    with surrounding white space removed. Raises InvalidOrders.

    The file must be UTF-8. Characters of a legacy code page are refused in ``columns``, and ignored elsewhere.
    """
    try:
        with _opened(path) as text:
            header = _header(path, text, columns)
            text.seek(0)
            order = [header.names.index(_folded(name)) for name in columns]
            for number, cells in _rows(path, text, header):
                wanted = [cells[at].strip() for at in order]
                if _UNDECODED.search("".join(wanted)):
                    raise InvalidOrders(f"{path}:{number}: {NOT_UTF8}")
                yield number, wanted
    except OSError as error:  # gzip.BadGzipFile too
        raise InvalidOrders(f"{path}: cannot be read: {error}") from error
    except (UnicodeError, csv.Error, EOFError, zlib.error) as error:
        raise InvalidOrders(f"{path}: not a CSV file (or the gzip of one): {error}") from error


@contextmanager
def _opened(path: Path) -> Iterator[IO[str]]:
    with path.open("rb") as raw:
        stream = gzip.GzipFile(fileobj=raw) if raw.peek(2).startswith(b"\x1f\x8b") else raw
        with io.TextIOWrapper(stream, "utf-8-sig", "surrogateescape", newline="") as text:
            yield text


def _folded(name: str) -> str:
    return re.sub(r"[\s_-]", "", name).casefold()


def _header(path: Path, text: IO[str], columns: Sequence[str]) -> _CsvHeader:
    """Finds the header: the line and delimiter that yield the most of ``columns``. Raises InvalidOrders unless each column
    occurs exactly once in it."""
    lines = list(islice(text, _HEADER_WITHIN))
    if any("\0" in line for line in lines):
        raise InvalidOrders(f"{path}: {NOT_UTF8}")
    best = max(
        (
            _CsvHeader(
                number,
                delimiter,
                [_folded(name) for name in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))],
            )
            for number, line in enumerate(lines, 1)
            for delimiter in _DELIMITERS
        ),
        key=lambda header: sum(_folded(name) in header.names for name in columns),
        default=_CsvHeader(1, ",", []),
    )
    for name in columns:
        if (count := best.names.count(_folded(name))) != 1:
            raise InvalidOrders(
                f"{path}:{best.line}: column {name} is {'repeated' if count else 'missing'}; one of the first "
                f"{_HEADER_WITHIN} lines must name {', '.join(columns)}"
            )
    return best


def _rows(path: Path, text: IO[str], header: _CsvHeader) -> Iterator[tuple[int, list[str]]]:
    reader = csv.reader(islice(text, header.line, None), delimiter=header.delimiter, skipinitialspace=True, strict=True)
    try:
        for cells in reader:
            number = header.line + reader.line_num
            if not any(map(str.strip, cells)):
                continue
            if len(cells) != len(header.names):
                raise InvalidOrders(f"{path}:{number}: {len(cells)} cells where the header has {len(header.names)}")
            yield number, cells
    except csv.Error as error:
        raise InvalidOrders(f"{path}:{header.line + reader.line_num}: not a CSV file: {error}") from error


class InvoiceLine(NamedTuple):
    product: str
    quantity: int
    price: Decimal

    @property
    def amount(self) -> Decimal:
        return money.times(self.quantity, self.price)


@dataclass(slots=True)
class Order:
    """One invoice. ``position`` is its number in the input, from 0."""

    position: int
    invoice: str
    key: str
    customer: str | None
    country: str
    at: str
    """Local time without a zone, as written in the file."""
    lines: list[InvoiceLine] = field(default_factory=list)

    @property
    def cancelled(self) -> bool:
        return self.invoice.startswith("C")

    @property
    def total(self) -> Decimal:
        return money.total(line.amount for line in self.lines)

    @property
    def charge(self) -> tuple[str, Decimal] | None:
        """Returns the idempotency key and the amount for the gateway, or None if there is nothing to charge."""
        total = self.total
        if self.cancelled:
            return (f"refund-{self.invoice}", -total) if total < 0 else None
        return (f"charge-{self.invoice}", total) if total > 0 else None


def read_orders(paths: Sequence[Path]) -> list[Order]:
    """Returns every invoice of the files, which are read as one input in the given order. Raises InvalidOrders."""
    orders: dict[str, Order] = {}
    for path in paths:
        prices = _ParsedPriceCache()
        for number, (invoice, product, quantity, at, price, customer, country) in lines_of(path, _READ):
            try:
                if not (product or at) or _TOTAL.fullmatch(invoice):
                    raise ValueError("this looks like a total or a note, not like a line of an invoice; remove it")
                order = orders.get(invoice)
                if order is None:
                    _check_names(invoice, customer)
                    order = Order(len(orders), invoice, customer or invoice, customer or None, country, at)
                    orders[invoice] = order
                order.lines.append(InvoiceLine(_checked(product, "StockCode"), _units(quantity), prices[price]))
                if len(order.lines) > LINES_MAX:
                    raise ValueError(f"invoice {invoice} has more than {LINES_MAX} lines")
            except ValueError as error:
                raise InvalidOrders(f"{path}:{number}: {error}") from error
    return list(orders.values())


class _ParsedPriceCache(dict[str, Decimal]):
    """A cache that parses the price texts of one file, and refuses mixed decimal marks. Each text is parsed once, since most
    repeat."""

    _first: str | None = None
    """The first price in the file that has a decimal mark."""

    def __missing__(self, text: str) -> Decimal:
        try:
            self[text] = money.parse(text.replace(",", ".") if _DECIMAL_COMMA.fullmatch(text) else text)
        except ValueError as error:
            raise ValueError(f"UnitPrice is {error}; write it like 1450.50") from error
        if "," in text or "." in text:
            self._first = self._first or text
            if ("," in text) != ("," in self._first):
                raise ValueError(
                    f"UnitPrice is {text} here and {self._first} above; use one decimal mark, and none for thousands"
                )
        return self[text]


def _check_names(invoice: str, customer: str) -> None:
    if not invoice:
        raise ValueError("InvoiceNo is empty")
    _checked(invoice, "InvoiceNo")
    _checked(customer, "CustomerID")


def _checked(name: str, column: str) -> str:
    if len(name) > _NAME_MAX or "\0" in name:
        raise ValueError(f"{column} has more than {_NAME_MAX} characters, or a NUL: {name[:50]!r}")
    return name


def _units(text: str) -> int:
    if not text.removeprefix("-").isdecimal() or not text.isascii() or len(text) > 17:
        raise ValueError(f"Quantity must be a whole number, not {text[:50]!r}")
    units = int(text)
    if abs(units) >= _QUANTITY_MAX:
        raise ValueError(f"Quantity must be below 2**53, not {text}")
    return units


def make_orders(seed: int, count: int) -> list[Order]:
    """Returns ``count`` orders (1 to 10,000,000).

    The same seed gives the same orders, which have the difficulties of real ones.

    They include cancellations, adjustments (``A``), invoices without a customer, negative quantities, prices of zero, below
    zero and with three decimals, product codes that differ only in case, very frequent products and customers, and a few long
    invoices.
    """
    if not 1 <= count <= 10_000_000:
        raise ValueError(f"the number of orders must be from 1 to 10,000,000, not {count}")
    rng = random.Random(seed)
    prices = _catalogue(rng)
    products = list(prices)
    customers = [f"{12000 + n}.0" for n in range(max(2, count // 6))]
    at = datetime(2010, 12, 1, 8, 26)
    orders = []
    for position in range(count):
        at += timedelta(minutes=rng.randrange(20))
        kind = rng.random()
        number = 536365 + position
        invoice = f"C{number}" if kind < 0.15 else f"A{number}" if kind < 0.152 else str(number)
        customer = None if rng.random() < 0.1 else customers[int(len(customers) * rng.random() ** 2)]
        country = rng.choice(_COUNTRIES)
        lines = _lines(rng, invoice, products, prices)
        orders.append(Order(position, invoice, customer or invoice, customer, country, at.isoformat(sep=" "), lines))
    return orders


def _catalogue(rng: random.Random) -> dict[str, Decimal]:
    prices = {}
    for n in range(300):
        code = f"{20000 + 7 * n}"
        prices[code] = Decimal(rng.randrange(5, 2000)).scaleb(-2)
        if n % 6 == 0:  # variants, some of which differ only in case
            for suffix in ("A", "a"):
                prices[code + suffix] = Decimal(rng.randrange(5, 2000)).scaleb(-2)
    prices["PADS"] = Decimal("0.001")
    prices["22502"] = Decimal("5.625")
    prices["POST"] = Decimal(18)
    return prices


def _lines(rng: random.Random, invoice: str, products: list[str], prices: dict[str, Decimal]) -> list[InvoiceLine]:
    if invoice.startswith("A"):
        return [InvoiceLine("B", 1, Decimal("-11062.06"))]
    size = rng.randrange(100, 300) if rng.random() < 0.004 else 1 + int(rng.expovariate(1 / 8))
    lines = []
    for _ in range(size):
        product = products[int(len(products) * rng.random() ** 2)]
        quantity = 1 + int(rng.expovariate(1 / 9))
        if invoice.startswith("C") or rng.random() < 0.01:
            quantity = -quantity
        lines.append(InvoiceLine(product, quantity, Decimal(0) if rng.random() < 0.01 else prices[product]))
    return lines
