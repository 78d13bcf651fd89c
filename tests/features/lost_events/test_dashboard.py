"""The dashboard names what was lost, and sends it again within the limits of a request."""

import html
import re
import shlex
from contextlib import ExitStack, closing
from datetime import timedelta
from itertools import count

import pytest
from starlette.testclient import TestClient

from bothends import Service
from bothends.service.application import observed
from bothends.web import backend, lost_events
from bothends.web.access import DashboardAuthenticator, User
from bothends.web.dashboard import Dashboard
from tests.features.lost_events.conftest import on_both_stores
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

TOKEN = "anna-0123456789abcdef"
ODD = "b <img src=x> 'bothends status' 1000 s; $(x)"


@pytest.fixture
def dashboard(ends, monkeypatch):
    """Returns an operator's client of the dashboard of these services: by default, both."""
    for name in ("backend.QUERY_S", "lost_events.CUT_OFF_S"):
        monkeypatch.setattr(f"bothends.web.{name}", HANG_S)

    def client(*services):
        app = observed(*services or (ends.app.shop, ends.app.stock))
        made = stack.enter_context(closing(backend.DashboardBackend(lambda: app, count(0, 2).__next__)))
        return TestClient(
            Dashboard(made, DashboardAuthenticator({TOKEN: User("anna", "operator")})),
            headers={"sec-fetch-site": "same-origin", "authorization": f"Bearer {TOKEN}"},
        )

    with ExitStack() as stack:
        yield client


def lose(ends, *ids, lost):
    ends.start()
    ends.add(*ids, lost=lost)
    ends.compared()


def resends(ends):
    return ends.sql("select by, reason, detail from {s}.audit where verb = 'outbox resend' order by id", 0)


def follow(client, page, text):
    return client.get(html.unescape(re.search(f'href="([^"]*)">{text}', page.text)[1]))


def confirm(client, page, **more):
    fields = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.text)
    return client.post("/resend", data={name: html.unescape(value) for name, value in fields} | more)


@on_both_stores
def test_lost_events_are_listed_and_three_presses_bring_them_back(ends, dashboard):
    lose(ends, "a1", ODD, "c1", lost={ODD, "c1"})
    client = dashboard()
    [consumer] = client.get("/api/missing").json()["consumers"]
    assert sorted((one["id"], one["topic"], one["source"]) for one in consumer["events"]) == [
        (ODD, ends.topic, "shop"),
        ("c1", ends.topic, "shop"),
    ]
    assert client.get("/api/status").json()["totals"]["missing"] == 2
    page = follow(client, client.get("/"), "Repair…")
    assert (ends.verified()["repair"] in html.unescape(page.text), "<img src=x" in page.text) == (True, False)
    preview = follow(client, page, "Resend them…")
    assert ("Resend 2 events?" in preview.text, "<img src=x" in preview.text, resends(ends)) == (True, False, [])
    assert "2 events" in confirm(client, preview, reason="failover").text
    assert "Nothing more was sent" in confirm(client, preview).text
    ends.whole()
    assert sorted(ends.effects()) == ["a1", ODD, "c1"]
    assert [row[:2] for row in resends(ends)] == [("anna", "failover")]
    assert "No event is known to be missing" in client.get("/missing").text


def test_a_lost_manifest_is_sent_again(ends, dashboard):
    ends.lose_manifests.add("b1")
    lose(ends, "a1", lost=())
    ends.add("b1", lost=True)
    ends.compared()
    client = dashboard()
    assert client.get("/api/missing").json()["manifests_missing"] == 1
    confirm(client, follow(client, client.get("/missing"), "Resend them…"))
    ends.whole()
    assert ends.effects() == ["a1", "b1"]


