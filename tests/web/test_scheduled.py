"""The list of timers and delayed events, and what its two acts do to a timer that its application changes."""

import itertools
from typing import Any

import pytest

from bothends.admin.console import AdminDatabase
from bothends.engine.repairs.audit import AuditActor
from bothends.features.timers import scheduled, scheduled_actions
from tests.waiting import HANG_S
from tests.web.conftest import one_store
from tests.web.shop import Shop

pytestmark = pytest.mark.slow

NOON_S = 4_000_000_000.123456
_IDS = itertools.count()


def set_timer(shop: Shop, name: str, due_s: float = NOON_S, key: bytes = b"k1") -> None:
    shop.shelf.sql("delete from {s}.timers where name = :name", name=name)
    shop.shelf.sql(
        "insert into {s}.timers (source, name, due_at, id, type, topic, key, body, time, version) "
        "values ('inventory', :name, {time:due}, :id, 'reminder', 'orders.events', :key, :key, '', 1)",
        name=name,
        due=due_s,
        id=f"timer{next(_IDS)}",
        key=key,
    )


def pages(shop: Shop, **query: Any) -> list[dict[str, Any]]:
    found = [shop.client().get("/api/scheduled", params=query).json()]
    while found[-1]["next"]:
        found.append(shop.client().get("/api/scheduled", params=query | {"after": found[-1]["next"]}).json())
    return found


def names(shop: Shop, **query: Any) -> list[str]:
    return [one["timer"] or one["id"] for page in pages(shop, **query) for one in page["scheduled"]]


@pytest.fixture
def busy(new_shop: Shop) -> Shop:
    """Most is due at the same time. ``o`` is still in the outbox, and ``foreign`` is another application's."""
    for seq, name in enumerate(("d1", "d2", "d3", "task", "foreign"), -9):
        new_shop.delayed(seq, name, name.encode(), source="other" if name == "foreign" else "inventory")
    new_shop.shelf.outbox(1)
    for change in (
        "outbox set id = 'o', source = 'inventory', deliver_at = {time:noon}",
        "delayed set deliver_at = {time:noon}",
        """delayed set type = 'django.task', attributes = '{"subject":"shop.mail"}', deliver_at = {time:later} """
        "where id = 'task'",
    ):
        new_shop.shelf.sql("update {s}." + change, noon=NOON_S, later=NOON_S + 60)
    for name, due_s in (("first", NOON_S - 60), ("t1", NOON_S), ("t2", NOON_S), ("last", NOON_S + 120)):
        set_timer(new_shop, name, due_s)
    return new_shop


@pytest.mark.parametrize(("limit", "search_max"), [(1, 100), (3, 100), (50, 0), (2, 1)])
def test_pages_have_everything_once_and_in_order(busy: Shop, limit: int, search_max: int, monkeypatch) -> None:
    monkeypatch.setattr("bothends.stores.timers.scheduled_rows.SEARCH_MAX", search_max)
    assert names(busy, limit=limit) == ["first", "d1", "d2", "d3", "o", "t1", "t2", "task", "last"]


def test_filters_and_a_search_that_is_cut(busy: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    assert names(busy, key="k1") == ["first", "o", "t1", "t2", "last"]
    assert [names(busy, name=name) for name in ("shop.mail", "t2", "shop.mai")] == [["task"], ["t2"], []]
    assert names(busy, since="2096-10-02T07:07Z", until="2096-10-02T09:08+02:00") == ["task"]
    assert names(busy, until="1d") == []
    monkeypatch.setattr("bothends.stores.timers.scheduled_rows.SEARCH_MAX", 0)
    first, *_, last = pages(busy, name="last")
    assert (first["scheduled"], first["searched_until"], last["searched_until"]) == ([], "2096-10-02T07:05:40.123Z", None)
    text = busy.client().get("/scheduled?name=last").text
    assert ("The search stopped" in text, "No results" in text) == (True, False)


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_a_backlog_that_is_too_long_to_search_is_named(busy: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    assert pages(busy)[0]["notes"] == []
    monkeypatch.setattr("bothends.stores.timers.scheduled_rows.SCAN_MAX", 1)
    assert "are not listed until a relay has read that far" in pages(busy)[0]["notes"][0]


@one_store
@pytest.mark.parametrize("query", ["since=tomorrow", "until=2027-01-31", "after=x", "after=WzFlOTk5XQ==", "key=base64:!"])
def test_a_wrong_value_is_named_beside_the_form(new_shop: Shop, query: str) -> None:
    assert new_shop.client().get(f"/api/scheduled?{query}").status_code == 400
    assert 'role="alert"' in new_shop.client().get(f"/scheduled?{query}").text


@one_store
def test_another_applications_event_is_neither_shown_nor_changed(busy: Shop) -> None:
    named = {"service": "inventory", "event_id": "foreign", "source": "other"}
    before = busy.tables()
    assert busy.client().get("/api/scheduled/event", params=named).status_code == 404
    assert not busy.client().post("/api/scheduled/cancel", json=named).json()["changed"]
    assert busy.tables() == before


@pytest.mark.parametrize(
    ("verb", "act", "fired"), [("cancel", scheduled_actions.cancel, 0), ("run", scheduled_actions.run_now, 1)]
)
def test_an_act_is_for_the_timer_as_it_was_seen(new_shop: Shop, verb: str, act: Any, fired: int) -> None:
    shop = new_shop
    database = AdminDatabase("inventory", shop.shelf.store, shop.shelf.connection, limit_s=HANG_S)

    def press(seen: dict[str, Any]) -> dict[str, Any]:
        named = {"service": "inventory", "timer": "remind", "version": seen["version"]}
        return shop.client().post(f"/api/scheduled/{verb}", json=named).json()

    set_timer(shop, "remind")
    [old] = pages(shop)[0]["scheduled"]
    found = scheduled.find({database: ["inventory"]}, None, "remind")
    set_timer(shop, "remind")
    before = shop.tables()
    assert "has changed since you saw it" in press(old)["said"]
    assert act(database, found.entry, AuditActor("anna")).outcome == "changed"
    assert shop.tables() == before
    [new] = pages(shop)[0]["scheduled"]
    assert [press(new)["changed"], press(new)["changed"]] == [True, False]
    assert (shop.shelf.sql("select id from {s}.outbox"), names(shop)) == ([(new["id"],)] * fired, [])
    assert shop.acts() == [f"scheduled {verb}"]
    assert "by anna" in shop.client().get("/message", params={"q": new["id"]}).text
