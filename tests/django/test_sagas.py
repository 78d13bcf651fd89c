"""A saga in a Django project: a real worker runs it, and the management command shows it."""

import json

import pytest

pytestmark = pytest.mark.slow

HANDLERS = """
from dataclasses import dataclass
from datetime import timedelta
from bothends import StepFailed, TimedOut, command, event
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import Effect

@command("card.book", key="order", topic="shop.events")
@dataclass
class Book:
    order: str
    cents: int

@event("card.booked")
@dataclass
class Booked:
    cents: int

@dataclass
class Checkout:
    cents: int = 0

@service.consumer("cards", concurrency=1).handle(Book)
def book(request, ctx):
    Effect.objects.create(name=f"{request.order} {request.cents}")
    ctx.reply(Booked(request.cents))

@event("order.approved", key="order", topic="shop.events")
@dataclass
class Approved:
    order: str

checkout = service.saga("checkout", state=Checkout, key="order")
checkout.step(Book, done=Booked)

@checkout.starts(OrderPlaced)
def placed(e, s):
    s.send(Book(s.key, 500), undo=Book(s.key, -500))

@checkout.on(Booked)
def booked(e, s):
    s.state.cents = e.cents
    if s.key == "good":
        s.finish()
    else:
        s.expect(Approved, within=timedelta(milliseconds=1))

@checkout.on(Approved)
def approved(e, s):
    s.finish()

@checkout.on(StepFailed, TimedOut)
def failed(e, s):
    s.abort()
"""


def test_one_order_finishes_and_another_is_undone(on_postgresql):
    project = on_postgresql
    project.write("shop/handlers.py", HANDLERS)
    project.python("""
        from django.core.management import call_command
        call_command("migrate", run_syncdb=True)
        with transaction.atomic():
            outbox.add(OrderPlaced("good"))
            outbox.add(OrderPlaced("unapproved"))
    """)
    project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
    project.until(lambda: project.sql(f"select count(closed) from {project.table('sagas')}") == [(2,)])
    project.close()
    assert sorted(project.sql("select name from shop_effect")) == [("good 500",), ("unapproved -500",), ("unapproved 500",)]

    printed = project.python("""
        from django.core.management import call_command
        call_command("bothends", "sagas", "list", "--all", "--json")
        print("and")
        call_command("bothends", "sagas", "show", "checkout", "unapproved", "--json")
    """)
    listed, shown = map(json.loads, printed.split("\nand\n"))
    assert [(one["key"], one["status"]) for one in listed] == [("good", "finished"), ("unapproved", "aborted")]
    assert json.loads(shown["state"]) == {"cents": 500}
    assert (shown["steps"][0]["step"], shown["steps"][0]["status"]) == ("card.book#1", "undone")
