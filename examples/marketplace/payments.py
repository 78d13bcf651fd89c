"""Payments: charges an outside gateway once for each order, and gives the money back when the saga says so."""

import os

import httpx
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from bothends import Context, Retry, Service

from .events import AuthorizeCard, CardDecided, Charge, PaymentConfirmed, PaymentDeclined, PaymentRefunded, Refund

GATEWAY = os.environ.get("GATEWAY_URL", "http://localhost:8001")
CARD_LIMIT = 5000  # cents


class Base(DeclarativeBase): ...


class Payment(Base):
    __tablename__ = "payments"
    order_id: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]
    receipt: Mapped[str]
    refund: Mapped[str | None]


class Card(Base):
    __tablename__ = "cards"
    name: Mapped[str] = mapped_column(primary_key=True)
    cents_left: Mapped[int]


payments = Service("payments", session_factory=sessionmaker())
charges = payments.consumer("charges", owner="team-payments", retry=Retry(attempts=8))


@charges.handle(Charge, effects=True)
def charge(request: Charge, ctx: Context[Session]) -> None:
    def call(key: str) -> str:
        try:
            return post("/charges", key, request.cents)
        except httpx.HTTPStatusError as error:
            if error.response.status_code != 402:
                raise
            return ""  # a declined card is an answer, and no failure

    # The gateway honours the key, so after a crash the call may be repeated while the gateway still knows it.
    receipt = ctx.once("charge", call, key=f"charge-{request.order_id}", result=str, if_unknown="repeat")
    session = ctx.begin()
    if not receipt:
        ctx.reply(PaymentDeclined(request.order_id))
        return
    session.add(Payment(order_id=request.order_id, cents=request.cents, receipt=receipt))
    confirmed = PaymentConfirmed(request.order_id, request.cents, receipt)
    ctx.reply(confirmed)  # to the saga
    ctx.emit(confirmed)  # to all who subscribe


@charges.handle(Refund, effects=True)
def refund(request: Refund, ctx: Context[Session]) -> None:
    with ctx.reading() as reading:
        cents = reading.get_one(Payment, request.order_id).cents  # an undo comes only after its step has succeeded

    def call(key: str) -> str:
        return post("/refunds", key, cents)

    receipt = ctx.once("refund", call, key=f"refund-{request.order_id}", result=str, if_unknown="repeat")
    session = ctx.begin()
    session.get_one(Payment, request.order_id).refund = receipt
    ctx.emit(PaymentRefunded(request.order_id, cents))


cards = payments.consumer("cards", owner="team-payments")


@cards.handle(AuthorizeCard)
def authorize(request: AuthorizeCard, ctx: Context[Session]) -> None:
    card = ctx.session.get(Card, request.card) or Card(name=request.card, cents_left=CARD_LIMIT)
    approved = 0 < request.cents <= card.cents_left
    if approved:
        card.cents_left -= request.cents
        ctx.session.add(card)
    ctx.reply(CardDecided(approved, card.cents_left))  # a refusal is an answer, and no failure


def post(path: str, key: str, cents: int) -> str:
    answer = httpx.post(GATEWAY + path, json={"cents": cents}, headers={"Idempotency-Key": key}, timeout=10)
    receipt: str = answer.raise_for_status().json()["receipt"]
    return receipt
