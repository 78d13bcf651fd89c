"""The overview and the consumer's page show Celery's calls and workers."""

import pytest
from celery import Celery

from bothends.celery import install
from tests.admin.celery_rows import add_calls, add_worker
from tests.web.conftest import one_store
from tests.web.shop import EVIL, Shop
from tests.web.test_browser import DESKTOP, FLAWS, PHONE, browsing

pytestmark = [one_store, pytest.mark.slow]
PAGE = "/consumer?consumer=inventory.celery"
DAY_S = 86_400


@pytest.fixture
def busy(new_shop: Shop) -> Shop:
    install(Celery(broker="memory://", set_as_current=False), new_shop.service)
    new_shop.shelf.relay("one", left_s=DAY_S)
    add_calls(new_shop.shelf, "sent", 30)
    return new_shop


def test_waiting_calls_without_a_worker_are_not_shown_as_keeping_up(busy: Shop) -> None:
    for path in ("/", PAGE):
        text = busy.client().get(path).text
        assert all(part in text for part in ("shop.mail", "no Celery worker", "waiting for Celery workers")), path
    add_worker(busy.shelf, "celery@host", "default")
    text = busy.client().get(PAGE).text
    assert "celery@host" in text
    assert "no Celery worker" not in text


@pytest.mark.needs("chromium")
def test_long_and_hostile_names_stay_text_and_fit_the_screen(busy: Shop) -> None:
    for name in (EVIL, "long" * 200):
        add_worker(busy.shelf, name, name)
        add_calls(busy.shelf, "started", task=name, queue=name, due_s=DAY_S)
        add_calls(busy.shelf, "held", task=name, queue=name, note=name)
    with browsing(busy) as page:
        for path in ("/", PAGE):
            page.goto(path)
            assert EVIL in page.inner_text("main")
            for size in (DESKTOP, PHONE):
                page.set_viewport_size(size)
                assert page.evaluate(FLAWS) == [], (path, size)
