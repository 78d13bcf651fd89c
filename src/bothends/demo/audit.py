"""Checks the results of a demo run against its input orders. It does no I/O: it takes orders and rows, and returns findings.

Every (invoice, consumer) pair must have exactly one effect, and every charge exactly one call to the gateway. The first effects
of a key must be in the input's order. Units and revenue per product must equal the sums computed from the input.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import NamedTuple

from bothends.demo import money
from bothends.demo.orders import Order

_EXAMPLES_MAX = 20


class DemoEffectLogRow(NamedTuple):
    """One row of a consumer's ``effects_log``."""

    seq: int
    event_id: str
    invoice: str
    key: str


class GatewayCharge(NamedTuple):
    """A charge that the demo's payment gateway has recorded in its ledger file."""

    key: str
    amount: Decimal


class DemoProductTotals(NamedTuple):
    """The total units and revenue of one product."""

    units: int
    revenue: Decimal


@dataclass
class DemoAuditFindings:
    """The errors that the demo's audit found: a count of each kind, and descriptions of the first few."""

    lost: int = 0
    double_effects: int = 0
    order_violations: int = 0
    unexpected: int = 0
    """Effects and charges without an order, or with another key than the order's."""
    wrong_sums: int = 0
    """Products whose units or revenue, and charges whose amount, differ from the input's."""
    examples: list[str] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        return not (self.lost or self.double_effects or self.order_violations or self.unexpected or self.wrong_sums)

    def note(self, kind: str, text: str, count: int = 1) -> None:
        setattr(self, kind, getattr(self, kind) + count)
        if len(self.examples) < _EXAMPLES_MAX:
            self.examples.append(f"{kind}: {text}")


def plain_sums(orders: Iterable[Order]) -> dict[str, DemoProductTotals]:
    """Returns units and revenue per product, computed from the input alone."""
    sums: dict[str, DemoProductTotals] = {}
    nothing = DemoProductTotals(0, money.ZERO)
    for order in orders:
        for line in order.lines:
            units, revenue = sums.get(line.product, nothing)
            sums[line.product] = DemoProductTotals(units + line.quantity, money.add(revenue, line.amount))
    return sums


def audit(
    orders: Sequence[Order],
    effects: Mapping[str, Iterable[DemoEffectLogRow]],
    charges: Iterable[GatewayCharge],
    sums: Mapping[str, DemoProductTotals],
    *,
    only_charged: frozenset[str] = frozenset(),
    late: Mapping[str, Collection[str]] | None = None,
) -> DemoAuditFindings:
    """Compares effects, charges and sums with the orders.

    ``effects`` maps each consumer to its rows. Consumers in ``only_charged`` see only orders that were charged, since they
    subscribe to ``payment.confirmed``. ``sums`` are the totals in the consumers' databases. ``late`` has, by consumer, the
    invoices that an operator has allowed to come after later ones of their key.
    """
    findings = DemoAuditFindings()
    charged = {order.invoice: order for order in orders if order.charge is not None}
    every = {order.invoice: order for order in orders}
    for consumer, rows in effects.items():
        due = charged if consumer in only_charged else every
        _audit_consumer(findings, consumer, due, rows, (late or {}).get(consumer, ()))
    _audit_charges(findings, charged.values(), charges)
    _audit_sums(findings, plain_sums(orders), sums)
    return findings


def _audit_consumer(
    findings: DemoAuditFindings,
    consumer: str,
    due: Mapping[str, Order],
    rows: Iterable[DemoEffectLogRow],
    late: Collection[str],
) -> None:
    seen: set[str] = set()
    highest: dict[str, int] = {}
    for row in sorted(rows, key=lambda row: row.seq):
        order = due.get(row.invoice)
        if order is None or row.key != order.key:
            description = f"{consumer}: unexpected effect of {row.invoice!r} with key {row.key!r} (row {row.seq})"
            findings.note("unexpected", description)
        if order is None:
            continue
        if row.invoice in seen:
            findings.note(
                "double_effects", f"{consumer}: {row.invoice} was handled again (row {row.seq}, event {row.event_id})"
            )
            continue
        seen.add(row.invoice)
        if order.position < highest.get(order.key, -1) and row.invoice not in late:
            findings.note("order_violations", f"{consumer}: {row.invoice} (key {order.key}) came out of order (row {row.seq})")
        highest[order.key] = max(order.position, highest.get(order.key, -1))
    for invoice in due.keys() - seen:
        findings.note("lost", f"{consumer}: no effect of {invoice}")


def _audit_charges(findings: DemoAuditFindings, orders: Iterable[Order], charges: Iterable[GatewayCharge]) -> None:
    due = dict(filter(None, (order.charge for order in orders)))
    seen: set[str] = set()
    for key, amount in charges:
        if key not in due:
            findings.note("unexpected", f"gateway: {key!r} was charged without a matching order")
        elif key in seen:
            findings.note("double_effects", f"gateway: {key} was charged again")
        elif amount != due[key]:
            findings.note("wrong_sums", f"gateway: {key} was charged {amount}, not {due[key]}")
        seen.add(key)
    for key in due.keys() - seen:
        findings.note("lost", f"gateway: {key} was never charged")


def _audit_sums(
    findings: DemoAuditFindings, due: Mapping[str, DemoProductTotals], held: Mapping[str, DemoProductTotals]
) -> None:
    nothing = DemoProductTotals(0, money.ZERO)
    for product in sorted(due.keys() | held.keys()):
        want = due.get(product, nothing)
        have = held.get(product, nothing)
        if want != have or (product in due) != (product in held):
            findings.note("wrong_sums", f"product {product!r}: {have}, not {want}")
