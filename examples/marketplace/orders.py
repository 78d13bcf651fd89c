"""Orders: keeps what customers ordered, and what has become of it. `api.py` takes the orders."""

from dataclasses import dataclass
from datetime import timedelta

from sqlalchemy import update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from bothends import Context, Service, event

from .events import (
    MARKET,
    REJECTED,
    DeadlinePassed,
    OrderCancelled,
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
    status: Mapped[str] = mapped_column(default="placed")  # then paid; or cancelled, then refunded
    courier: Mapped[str | None]


orders = Service("orders", session_factory=sessionmaker(), replies=f"{MARKET}.orders.replies", include=[f"{__package__}.saga"])


def place(session: Session, order: OrderPlaced) -> None:
    session.add(Order(id=order.order_id, customer=order.customer_id))
    orders.outbox.add(session, order)
    orders.outbox.add(session, DeadlinePassed(order.order_id), delay=timedelta(hours=2))  # see saga.py


def cancel(session: Session, order_id: str) -> bool:
    """Cancels an order once: returns False if it is cancelled already."""
    is_open = Order.status.in_(["placed", "paid"])
    return (
        session.scalar(update(Order).where(Order.id == order_id, is_open).values(status="cancelled").returning(Order.id))
        is not None
    )


progress = orders.consumer("progress", owner="team-orders")


@progress.handle(PaymentConfirmed)
def paid(payment: PaymentConfirmed, ctx: Context[Session]) -> None:
    order = ctx.session.get_one(Order, payment.order_id, with_for_update=True)
    if order.status == "placed":  # it may be cancelled by now: the refund is on its way
        order.status = "paid"


@progress.handle(PaymentRefunded)
def refunded(payment: PaymentRefunded, ctx: Context[Session]) -> None:
    ctx.session.get_one(Order, payment.order_id).status = "refunded"


@progress.handle(ParcelAssigned)
def assigned(parcel: ParcelAssigned, ctx: Context[Session]) -> None:
    ctx.session.get_one(Order, parcel.order_id).courier = parcel.courier


# An order that inventory or delivery refuse is a dead letter there. Its copy comes here, and the order is cancelled.


@event("order.placed", topic=REJECTED)
@dataclass(frozen=True)
class Rejected:
    order_id: str


rejections = orders.consumer("rejections", owner="team-orders")


@rejections.handle(Rejected)
def reject(order: Rejected, ctx: Context[Session]) -> None:
    reason = dict(ctx.message.headers)["bothends-reason"].decode()
    if reason in ("out_of_stock", "city_not_covered") and cancel(ctx.session, order.order_id):
        ctx.emit(OrderCancelled(order.order_id, reason))
