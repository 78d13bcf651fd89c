"""The dashboard and `dead show` say what became of a dead letter's ``on_dead`` call."""

import html
import json

import pytest

from bothends.admin import dead_letters
from bothends.cli.dead_screen import print_letter
from bothends.core.on_dead import history_with_report
from tests.web.conftest import one_store
from tests.web.shop import EVIL, Shop

pytestmark = pytest.mark.slow

HISTORY = json.dumps([{"at": "2026-01-01T00:00:00Z", "attempt": 5, "error": "no"}])


@one_store
@pytest.mark.parametrize(
    ("report", "said"),
    [
        ({"state": "done"}, "A redrive does not undo them"),
        ({"state": "skipped", "error": "the call has happened"}, "was not called: the call has happened."),
        ({"state": "failed", "error": "KeyError", "traceback": f"KeyError: {EVIL[-25:]}"}, f"KeyError: {EVIL[-25:]}"),
    ],
    ids=["done", "skipped", "failed"],
)
def test_both_tell_of_the_call_and_list_no_outside_call_for_it(
    new_shop: Shop, capsys: pytest.CaptureFixture[str], report: dict, said: str
) -> None:
    shelf = new_shop.shelf
    number = new_shop.letter("m1", b"k1")
    shelf.sql("update {s}.dead_letters set history = :history", history=history_with_report(HISTORY, report))
    shelf.sql(
        "insert into {s}.effects (consumer, source, message_id, name, state, key) "
        "values (:consumer, 'orders', 'm1', '(on_dead)', 'completed', '')",
        consumer=shelf.consumer(),
    )
    page = new_shop.client().get(f"/dead-letters/inventory/{number}").text
    print_letter(shelf.run(dead_letters.show(shelf.admin, number)), None)
    for shown in (html.unescape(page), capsys.readouterr().out):
        assert said in shown
        assert "(on_dead)" not in shown
    assert "<script>alert" not in page
