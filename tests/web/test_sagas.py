"""The pages about sagas. The shop of the other tests has none."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from starlette.testclient import TestClient

from bothends.service.application import of
from bothends.web.access import DashboardAuthenticator, User
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard
from bothends.web.routes import ROUTES
from tests.features.sagas.conftest import world as world
from tests.features.sagas.trips import HOUR, Book, Booked, Cancelled, Full, Wanted, declare
from tests.waiting import HANG_S
from tests.web.shop import OPERATOR
from tests.web.test_api import as_documented

pytestmark = pytest.mark.slow

MARKUP = "<img src=x>&#"


@pytest.fixture
def travel(world, monkeypatch, tmp_path):
    world.deploy().add(Wanted("done", "a"), Wanted(MARKUP, "bc"))
    for part, answer in (("a", Booked()), ("b", Booked()), ("c", Full())):
        world.answer(Book(part), answer)
    world.h.advance(2 * HOUR)
    world.add(Wanted("base64:!", "d"), Cancelled("early"))
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", world.url)
    monkeypatch.setenv("BOTHENDS_BROKER_URL", f"embedded:///{tmp_path}/events.db")
    monkeypatch.setattr("bothends.web.backend.QUERY_S", HANG_S)
    with closing(DashboardBackend(lambda: of(declare()[0]))) as backend:
        dashboard = Dashboard(backend, DashboardAuthenticator({OPERATOR: User("vic")}))
        yield SimpleNamespace(
            dashboard=dashboard, get=TestClient(dashboard, headers={"authorization": f"Bearer {OPERATOR}"}).get
        )


def ask(travel, path="/api/sagas", **query):
    return as_documented(next(one for one in ROUTES if one.path == path), travel.get(path, params=query))


def test_phases_are_counted_and_joined_up_to_their_bounds(travel, monkeypatch):
    [saga] = ask(travel)["sagas"]
    assert [(one["phase"], one["instances"]) for one in saga["phases"]] == [
        (one, 1) for one in ("unstarted", "part.book", "finished", "undoing")
    ]
    assert [(one["source"], one["target"]) for one in saga["edges"]] == [
        (None, "unstarted"),
        (None, "part.book"),
        ("part.book", "finished"),
        ("part.book", "undoing"),
    ]
    monkeypatch.setattr("bothends.stores.sagas.operations.COUNT_MAX", 2)
    monkeypatch.setattr("bothends.stores.sagas.operations.SAMPLE_MAX", 1)
    monkeypatch.setattr("bothends.web.sagas.PHASES_MAX", 2)
    assert ask(travel)["sagas"][0]["capped"] == ["open"]
    page = travel.get("/sagas").text
    for text in ("1+ instance", "timelines of 2 instances", "Not drawn: 1 phase"):
        assert text in page


def test_each_listed_instance_has_a_redacted_page(travel):
    assert [one["key"] for one in ask(travel, show="stuck")["sagas"][0]["instances"]] == [MARKUP]
    [first] = ask(travel, show="all", limit=2)["sagas"]
    [second] = ask(travel, saga="trips", show="all", limit=2, after=first["next"])["sagas"]
    keys = {one["key"] for one in first["instances"] + second["instances"]}
    assert (len(keys), second["next"]) == (4, None)
    for key in keys:
        found = ask(travel, "/api/sagas/instance", saga="trips", key=key)
        page = travel.get("/sagas/instance", params={"saga": "trips", "key": key}).text
        assert f"/message?q={found['timeline'][0]['message_id']}" in page
        assert "ann@" not in page + str(found)
        assert MARKUP not in page
    for query, code in (("trips&key=%00", 404), ("trips&key=base64:/w==", 404), ("trips&key=base64:!", 400), ("no&key=a", 400)):
        assert travel.get(f"/sagas/instance?saga={query}").status_code == code


def test_ended_instances_are_listed_page_by_page(travel, world):
    world.add(Wanted("newer", "x"))
    world.answer(Book("x"), Booked())
    [first] = ask(travel, show="finished", limit=1)["sagas"]
    [second] = ask(travel, show="finished", limit=1, after=first["next"])["sagas"]
    assert ([one["key"] for one in first["instances"] + second["instances"]], second["next"]) == (["newer", "done"], None)
    assert [one["status"] for one in ask(travel, show="aborted", until="1h")["sagas"][0]["instances"]] == ["undoing"]
    assert "No instance has aborted in this period" in travel.get("/sagas?show=aborted&since=1h").text
    for query in ("since=1h", "show=aborted&since=today", "show=aborted&after=key"):
        assert travel.get(f"/api/sagas?{query}").status_code == 400
