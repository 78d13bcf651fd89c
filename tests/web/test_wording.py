"""What the pages say where a person who is new to them has hesitated."""

import json

import pytest

from bothends.core.error_texts import traceback_of
from tests.web.conftest import one_store
from tests.web.shop import CAUSE, Shop

pytestmark = [one_store, pytest.mark.slow]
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


def test_an_edit_says_what_stays_and_that_the_message_has_not_run_yet(shop: Shop) -> None:
    client = shop.client()
    assert "keeps its id and its key" in client.get(f"{LETTER}/edit").text
    assert (
        "<b>Your changes cannot be saved:</b> the body does not match"
        in client.post(f"{LETTER}/edit", data={"body": "{}"}).text
    )
    body = client.get(f"/api{LETTER}").json()["editable"].replace('"a"', '"b"')
    answer = client.post(f"/api{LETTER}/edit", json={"body": body, "then": "redrive"})
    assert "Dead letter 1 was saved with the new body, and is queued for a worker to handle." in answer.text


def test_a_bulk_redrive_reminds_of_the_workers_old_code(shop: Shop) -> None:
    assert "restart the workers with the new code first" in shop.client().get("/redrive", params=CAUSE).text


def test_the_audit_log_repeats_no_word_and_shows_no_python_list(shop: Shop) -> None:
    page = shop.client().get("/audit").text
    assert '/jobs/inventory/1">job 1</a>' in page
    assert "<span>consumers: inventory.stock</span>" in page


def test_the_frames_of_the_original_exception_are_marked(shop: Shop) -> None:
    def send() -> None:
        raise OSError("refused")

    def handle() -> None:
        try:
            send()
        except OSError as error:
            raise ValueError("no") from error

    with pytest.raises(ValueError) as raised:
        handle()
    history = [{"at": "2026-01-01T00:00:00Z", "attempt": 1, "error": "ValueError: no", "traceback": traceback_of(raised.value)}]
    shop.shelf.sql("update {s}.dead_letters set history = :history", history=json.dumps(history))
    page = shop.client().get(LETTER).text
    final, original = page.partition("Details of 1 failed attempt")[0].split("Original exception: <b>OSError</b>")
    assert ("raise ValueError" in final, "raise OSError" in final, "raise OSError" in original) == (True, False, True)
