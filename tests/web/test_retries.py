"""The dashboard groups retrying messages, and retries a group once."""

import pytest

from tests.web.conftest import one_store
from tests.web.shop import STOCK, VIEWER, Shop

pytestmark = pytest.mark.slow


def test_a_form_that_is_sent_twice_uses_one_attempt(shop: Shop) -> None:
    client = shop.client()
    [retrying] = client.get("/api/keys").json()["retrying"]
    form = {"consumer": STOCK, "value": "tenant-7", "seen": retrying["seen"]}
    assert not client.post("/api/keys/retry", json=form | {"value": "tenant"}).json()["changed"]
    assert client.post("/api/keys/retry", json=form).json()["said"] == f"1 message of {STOCK} is due now."
    shop.shelf.sql("update {s}.blocked_keys set next_at = {in:s}", s=3600.0)  # it has failed again
    assert "submitted twice" in client.post("/api/keys/retry", json=form).json()["said"]
    assert shop.shelf.key_state(b"k5") == ("retrying", False)
    form["seen"] = client.get("/api/keys").json()["retrying"][0]["seen"]
    assert client.post("/api/keys/retry", json=form).json()["changed"]


@one_store
def test_the_page_names_the_value_and_offers_a_retry_only_to_operators(shop: Shop) -> None:
    page = shop.client().get("/keys").text
    assert ("tenant-7" in page, "Retry all" in page) == (True, True)
    assert "/keys/retry" not in shop.client(VIEWER).get("/keys").text
    assert [key["key"] for key in shop.client().get("/api/keys?value=tenant-7").json()["keys"]] == ["k5"]
    assert "No matching keys" in shop.client().get("/keys?fingerprint=0000").text
