"""An application with two services, in which one order leads to a saga, a charge, an email and a reminder."""

import re
from dataclasses import dataclass
from datetime import timedelta

from bothends import Permanent, Retry, Service, StepFailed, TimedOut, command, event

HOUR = timedelta(hours=1)


@event("order.placed", key="order", topic="orders")
@dataclass
class Placed:
    order: str
    to: str = "anna"
    copies: int = 0


@event("order.paid", key="order", topic="orders")
@dataclass
class Paid:
    order: str
    to: str


@event("mail.requested", key="to", topic="mails")
@dataclass
class Mail:
    to: str


@event("mail.bounced", key="to", topic="bounces")
@dataclass
class Bounced:
    to: str


@command("card.charge", receiver="backoffice")
@dataclass
class Charge:
    holder: str


@event("card.charged")
@dataclass
class Charged: ...


@dataclass
class Checkout:
    to: str = ""


def start(placed, saga):
    saga.state.to = placed.to
    saga.send(Charge(placed.to), undo=None, within=HOUR)


def finish(charged, saga):
    if saga.state.to == "typo":
        raise KeyError("total")
    saga.finish(Paid(saga.key, saga.state.to))


def confirm(paid, ctx):
    if paid.to == "later":
        ctx.emit(Mail("anna"), delay=24 * HOUR)
    elif paid.to == "named":
        shop.outbox.add(ctx, Mail("full"), id="chosen-id")
    else:
        ctx.emit(Mail(paid.to))


def copy(placed, ctx):
    for number in range(placed.copies):
        ctx.emit(Mail(f"copy{number}"))


def charge(charge, ctx):
    if charge.holder == "declined":
        raise ConnectionError("the gateway is down")
    ctx.reply(Charged())


def send(mail, ctx):
    if mail.to == "full":
        raise Permanent("550 mailbox of secret@example.org is full")
    if mail.to == "busy":
        raise ConnectionError("421 try again")


def declare(shop_database=None, backoffice_database=None):
    retry = Retry(attempts=3, first_s=600, cap_s=600)
    shop = Service("shop", database=shop_database)
    saga = shop.saga("checkout", state=Checkout, key="order", owner="team", retry=retry)
    saga.step(Charge, done=Charged)
    saga.starts(Placed)(start)
    saga.on(Charged)(finish)
    saga.on(StepFailed, TimedOut)(lambda failure, saga: saga.abort())
    shop.consumer("confirmations", owner="team").handle(Paid)(confirm)
    shop.consumer("copies", owner="team", inbox=False).handle(Placed)(copy)
    backoffice = Service("backoffice", database=backoffice_database, redact=[re.compile(r"\S+@example.org")])
    backoffice.consumer("cards", owner="team", retry=retry).handle(Charge)(charge)
    smtp = backoffice.consumer("smtp", owner="team", retry=retry)
    smtp.handle(Mail)(send)
    smtp.on_dead(Mail)(lambda mail, ctx, failure: ctx.emit(Bounced(mail.to)))
    backoffice.consumer("bounces", owner="team").handle(Bounced)(lambda bounced, ctx: None)
    return shop, backoffice


shop, backoffice = declare()
