"""A declared version without an upcaster stops everything that would read it, since an amount in euros could pass for cents."""

import importlib

import pytest

from bothends import ConfigError, Service, running
from bothends.errors import Undecodable
from bothends.explorer import explore, explore_saga
from bothends.testing import Harness, Scenario

SHOP = """
from dataclasses import dataclass
from bothends import Service, command, event
from bothends.explorer import case

shop = Service("shop", replies="shop.replies")

@event("invoice.paid", key="id", topic="invoices", version=2)
@dataclass
class Paid:
    id: int = 1
    cents: int = 0

@command("invoice.pay", version=2)
@dataclass
class Pay:
    cents: int = 0

@event("invoice.sent", key="id", topic="invoices")
@dataclass
class Sent:
    id: int = 1

@command("invoice.remind")
@dataclass
class Remind:
    id: int = 1

@dataclass
class State:
    reminders: int = 0

def declare_saga(state=State, start=Sent):
    global saga
    saga = shop.saga("dunning", state=state, key="id")
    saga.starts(start)(lambda event, s: s.finish())
    return saga

@case
def one_invoice(session):
    return [Sent()]

"""
READERS = {
    "handler": 'shop.consumer("ledger").handle(Paid)(lambda paid: None)',
    "batch handler": 'shop.consumer("ledger").handle(Paid, batch=True)(lambda paid: None)',
    "command handler": 'shop.consumer("ledger").handle(Pay)(lambda pay: None)',
    "saga event": "declare_saga(start=Paid)",
    "saga reply": "declare_saga().step(Remind, done=Paid)",
    "saga state": "declare_saga(state=Paid)",
}
REFUSAL = "has no upcaster from version 1 to 2"
each_reader = pytest.mark.parametrize("reader", READERS)


@pytest.fixture
def shop(project, reader):
    (project / "shop.py").write_text(SHOP + READERS[reader])
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(project)
        yield importlib.import_module("shop")


@each_reader
def test_the_test_kit_and_the_explorer_refuse_it(shop):
    for start in (
        Harness(shop.shop).__enter__,
        lambda: Scenario(shop.shop).publish(shop.Sent()).run(),
        lambda: explore(shop.shop, [shop.Sent()]),
    ):
        with pytest.raises(ConfigError, match=f"{REFUSAL}; write a function with @upcast.*add oldest=True"):
            start()


@pytest.mark.parametrize("reader", [name for name in READERS if name.startswith("saga")])
def test_the_search_of_a_saga_refuses_it(shop):
    with pytest.raises(ConfigError, match=REFUSAL):
        explore_saga(shop.saga)


@each_reader
async def test_workers_in_the_application_do_not_start(shop):
    with pytest.raises(ConfigError, match=REFUSAL):
        async with running(shop.shop):
            pytest.fail("the workers have started")


@pytest.mark.slow
@each_reader
def test_doctor_and_the_contract_check_report_it(shop, bothends):
    bothends("contracts", "check", status=2)
    assert REFUSAL in bothends.err
    assert "upcaster" in [risk["rule"] for risk in bothends.json("doctor", status=1)["risks"]]


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["handler"])
@pytest.mark.parametrize("verb", ["run", "work", "check"])
def test_a_command_that_runs_handlers_refuses_it(shop, bothends, verb):
    bothends(verb, status=2)
    assert REFUSAL in bothends.err


@pytest.mark.parametrize("reader", ["handler"])
def test_the_harness_does_not_return_an_older_event_as_the_newer_version(shop):
    service = Service("billing")
    with Harness(service) as harness:
        with harness.session() as session, session.begin():
            service.outbox.add(session, {"id": 1, "cents": 12}, type="invoice.paid", version=1, topic="invoices")
        with pytest.raises(Undecodable, match="has version 1"):
            harness.settle().published(shop.Paid)
