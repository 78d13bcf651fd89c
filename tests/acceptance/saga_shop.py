"""The application of the cases ``sagas-*``: three services with a database each. No ledger has a unique key."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from os import environ
from typing import Any

from bothends import Retry, RetryAfter, SagaContext, Service, StepFailed, TimedOut, command, event

PREFIX = environ["PROVE_PREFIX"]
WITHIN = timedelta(seconds=60)
CARD_LIMIT = 2_000
UNITS_MAX = 150
UNSERVED = ("France", "Portugal")
Lines = list[tuple[str, int]]


@event("order.placed", key="invoice", topic=f"{PREFIX}orders")
@dataclass
class Placed:
    invoice: str
    lines: Lines
    pounds: Decimal
    country: str


@event("order.ended", key="invoice", topic=f"{PREFIX}orders")
@dataclass
class Ended:
    invoice: str
    outcome: str


@command("card.charge", key="invoice", topic=f"{PREFIX}cards")
@dataclass
class Charge:
    invoice: str
    pounds: Decimal


@command("card.refund", key="invoice", topic=f"{PREFIX}cards")
@dataclass
class Refund(Charge): ...


@command("stock.reserve", key="invoice", topic=f"{PREFIX}goods")
@dataclass
class Reserve:
    invoice: str
    lines: Lines


@command("stock.release", key="invoice", topic=f"{PREFIX}goods")
@dataclass
class Release(Reserve): ...


@command("courier.assign", key="invoice", topic=f"{PREFIX}goods")
@dataclass
class Assign:
    invoice: str
    country: str


@command("courier.free", key="invoice", topic=f"{PREFIX}goods")
@dataclass
class Free(Assign): ...


@event("step.done")
@dataclass
class Done:
    step: str


@event("step.refused")
@dataclass
class Refused(Done): ...


@dataclass
class Checkout:
    order: Placed | None = None


orders, payments, depot = (
    Service(PREFIX + name, database=environ[f"PROVE_{name.upper()}"]) for name in ("orders", "payments", "depot")
)
_PATIENT = Retry(attempts=1_000, crashes=None)
checkout = orders.saga("checkout", state=Checkout, key="invoice", replies=f"{PREFIX}checkout.replies", retry=_PATIENT)
cards, goods = payments.consumer("cards", retry=_PATIENT), depot.consumer("goods", retry=_PATIENT)
for step in (Charge, Reserve, Assign):
    checkout.step(step, done=Done, refused=Refused)


@checkout.starts(Placed)
def placed(e: Placed, s: SagaContext[Checkout]) -> None:
    s.state.order = e
    s.send(Charge(s.key, e.pounds), undo=Refund(s.key, e.pounds), within=WITHIN)


@checkout.on(Done)
def done(e: Done, s: SagaContext[Checkout]) -> None:
    order = s.state.order
    assert order is not None
    if e.step == "Charge":
        s.send(Reserve(s.key, order.lines), undo=Release(s.key, order.lines), within=WITHIN)
    elif e.step == "Reserve":
        s.send(Assign(s.key, order.country), undo=Free(s.key, order.country), within=WITHIN)
    else:
        s.finish(Ended(s.key, "confirmed"))


@checkout.on(Refused, StepFailed, TimedOut)
def failed(e: Any, s: SagaContext[Checkout]) -> None:
    s.abort(Ended(s.key, f"{e.step if isinstance(e, Refused) else e.step.__name__} {type(e).__name__}"))


@orders.consumer("ends", retry=_PATIENT).handle(Ended)
def ended(e: Ended, ctx: Any) -> None:
    ctx.connection.execute("insert into ends values (%s, %s)", (e.invoice, e.outcome))


def _book(asked: Any, ctx: Any, sign: int) -> None:
    lines = getattr(asked, "lines", None) or [("pounds", asked.pounds) if isinstance(asked, Charge) else ("courier", 1)]
    ctx.connection.execute(
        "insert into ledger select %s, %s, * from unnest(%s::text[], %s::numeric[])",
        (asked.invoice, type(asked).__name__, [item for item, _ in lines], [sign * amount for _, amount in lines]),
    )


def _answer(asked: Any, ctx: Any, is_granted: bool) -> None:
    step = type(asked).__name__
    if ctx.connection.execute("select from held where invoice = %s and step = %s", (asked.invoice, step)).rowcount:
        raise RetryAfter(10)
    if is_granted:
        _book(asked, ctx, 1)
    ctx.reply((Done if is_granted else Refused)(step))


@cards.handle(Charge)
def charge(asked: Charge, ctx: Any) -> None:
    _answer(asked, ctx, asked.pounds <= CARD_LIMIT)


@goods.handle(Reserve)
def reserve(asked: Reserve, ctx: Any) -> None:
    _answer(asked, ctx, all(units <= UNITS_MAX for _, units in asked.lines))


@goods.handle(Assign)
def assign(asked: Assign, ctx: Any) -> None:
    _answer(asked, ctx, asked.country not in UNSERVED)


@cards.handle(Refund)
@goods.handle(Release)
@goods.handle(Free)
def undo(asked: Any, ctx: Any) -> None:
    _book(asked, ctx, -1)
