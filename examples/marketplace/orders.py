"""Orders: keeps what customers ordered, and what has become of it. `api.py` takes the orders, `saga.py` decides on them."""

from dataclasses import dataclass

from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from bothends import Context, Service, event

from .events import (
    MARKET,
    REJECTED,
    CancelRequested,
    OrderCancelled,
    OrderCompleted,
    OrderPlaced,
    ParcelAssigned,
    PaymentConfirmed,
    PaymentRefunded,
)


class Base(DeclarativeBase): ...


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[str] = mapped_column(primary_key=True)
    customer: Mapped[str]
    status: Mapped[str] = mapped_column(default="placed")  # then paid, then completed; or cancelled, then refunded
    courier: Mapped[str | None]


orders = Service("orders", session_factory=sessionmaker(), replies=f"{MARKET}.orders.replies", include=[f"{__package__}.saga"])


def place(session: Session, order: OrderPlaced) -> None:
    session.add(Order(id=order.order_id, customer=order.customer_id))
    orders.outbox.add(session, order)


progress = orders.consumer("progress", owner="team-orders")


@progress.handle(PaymentConfirmed)
def paid(payment: PaymentConfirmed, ctx: Context[Session]) -> None:
    order = ctx.session.get_one(Order, payment.order_id, with_for_update=True)
    if order.status == "placed":  # it may be cancelled by now: the refund is on its way
        order.status = "paid"


@progress.handle(OrderCompleted)
def completed(end: OrderCompleted, ctx: Context[Session]) -> None:
    ctx.session.get_one(Order, end.order_id).status = "completed"


@progress.handle(OrderCancelled)
def cancelled(end: OrderCancelled, ctx: Context[Session]) -> None:
    order = ctx.session.get_one(Order, end.order_id, with_for_update=True)
    if order.status != "refunded":  # the refund is on another topic, and may be read first
        order.status = "cancelled"


@progress.handle(PaymentRefunded)
def refunded(payment: PaymentRefunded, ctx: Context[Session]) -> None:
    ctx.session.get_one(Order, payment.order_id).status = "refunded"


@progress.handle(ParcelAssigned)
def assigned(parcel: ParcelAssigned, ctx: Context[Session]) -> None:
    ctx.session.get_one(Order, parcel.order_id).courier = parcel.courier


# An order that inventory or delivery refuse is a dead letter there. Its copy comes here, and the saga cancels the order.


@event("order.placed", topic=REJECTED)
@dataclass(frozen=True)
class Rejected:
    order_id: str


rejections = orders.consumer("rejections", owner="team-orders")


@rejections.handle(Rejected)
def reject(order: Rejected, ctx: Context[Session]) -> None:
    reason = dict(ctx.message.headers)["bothends-reason"].decode()
    if reason in ("out_of_stock", "city_not_covered"):
        ctx.emit(CancelRequested(order.order_id, reason))
