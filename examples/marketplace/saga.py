"""The saga of an order: it gets its money and a courier in time, or it is cancelled. Nothing else cancels an order.

The charge is a step, so it is refunded even if it succeeds after the cancellation. Inventory and delivery need no command:
they follow `order.placed` and `order.cancelled`, which come in this order.
"""

from dataclasses import dataclass
from datetime import timedelta

from bothends import AbortRequested, SagaContext, SagaEnd, StepFailed, TimedOut

from .events import (
    MARKET,
    CancelRequested,
    Charge,
    Line,
    OrderCancelled,
    OrderCompleted,
    OrderPlaced,
    ParcelAssigned,
    PaymentConfirmed,
    PaymentDeclined,
    Refund,
)
from .orders import orders

DEADLINE = timedelta(hours=2)
EXPRESS = {"figueres": timedelta(minutes=30)}  # cities where a courier is promised sooner
TIME_TO_CANCEL = timedelta(days=14)


@dataclass
class Checkout:
    cents: int = 0


checkout = orders.saga("checkout", state=Checkout, key="order_id", owner="team-orders", replies=f"{MARKET}.checkout.replies")
checkout.step(Charge, done=PaymentConfirmed, refused=PaymentDeclined)


@checkout.starts(OrderPlaced)
def placed(order: OrderPlaced, s: SagaContext[Checkout]) -> None:
    s.state.cents = order.total
    s.send(Charge(s.key, order.total), undo=Refund(s.key), within=DEADLINE)
    s.expect(ParcelAssigned, within=EXPRESS.get(order.city, DEADLINE))


@checkout.on(PaymentConfirmed, ParcelAssigned)
def progressed(_: object, s: SagaContext[Checkout]) -> None:
    if not s.pending:  # both have come. A finished saga undoes nothing, so it stays open while the customer may cancel.
        s.expect(CancelRequested, within=TIME_TO_CANCEL)


@checkout.on(TimedOut)
def timed_out(timeout: TimedOut, s: SagaContext[Checkout]) -> None:
    if timeout.step is CancelRequested:
        s.finish(OrderCompleted(s.key))
    else:
        s.abort(OrderCancelled(s.key, "no_money" if timeout.step is Charge else "no_courier"))


@checkout.on(PaymentDeclined, StepFailed)
def unpaid(_: object, s: SagaContext[Checkout]) -> None:
    s.abort(OrderCancelled(s.key, "no_money"))


@checkout.on(CancelRequested, AbortRequested)
def cancel(request: CancelRequested | AbortRequested, s: SagaContext[Checkout]) -> None:
    s.abort(OrderCancelled(s.key, request.reason or "operator"))


# `bothends check` tries these in every order, with every failure and timeout, and tests the invariant at each end.

checkout.sample(
    OrderPlaced("o-1", "anna", "girona", [Line("formatge-curat", 2, 1450)]),
    ParcelAssigned("o-1", "marta"),
    CancelRequested("o-1", "customer"),
)
checkout.sample_answers(Charge, lambda charge: [PaymentConfirmed(charge.order_id, charge.cents, "a receipt")])


@checkout.invariant
def only_completed_orders_stay_paid(end: SagaEnd[Checkout]) -> None:
    completed, cancelled = end.emitted(OrderCompleted), end.emitted(OrderCancelled)
    assert len(completed) + len(cancelled) == 1
    assert sum(charge.cents for charge in end.done(Charge)) == (end.state.cents if completed else 0)
    assert all(refund.order_id == end.key for refund in end.undos(Refund))
