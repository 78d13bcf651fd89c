"""The dashboard names, finds and edits the dead letters of Celery tasks."""

import json

import pytest

from tests.admin.celery_letters import CALL, add_call, add_letter
from tests.web.conftest import one_store
from tests.web.shop import EVIL, OPERATOR

pytestmark = pytest.mark.slow


def request(shop, path, **options):
    return shop.client(OPERATOR).request("POST" if "json" in options else "GET", path, **options)


def test_a_task_name_with_markup_stays_text_and_its_task_id_is_found(new_shop):
    add_letter(new_shop.shelf, task=EVIL)
    add_call(new_shop.shelf, "c2", "waiting", task=EVIL, due_in_s=3600)
    for path in ("/causes", "/dead-letters/inventory/1", "/message?q=t1"):
        page = request(new_shop, path).text
        assert "&lt;script&gt;alert(1)" in page
        assert "<script>alert(1)" not in page
    assert "(call c2)" in page
    assert 'href="/dead-letters/inventory/1"' in page


@one_store
def test_only_the_arguments_can_be_edited(new_shop):
    add_letter(new_shop.shelf)

    def save(body):
        return request(new_shop, "/api/dead-letters/inventory/1/edit", json={"body": body, "then": "save"})

    assert "not valid JSON" in save('{"args": [1,]}').text
    assert "'task' has changed" in save(json.dumps(CALL | {"task": "other"})).text
    assert new_shop.shelf.one("select edited_hash from {s}.dead_letters") is None
    assert save(json.dumps(CALL | {"args": []})).status_code == 200
    assert json.loads(bytes(new_shop.shelf.one("select body from {s}.dead_letters"))) == CALL | {"args": []}
