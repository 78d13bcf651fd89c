"""``bothends check`` and the test kit treat a ``lazy import`` like any other import. Each test starts a new process, in which
nothing is imported yet."""

import pytest

from tests.explorer.folders import Folder
from tests.explorer.test_functions_projects import SHOP
from tests.ports import reserved_port

pytestmark = pytest.mark.slow


@pytest.fixture
def cold(tmp_path):
    folder = Folder(tmp_path)
    folder.write("shop.py", SHOP)
    return folder


def test_the_clock_of_a_lazily_imported_module_is_simulated(cold):
    code = """
        import time
        from datetime import UTC, datetime

        def wait():
            before = datetime.now(UTC)
            time.sleep(600)
            assert (datetime.now(UTC) - before).total_seconds() > 599
    """
    cold.write("waiting.py", code)
    code = """
        lazy import not_installed
        lazy from shop import sql
        lazy from waiting import wait

        def f():
            sql("update orders set paid = true")
            wait()
    """
    cold.write("app.py", code)
    assert cold.check("app:f") == [], cold.report


SERVICE = """
    from dataclasses import dataclass
    from bothends import Service, event
    lazy import seen

    @event("order.placed", key="order")
    @dataclass
    class Placed:
        order: str

    orders = Service("orders")

    @orders.consumer("mail").handle(Placed)
    def send(placed: Placed, ctx) -> None:
        if placed.order not in seen.ORDERS["all"]:
            seen.ORDERS["all"].add(placed.order)
            ctx.connection.execute("insert into mails values (1)")
"""
CASES = """
    from bothends.explorer import case

    @case
    def placed(connection):
        from app import Placed
        connection.execute("create table mails (id integer)")
        return [Placed("1")]
"""


def test_lazily_imported_cases_and_memory_in_a_frozendict_are_found(cold):
    cold.write("seen.py", "ORDERS = frozendict(all=set())")
    cold.write("stories.py", CASES)
    cold.write("app.py", SERVICE + "\n    lazy from stories import placed")
    assert "memory" in cold.check("app"), cold.report


HARNESS = """
    lazy import httpx
    lazy from confluent_kafka import Producer
    lazy from socket import create_connection
    from dataclasses import dataclass
    from bothends import Service, event
    from bothends.explorer import answering
    from bothends.testing import Harness

    @event("order.placed")
    @dataclass
    class Placed: ...

    def run(handler):
        orders = Service("orders")
        orders.consumer("mail").handle(Placed)(handler)
        with Harness(orders, servers=[answering("http://127.0.0.1:MAIL", lambda *_: (200, b"answered"))]) as h:
            with h.session() as session, session.begin():
                orders.outbox.add(session, Placed())
            try:
                h.settle()
            except AssertionError:
                print("refused")

    run(lambda event: print(httpx.get("http://127.0.0.1:MAIL").text))
    run(lambda event: Producer({"bootstrap.servers": "127.0.0.1:OTHER"}))
    run(lambda event: create_connection(("127.0.0.1", OTHER)))
"""


def test_a_harness_answers_and_guards_lazily_imported_clients(cold):
    with reserved_port() as mail, reserved_port() as other:
        cold.write("program.py", HARNESS, {"MAIL": str(mail), "OTHER": str(other)})
        done = cold.run("program")
    assert done.stdout.split() == ["answered", "refused", "refused"], done
