"""The events of all services, grouped by the service that adds them.

One module for all, because the six services live in one repository and are deployed together. In repositories of their own
each declares what it reads: see docs/reference/events.md.
"""

import os
from dataclasses import dataclass

from bothends import command, downcast, event, upcast

MARKET = os.environ.get("MARKETPLACE", "marketplace")  # begins the topics' names: several marketplaces can share a broker
REJECTED = f"{MARKET}.rejected"  # copies of the dead letters of inventory and delivery


# orders


@dataclass(frozen=True)
class Line:
    product: str
    quantity: int
    cents: int  # for one piece


@event("order.placed", key="order_id", topic=f"{MARKET}.orders")
@dataclass(frozen=True)
class OrderPlacedV1:
    order_id: str
    customer: str
    city: str
    lines: list[Line]


@event("order.placed", version=2, key="order_id", topic=f"{MARKET}.orders")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: str
    customer_id: str  # renamed, hence version 2
    city: str
    lines: list[Line]

    @property
    def total(self) -> int:
        return sum(line.quantity * line.cents for line in self.lines)


@upcast(OrderPlacedV1, OrderPlaced)  # handlers only know version 2
def from_v1(old: OrderPlacedV1) -> OrderPlaced:
    return OrderPlaced(old.order_id, old.customer, old.city, old.lines)


@downcast(OrderPlaced, OrderPlacedV1)  # version 1 is published too, as long as `orders.Rejected` reads it
def to_v1(new: OrderPlaced) -> OrderPlacedV1:
    return OrderPlacedV1(new.order_id, new.customer_id, new.city, new.lines)


@event("order.cancel-requested", key="order_id", topic=f"{MARKET}.orders")
@dataclass(frozen=True)
class CancelRequested:
    order_id: str
    reason: str


@event("order.cancelled", key="order_id", topic=f"{MARKET}.orders")
@dataclass(frozen=True)
class OrderCancelled:
    order_id: str
    reason: str


@event("order.completed", key="order_id", topic=f"{MARKET}.orders")
@dataclass(frozen=True)
class OrderCompleted:
    order_id: str


# inventory


@event("stock.updated", key="product", topic=f"{MARKET}.stock")
@dataclass(frozen=True)
class StockUpdated:
    product: str
    before: int
    after: int
    reason: str


# payments


@command("card.authorize", key="card", topic=f"{MARKET}.cards", receiver="payments")  # orders asks, and waits for the answer
@dataclass(frozen=True)
class AuthorizeCard:
    card: str
    cents: int


@event("card.decided", topic=f"{MARKET}.payments")
@dataclass(frozen=True)
class CardDecided:
    approved: bool
    cents_left: int


@command("payment.charge", key="order_id", topic=f"{MARKET}.charges", receiver="payments")  # a step of the saga
@dataclass(frozen=True)
class Charge:
    order_id: str
    cents: int


@command("payment.refund", key="order_id", topic=f"{MARKET}.charges", receiver="payments")  # its undo
@dataclass(frozen=True)
class Refund:
    order_id: str


@event("payment.confirmed", key="order_id", topic=f"{MARKET}.payments")
@dataclass(frozen=True)
class PaymentConfirmed:
    order_id: str
    cents: int
    receipt: str


@event("payment.declined")  # only an answer, so it needs no topic
@dataclass(frozen=True)
class PaymentDeclined:
    order_id: str


@event("payment.refunded", key="order_id", topic=f"{MARKET}.payments")
@dataclass(frozen=True)
class PaymentRefunded:
    order_id: str
    cents: int


# delivery


@event("parcel.assigned", key="order_id", topic=f"{MARKET}.parcels")
@dataclass(frozen=True)
class ParcelAssigned:
    order_id: str
    courier: str
