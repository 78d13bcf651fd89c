"""The dashboard says for which system a consumer waits, and lets an operator try it now."""

import pytest
from playwright.sync_api import expect

from bothends.core.circuit import Circuit, CircuitState
from bothends.stores import outage_rows
from tests.web.conftest import one_store
from tests.web.shop import EVIL, STOCK
from tests.web.test_browser import browsing, look, press

pytestmark = [one_store, pytest.mark.needs("chromium")]


def test_an_outage_is_shown_and_can_be_tried_now(shop):
    shelf = shop.shelf
    number = shelf.consumer()
    now_s = shelf.run(outage_rows.read(shelf.admin, number)).now_s
    circuit = Circuit(1, now_s - 7_200, now_s + 3_000, CircuitState.OPEN, system=EVIL[:100])
    shelf.run(outage_rows.write(shelf.admin, number, "order.created", circuit, None))
    with browsing(shop) as page:
        expect(page.locator("main")).to_contain_text("order.created has waited")
        look(page)
        press(page, STOCK)
        expect(page.locator("main")).to_contain_text(f"order.created has waited 2 h for {EVIL[:100]}")
        look(page)
        press(page, "Try now")
    found = shelf.run(outage_rows.read(shelf.admin, number))
    assert found.by_handler["order.created"].is_due(found.now_s)


def test_a_consumer_whose_messages_wait_for_an_outage_does_not_keep_up(shop):
    shelf = shop.shelf
    number = shelf.consumer()
    now_s = shelf.run(outage_rows.read(shelf.admin, number)).now_s
    circuit = Circuit(1, now_s - 60, now_s + 3_000, CircuitState.OPEN, system="mailer")
    shelf.run(outage_rows.write(shelf.admin, number, "order.created", circuit, None))
    for id_ in ("w1", "w2"):
        shelf.parked(id_, b"k1")
    shelf.sql("update {s}.parked set reason = 'waiting' where id like 'w_'")
    for path in ("/", f"/consumer?consumer={STOCK}"):
        text = shop.client().get(path).text
        assert "2 messages wait for an outage to end" in text
        assert "besides 2 messages at no attempt" in text
        assert "keeps up" not in text
