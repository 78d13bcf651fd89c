"""``on_dead`` with Django's ORM, in a real worker that the function kills."""

import json

import pytest

pytestmark = pytest.mark.slow

HANDLERS = """
import os, signal
from bothends import Permanent, Retry
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import Effect

stock = service.consumer("stock", retry=Retry(crashes=1), concurrency=1)

@stock.handle(OrderPlaced)
def reserve(placed):
    Effect.objects.create(name="of the handler")
    raise Permanent("none left", reason="sold_out")

@stock.on_dead(OrderPlaced)
def reject(placed, ctx, failure):
    Effect.objects.create(name=f"{placed.order} {failure.reason}")
    if placed.order == "kills":
        os.kill(os.getpid(), signal.SIGKILL)
    if placed.order == "raises":
        raise KeyError("no customer")
"""


def test_only_a_function_that_returns_has_its_writes_committed(project):
    project.write("shop/handlers.py", HANDLERS)
    project.python("""
        from django.core.management import call_command
        call_command("migrate", run_syncdb=True)
        with transaction.atomic():
            for order in ("raises", "kills", "returns"):
                outbox.add(OrderPlaced(order))
    """)
    project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
    dead = f"select key, reason, history from {project.table('dead_letters')}"
    project.until(lambda: len(project.sql(dead)) == 3)
    project.close()
    found = {key.decode(): (reason, json.loads(history)[-1]["on_dead"]["state"]) for key, reason, history in project.sql(dead)}
    assert found == {"raises": ("sold_out", "failed"), "kills": ("sold_out", "failed"), "returns": ("sold_out", "done")}
    assert project.sql("select name from shop_effect") == [("returns sold_out",)]
    assert "on_dead_failed" in project.log()
