"""What the pages say where a person who is new to them has hesitated."""

from tests.web.conftest import one_store
from tests.web.shop import CAUSE, Shop

pytestmark = one_store
LETTER = "/dead-letters/inventory/1"


def test_the_number_of_a_job_does_not_read_as_a_count(shop: Shop) -> None:
    for path in ("/", "/jobs/inventory/1"):
        assert "Redrive job 1" in shop.client().get(path).text


def test_the_error_of_a_cause_is_called_an_example_if_there_are_more(shop: Shop) -> None:
    assert shop.client().get("/causes").text.count("For example:") == 1


def test_the_old_error_does_not_read_as_a_refusal_of_the_edit(shop: Shop) -> None:
    assert '<p class="note"><b>The message failed with:</b>' in shop.client().get(f"{LETTER}/edit").text


def test_the_order_of_events_does_not_read_as_an_order_in_a_shop(shop: Shop) -> None:
    assert "Events stay in order" in shop.client().get("/redrive", params={**CAUSE, "ids": 1}).text


def test_a_discard_says_that_it_can_be_taken_back(shop: Shop) -> None:
    client = shop.client()
    assert "You can still redrive it" in client.get(LETTER).text
    client.post("/dead-letters/discard", data={"service": "inventory", "ids": "1"})
    assert "Discarded by mistake?" in client.get(LETTER).text
    conflict = shop.letter("m9", b"k9", reason="conflict")
    page = client.get(f"/dead-letters/inventory/{conflict}").text
    assert "Discard" in page
    assert "You can still redrive it" not in page


def test_keys_that_only_wait_for_a_retry_are_no_warning(new_shop: Shop) -> None:
    for state in ("retrying", "held"):
        new_shop.shelf.block(state.encode(), state)
        new_shop.shelf.parked(state, state.encode())
        page = new_shop.client().get("/").text
        assert ('<b class="warn">' in page) == ('warn" data-name="Waiting keys"' in page) == (state == "held")
