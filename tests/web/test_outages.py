"""The dashboard says that messages wait for an outage to end."""

import pytest

from bothends.stores.outages import outage_rows
from bothends.stores.outages.circuit import CircuitBreakerRecord, CircuitState
from tests.web.conftest import one_store
from tests.web.shop import STOCK

pytestmark = [one_store, pytest.mark.slow]


def test_a_consumer_whose_messages_wait_for_an_outage_does_not_keep_up(shop):
    shelf = shop.shelf
    number = shelf.consumer()
    now_s = shelf.run(outage_rows.read(shelf.admin, number)).now_s
    circuit = CircuitBreakerRecord(1, now_s - 60, now_s + 3_000, CircuitState.OPEN, system="mailer")
    shelf.run(outage_rows.write(shelf.admin, number, "order.created", circuit, None))
    for id_ in ("w1", "w2"):
        shelf.parked(id_, b"k1")
    shelf.sql("update {s}.parked set reason = 'waiting' where id like 'w_'")
    for path in ("/", f"/consumer?consumer={STOCK}"):
        text = shop.client().get(path).text
        assert "2 messages are waiting for an outage to end" in text
        assert "plus 2 messages delayed by a limit or an outage" in text
        assert "keeping up" not in text


def test_dead_letters_of_a_long_outage_are_offered_for_a_redrive(shop):
    for id_ in ("u1", "u2", "u3"):
        shop.letter(id_, id_.encode(), reason="unavailable", fingerprint="0a0a0a0a")
    page = shop.client().get("/redrive", params={"consumer": STOCK, "fingerprint": "0a0a0a0a"}).text
    assert "Start the redrive" in page
    assert "This error is not temporary" not in page
