"""The overview and the list of consumers show trouble first, and apart from the healthy consumers."""

import re

import pytest

from bothends.service.application import of
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard
from tests.web.conftest import one_store
from tests.web.shop import STOCK, Shop

pytestmark = [one_store, pytest.mark.slow]
HEALTHY = [f"inventory.c{number:02}" for number in range(30)]
_ROW = re.compile(r'<tr><td><a href="/consumer\?[^"]*">([^<]*)</a>.*?<span class="badge (\w+)">([^<]*)<')


@pytest.fixture
def crowd(new_shop: Shop) -> Shop:
    """Thirty healthy consumers, all of which come before the declared one in the alphabet."""
    for name in (*HEALTHY, STOCK):
        new_shop.shelf.consumer(name)
    new_shop.shelf.sql("update {s}.consumers set seen_at = {in:day_s}", day_s=86_400)
    return new_shop


def tables(shop: Shop, path: str) -> list[list[tuple[str, str, str]]]:
    """Returns the name, colour and state of each row in the page's tables of consumers."""
    return list(filter(None, map(_ROW.findall, shop.client().get(path).text.split("<table>"))))


def test_a_consumer_with_a_finding_is_red_and_stands_apart(crowd: Shop) -> None:
    green = [(name, "good", "running") for name in HEALTHY]
    assert tables(crowd, "/consumers") == [[*green, (STOCK, "good", "running")]]
    crowd.letter("m1", b"k1")
    assert tables(crowd, "/consumers") == [[(STOCK, "bad", "dead letters")], green]
    assert tables(crowd, "/") == [[(STOCK, "bad", "dead letters")], green[:8]]
    assert '<a href="/consumers">22 more consumers</a>' in crowd.client().get("/").text


def test_a_consumer_whose_messages_keep_failing_is_red_with_its_error(crowd: Shop) -> None:
    crowd.shelf.block(state="retrying")
    crowd.shelf.parked("m1")
    crowd.shelf.sql("update {s}.parked set reason = 'handler_error', error = 'KeyError: 7', parked_at = {ago:s}", s=3_600)
    assert tables(crowd, "/")[0] == [(STOCK, "bad", "failing")]
    card = crowd.client().get("/").text.partition('<section class="card trouble">')[2].partition("</section>")[0]
    assert "KeyError: 7" in card
    assert f'href="/keys?consumer={STOCK}">See messages</a>' in card


def test_a_late_consumer_is_amber_and_needs_attention(crowd: Shop) -> None:
    crowd.shelf.block(state="retrying", wait_s=-3_600)
    crowd.shelf.parked("m1")
    crowd.shelf.sql("update {s}.parked set reason = 'transient'")
    now_s = [0.0]
    crowd.backend.close()
    crowd.backend = DashboardBackend(lambda: of(crowd.service), lambda: now_s[0])
    crowd.dashboard = Dashboard(crowd.backend, crowd.access)
    for _ in range(10):  # Only a series of readings shows that the backlog is not shrinking.
        crowd.client().get("/api/health")
        now_s[0] += 60
    assert tables(crowd, "/")[0] == [(STOCK, "warn", "late")]
    assert '<span class="dot warn"></span>1 consumer needs attention' in crowd.client().get("/").text


def test_the_overview_omits_no_consumer_that_is_in_trouble(crowd: Shop) -> None:
    crowd.shelf.sql("update {s}.consumers set paused = true where name != :name", name=STOCK)
    crowd.letter("m1", b"k1")
    assert tables(crowd, "/") == [[(STOCK, "bad", "dead letters"), *((name, "warn", "paused") for name in HEALTHY)]]
    assert re.findall(r'<h2><a href="/consumer\?[^"]*">([^<]*)', crowd.client().get("/").text) == [STOCK, *HEALTHY]


def test_a_consumers_own_page_says_what_is_wrong(crowd: Shop) -> None:
    crowd.letter("m1", b"k1")
    page = crowd.client().get("/consumer", params={"consumer": STOCK}).text
    assert "1 dead letter of 1 cause" in page
    assert "keeping up" not in page


def test_a_consumer_that_retries_is_not_green_but_needs_no_attention(crowd: Shop) -> None:
    crowd.shelf.block(state="retrying")
    crowd.shelf.parked("m1")
    [rows] = tables(crowd, "/")
    assert rows[0] == (STOCK, "soft", "retrying")
    assert "All is well" in crowd.client().get("/").text


def test_a_consumer_without_workers_and_without_work_is_not_red(crowd: Shop) -> None:
    crowd.shelf.sql("update {s}.consumers set seen_at = {ago:hour_s} where name = :name", hour_s=3_600, name=STOCK)
    [rows] = tables(crowd, "/consumers")
    assert (STOCK, "soft", "no worker") in rows


def test_a_muted_problem_does_not_make_its_consumer_green(crowd: Shop) -> None:
    crowd.letter("m1", b"k1")
    mute = {"kind": "dead_letters", "where": STOCK, "until": "1d", "reason": "known"}
    assert crowd.client().post("/api/mute", json=mute).status_code == 200
    assert tables(crowd, "/")[0] == [(STOCK, "soft", "muted")]
    assert "All is well" not in crowd.client().get("/").text


def test_warnings_come_after_the_findings(crowd: Shop) -> None:
    crowd.letter("m1", b"k1")
    crowd.shelf.letter("m2", consumer="elsewhere.mail")
    crowd.shelf.sql("update {s}.consumers set seen_at = {ago:hour_s} where name = 'elsewhere.mail'", hour_s=3_600)
    page = crowd.client().get("/").text
    assert page.index("ValueError: no") < page.index("<b>elsewhere.mail</b>")


def test_nothing_is_red_once_the_only_problem_is_muted(crowd: Shop) -> None:
    crowd.letter("m1", b"k1")
    assert re.search(r'class="[^"]*\bbad\b', crowd.client().get("/").text)
    mute = {"kind": "dead_letters", "where": STOCK, "until": "1d", "reason": "known"}
    assert crowd.client().post("/api/mute", json=mute).status_code == 200
    page = crowd.client().get("/").text
    assert "no relay" in page
    assert re.findall(r'class="[^"]*\bbad\b.{0,60}', page) == []
