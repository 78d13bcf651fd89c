"""The application whose troubles fill the JSON documents."""

import os
from dataclasses import dataclass
from datetime import timedelta

from bothends import Permanent, Retry, RetryAfter, Service, command, event
from bothends.explorer import case, recorded


@event("order.placed", key="order", topic="shop.events")
@dataclass(frozen=True)
class Placed:
    order: str
    fate: str = "done"


@event("order.noted", key="order", topic="shop.events")
@dataclass(frozen=True)
class Noted:
    """No consumer handles it."""

    order: str


class Mailer:
    def send(self, order):
        pass


mailer = recorded(Mailer())
shop = Service(
    "shop",
    database=os.environ["SHOP_DATABASE"],
    broker="embedded:///events.db",
    relay_source="wal",
    replies="shop.replies",
)


@shop.consumer("stock", owner="team", retry=Retry(then="hold")).handle(Placed, effects=True)
def deduct(placed: Placed, ctx) -> None:
    mailer.send(placed.order)  # outside of ``once``, so that `check` has a finding
    ctx.once("charge", lambda key: "receipt", result=str, if_unknown="repeat")
    if placed.fate == "dead":
        raise Permanent("no such product")
    if placed.fate == "later":
        raise RetryAfter(3600)
    ctx.begin()


@case
def one_order(connection):
    return [Placed("checked")]


@command("stock.count", topic="shop.commands", receiver="warehouse")
@dataclass(frozen=True)
class Count:
    product: str


@event("order.changed", key="order", topic="shop.changes", sequence="version")
@dataclass(frozen=True)
class Changed:
    order: str
    version: int


@shop.consumer("history").handle(Changed)  # without an owner, so that `doctor` has a finding
def remember(changed: Changed) -> None:
    pass


@shop.job("tidy", every=timedelta(days=366), owner="team")
def tidy(run, ctx) -> None:
    pass