def test_the_events_of_another_application_have_only_a_command_and_can_be_dismissed(ends, dashboard):
    lose(ends, "a1", lost=True)
    client = dashboard(ends.app.stock)
    [seen] = client.get("/api/missing").json()["consumers"]
    assert seen["verified"][0]["fix"] == {"command": ends.verified()["repair"], "resend": None}
    page = client.get("/missing").text
    assert ("in the application that publishes as shop" in page, "/resend" in page) == (True, False)
    assert "has kept no published events" in client.get("/api/resend?all_consumers=true").json()["error"]
    ends.add("b1", lost=True)
    ends.compared()
    assert not client.post("/api/missing/dismiss", json={"consumer": ends.name, "version": seen["version"]}).json()["changed"]
    assert ends.missing() == ["a1", "b1"]
    assert "2 events" in client.post("/api/missing/dismiss", json={"consumer": ends.name}).json()["said"]
    assert (ends.missing(), ends.sql("select by from {s}.audit where verb = 'missing dismiss'")) == ([], [("anna",)])


def test_what_is_not_verified_is_not_0_and_says_why(ends, dashboard):
    ends.consume("plain", anew=False, inbox=False)
    client = dashboard()
    assert client.get("/api/missing").json()["missing"] is client.get("/api/status").json()["totals"]["missing"] is None
    assert "Nothing is verified yet" in client.get("/missing").text
    lose(ends, "a1", lost=())
    assert {
        one["consumer"].rpartition(".")[2]: (one["missing"], one["not_verified"])
        for one in client.get("/api/missing").json()["consumers"]
    } == {"count": (0, []), "plain": (None, ["all events: it has inbox=False"])}
    assert "it has inbox=False" in client.get("/missing").text


def test_a_resend_takes_what_the_dry_run_has_shown_and_stores_no_key(ends, dashboard):
    lose(ends, "a1", " 1", "c1", lost=True)
    client, asked = dashboard(), {"service": "shop", "since": "1h", "keys": [" ", "base64:YQ=="], "consumers": [ends.name]}
    plan = client.get("/api/resend", params=asked).json()
    assert (plan["events"], plan["refused"]) == (2, None)
    assert ends.json(*shlex.split(plan["command"])[1:], "--dry-run")["events"] == 2
    ends.add("a2", lost=True)
    ends.compared()
    assert "2 events" in client.post("/api/resend", json=asked | {"seen": plan["seen"]}).json()["said"]
    until(lambda: ends.missing() == ["a2", "c1"], said=ends.missing)
    assert '"keys": 2' in resends(ends)[0][2]


@pytest.mark.parametrize(
    ("limit", "rate", "why"),
    [("SEARCHED_MAX", 1000, "more than 11 retained events"), ("SENT_MAX", 1000, "sends at most 11"), (None, 1, "at this rate")],
)
def test_above_a_limit_nothing_is_sent_and_the_command_does_it(ends, dashboard, monkeypatch, limit, rate, why):
    lose(ends, *(f"a{n}" for n in range(12)), lost=True)
    if limit:
        monkeypatch.setattr(lost_events, limit, 11)
    client, asked = dashboard(), {"service": "shop", "keys": ["a", ODD], "all_consumers": True, "rate": rate}
    plan = client.get("/api/resend", params=asked).json()
    refusal = client.post("/api/resend", json=asked | {"seen": plan["seen"]})
    assert (why in plan["refused"], refusal.status_code, refusal.json()["command"]) == (True, 409, plan["command"])
    for page in (client.get("/resend", params=asked), client.post("/resend", data=asked | {"seen": plan["seen"]})):
        assert (plan["command"] in html.unescape(page.text), 'method="post"' in page.text) == (True, False)
    assert resends(ends) == []
    report = ends.json(*shlex.split(plan["command"])[1:], "--dry-run", status=1)  # the second key has no events
    assert (report["events"], report["not_kept"]) == (12, [f"key {ODD}"])


