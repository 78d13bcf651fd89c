"""The form for an outside call whose outcome is unknown."""

import pytest

from tests.web.shop import Shop

pytestmark = pytest.mark.slow

LETTER = "/dead-letters/inventory/4"


def test_a_result_is_never_assumed_and_a_wrong_one_can_be_replaced(shop: Shop) -> None:
    client = shop.client()
    assert 'value="null"' not in client.get(LETTER).text
    assert "return value as JSON" in client.post(f"{LETTER}/redrive", data={"effect.1": "charge=done:"}).text
    client.post(f"{LETTER}/redrive", data={"effect.1": "charge=done:", "result.1": "null"})
    shop.shelf.sql("update {s}.dead_letters set state = 'open' where id = 4")  # as when null does not fit result=
    assert 'name="effect.given1" value="charge=done:"' in client.get(LETTER).text
    client.post(f"{LETTER}/redrive", data={"effect.given1": "charge=done:", "result.given1": '"r-1"'})
    assert [bytes(result) for (result,) in shop.shelf.sql("select result from {s}.effects")] == [b'"r-1"']