def test_a_resend_that_takes_too_long_is_stopped_and_leaves_its_turn(ends, dashboard, monkeypatch):
    lose(ends, "a1", "b1", lost=True)
    client, asked = dashboard(), {"service": "shop", "consumers": [ends.name], "rate": 10}
    monkeypatch.setattr(lost_events, "time", type("Clock", (), {"monotonic": count(0, HANG_S).__next__}))
    monkeypatch.setattr(backend, "QUERY_S", 100 * HANG_S)
    refusal = client.post("/api/resend", json=asked | {"seen": client.get("/api/resend", params=asked).json()["seen"]}).json()
    assert "with 2 of 2 events sent" in refusal["error"]
    ends(*shlex.split(refusal["command"])[1:], "--yes")
    ends.whole()
    assert ends.effects() == ["a1", "b1"]


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def test_a_search_that_waits_for_a_lock_is_ended(ends, dashboard, monkeypatch):
    lose(ends, "a1", lost=True)
    ends.stop()
    within = lost_events._within
    monkeypatch.setattr(lost_events, "_within", lambda _, *rest: within(0.1, *rest))
    with closing(ends.stores[0].connect()) as other:
        other.begin()
        other.execute(ends.stores[0].admin.sql("lock table {s}.kept"))
        assert "the search took more" in dashboard().get("/api/resend?service=shop&all_consumers=1").json()["refused"]


def test_a_wrong_value_is_named_and_the_form_keeps_it(ends, dashboard):
    lose(ends, "a1", lost=True)
    client = dashboard()
    for wrong, code, said in (
        ({"service": ""}, 400, "several services"),
        ({"all_consumers": "1"}, 400, "or for all"),
        ({"since": "yesterday"}, 400, "is not a valid time"),
        ({"manifests": "1"}, 400, "numbers its own"),
        ({"consumers": "count"}, 400, "full consumer name"),
        ({"event_ids": "a\x1b"}, 400, "control character"),
        ({"keys": "base64:!"}, 400, "not base64"),
        ({"event_ids": "a1 "}, 404, "kept event matches"),
    ):
        asked = {"service": "shop", "consumers": ends.name} | wrong
        answer, page = client.get("/api/resend", params=asked), client.get("/resend", params=asked).text
        assert (answer.status_code, said in answer.text, said in page, "Dry run</button>" in page) == (code, True, True, True)
    assert 'value="yesterday"' in client.get("/resend?since=yesterday&dry_run=1").text


def test_two_outboxes_with_one_source_leave_the_choice_to_the_command(tmp_path):
    one, other = (
        Service(name, source="shop", database=f"sqlite:///{tmp_path}/{name}.db", outbox_keep=timedelta(days=1))
        for name in ("one", "other")
    )
    command = "bothends outbox resend --source shop --topic t --manifests 3 --id --for --for a.b"
    assert lost_events.repair(observed(one), "shop", command)["resend"] == {
        "service": "one",
        "topic": "t",
        "manifests": "3",
        "event_ids": ["--for"],
        "consumers": ["a.b"],
    }
    assert lost_events.repair(observed(one, other), "shop", command) == {"command": command, "resend": None}


@pytest.mark.parametrize(
    ("options", "reason", "screen", "question", "page"),
    [
        (
            {},
            "late",
            "it can run out of order:",
            "newer events with the same key have been handled",
            "safe to handle out of order",
        ),
        (
            {"inbox": False},
            "maybe_handled",
            "the effect is missing:",
            "would take effect twice",
            "First check whether its effect exists",
        ),
    ],
)
def test_the_dead_letter_of_a_resent_event_says_what_to_decide(ends, dashboard, options, reason, screen, question, page):
    ends.consume(**options)
    ends.start()
    ends.add("a1", "a2", lost={"a1"})
    until(ends.effects)
    ends.published()
    ends.resend("--id", "a1")
    assert until(ends.dead) == [("a1", reason)]
    assert screen in ends("dead", "show", "1")
    assert question in " ".join(ends("dead", "redrive", "1", "--service", "stock", "--dry-run").split())
    client = dashboard()
    assert page in client.get("/dead-letters/stock/1").text
    plan = client.get("/redrive", params={"consumer": ends.name, "fingerprint": ends.json("dead", "list")[0]["fingerprint"]})
    assert (page in plan.text, "will fail again" in plan.text, "stay in order" in plan.text) == (True, False, False)
    assert ends.json("dead", "redrive", "--consumer", ends.name, "--yes")["job"] is None
    assert ends.json("dead", "redrive", "1", "--consumer", ends.name, "--wait", "--yes")[reason] == 1
    assert (ends.effects(), ends.dead()) == (["a2", "a1"], [])
