"""What the routes answer and change, also for bad input, for a second press, and while servers are away."""

import asyncio
import csv
import io
import os
import re
import sys
from contextlib import closing
from datetime import date, timedelta
from typing import Any, ForwardRef, get_type_hints, is_typeddict

import jsonschema
import pytest
from fastapi.openapi.models import OpenAPI

from bothends import command, running
from bothends.admin import status
from bothends.admin.forecasting import StatusHistory
from bothends.base.ids import derived_id
from bothends.core.display import parse
from bothends.core.retention import TopicRetention
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.engine.repairs import redrive_jobs
from bothends.errors import Blame, PublishError
from bothends.service.application import of
from bothends.stores.rows import pack_headers
from bothends.web import answers, backend
from bothends.web.formats import frames
from bothends.web.routes import ROUTES, DashboardRoute, openapi
from tests.waiting import HANG_S, until
from tests.web.conftest import one_store
from tests.web.shop import BODY, CAUSE, SHOP_ROUTES, STOCK, TRACEBACK, OrderCreated, Shop

LETTER = "/api/dead-letters/inventory/1"
VIEWS = [route for route in SHOP_ROUTES if route.method == "GET"]
on_postgresql = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)


def as_documented(route: DashboardRoute, answer: Any) -> Any:
    assert answer.status_code == 200, (route.path, answer.text)
    schema = openapi()["paths"][route.path][route.method.lower()]["responses"]["200"]["content"]["application/json"]["schema"]
    jsonschema.validate(answer.json(), schema | {"components": openapi()["components"]})
    return answer.json()


def test_inherited_fields_of_answers_mean_the_same_in_their_module():
    """Python 3.14 looks their types up there, and not in the module of the base."""
    for answer in filter(is_typeddict, vars(answers).values()):
        names, meant = vars(sys.modules[answer.__module__]), get_type_hints(answer, include_extras=True)
        for field, text in answer.__annotations__.items():
            assert not isinstance(text, ForwardRef) or eval(text.__forward_arg__, names) == meant[field], (answer, field)


@pytest.mark.slow
def test_every_view_answers_as_the_openapi_document_says(shop: Shop) -> None:
    OpenAPI.model_validate(shop.client().get("/api/openapi.json").json())
    for route in VIEWS:
        answer = shop.send(shop.client(), route)
        assert answer.status_code == 200, (route.path, answer.text)
        if route.format == "json":
            as_documented(route, answer)
    assert "bothends_dead_letters{" in shop.client().get("/metrics").text


@pytest.mark.slow
@pytest.mark.parametrize("route", [one for one in ROUTES if (one.method, one.format) == ("POST", "json")], ids=lambda r: r.path)
def test_every_act_names_its_operator_and_a_second_press_changes_nothing(shop: Shop, route: DashboardRoute) -> None:
    client = shop.client()
    if undone := {"release": "hold", "unmute": "mute", "resume": "pause", "reset_limit": "set_limit"}.get(route.work.__name__):
        shop.send(client, next(one for one in ROUTES if one.work.__name__ == undone))
    shown = f"/api/key?consumer={STOCK}&key=k1" if "/key/" in route.path else LETTER
    shop.values |= {"version": client.get(shown).json()["version"], "until": str(date.today() + timedelta(5))}
    if "/missing/" in route.path:
        shop.values["version"] = client.get("/api/missing").json()["consumers"][0]["version"]
    if "/scheduled/" in route.path:
        shop.values["version"] = client.get("/api/scheduled?key=k1").json()["scheduled"][0]["version"]
    acts = shop.acts()
    first = as_documented(route, shop.send(client, route))
    assert (first["changed"], len(shop.acts()) > len(acts)) == (True, True)
    after = shop.tables()
    assert as_documented(route, shop.send(client, route))["job"] == first["job"]
    assert shop.tables() == after


@one_store
def test_the_dashboards_metrics_have_the_alerts_that_the_prometheus_rules_read(shop: Shop) -> None:
    assert f'bothends_alerts_firing{{kind="old_dead_letter",where="{STOCK}"}} 1.0' in shop.client().get("/metrics").text
    assert "bothends_alerts_unsent 0.0" in shop.client().get("/metrics").text


@one_store
def test_what_runs_is_on_its_page_and_a_long_run_on_the_first(shop: Shop) -> None:
    client, pages = shop.client(), ("/", f"/consumer?consumer={STOCK}")
    assert "Nothing is running" in client.get("/running").text
    assert not any("Running now" in client.get(page).text for page in pages)
    shop.run("r1", StartMarkerCallInfo("orders", "r1", "order.created", b"k7", 2), age_s=3_600.0)
    shop.run("r2,r3", age_s=2.0)
    for page in (*pages, "/running"):
        assert re.search(r"(?s)order\.created.*k7.*name unknown.*one of 2 messages", client.get(page).text)
    assert "<b>Running now</b>" in client.get("/message?q=r1").text
    route = next(one for one in VIEWS if one.path == "/api/running")
    answer = as_documented(route, client.get(f"/api/running?consumer={STOCK}&limit=1"))
    assert ([one["key"] for one in answer["runs"]], answer["count"]) == (["k7"], 2)


@pytest.mark.slow
def test_a_page_from_before_a_discard_does_not_redrive(shop: Shop) -> None:
    client = shop.client()
    version = client.get(LETTER).json()["version"]
    client.post("/api/dead-letters/discard", json={"service": "inventory", "ids": [1]})
    assert not client.post(f"{LETTER}/redrive", json={"version": version}).json()["changed"]
    assert shop.shelf.letter_state(1) == "discarded"


@pytest.mark.slow
def test_a_job_takes_what_was_seen_and_outlives_the_dashboard(shop: Shop) -> None:
    client, shelf = shop.client(), shop.shelf
    plan = client.get("/api/redrive", params=CAUSE).json()
    late = shop.letter("late", b"k9")
    client.post("/api/dead-letters/discard", json={"service": "inventory", "ids": [2]})
    confirmed = {**CAUSE, "seen": plan["seen"], "count": plan["count"]}
    [job] = {client.post("/api/jobs", json=confirmed).json()["job"] for _ in range(3)}
    shop.backend.close()
    redrive_jobs.advance(shelf.connection, shelf.admin, job)
    assert [shelf.letter_state(number) for number in (1, 2, late)] == ["redriven", "discarded", "open"]


def test_a_job_leaves_out_what_could_do_harm_unless_it_is_included(new_shop: Shop) -> None:
    client, shelf = new_shop.client(), new_shop.shelf
    ready, late = shelf.letter("m1", b"k1"), shelf.letter("m2", b"k2", reason="late")
    doubtful = shelf.letter("m3", None, reason="maybe_handled")
    shelf.sql("update {s}.dead_letters set attempts = 0")
    plan = client.get("/api/redrive", params=CAUSE).json()
    assert (plan["ready"], plan["overtaken"], plan["maybe_handled"]) == ([ready], 1, [doubtful])

    def redrive(**more: Any) -> tuple[int, list[str]]:
        done = client.post("/api/jobs", json={**CAUSE, "seen": plan["seen"], "count": plan["count"], **more}).json()
        redrive_jobs.advance(shelf.connection, shelf.admin, done["job"])
        return done.get("left_out"), [shelf.letter_state(number) for number in (ready, late, doubtful)]

    assert redrive() == (2, ["redriven", "open", "open"])
    assert "2 dead letters were left out" in client.get("/jobs/inventory/1").text
    plan = client.get("/api/redrive", params=CAUSE).json()
    assert redrive() == (2, ["redriven", "open", "open"]), "nothing is left to take, which must not mean everything"
    assert redrive(include_overtaken=True) == (1, ["redriven", "redriven", "open"])
    assert redrive(ids=[doubtful]) == (0, ["redriven"] * 3)


async def test_a_real_worker_is_listed_and_handles_the_edited_message(new_shop: Shop) -> None:
    shop, client = new_shop, new_shop.client()

    def workers() -> list[Any]:
        return client.get("/api/consumer", params={"consumer": STOCK}).json()["workers"]

    async with running(shop.service, relay=False):
        [worker] = await asyncio.to_thread(until, workers)
        assert worker["worker"].endswith(f"process {os.getpid()}")
        shop.letter("m1", b"k1")
        client.post(f"{LETTER}/edit", json={"body": shop.values["body"], "then": "redrive"})
        await asyncio.to_thread(until, lambda: client.get(LETTER).json()["state"] == "done")
    assert shop.handled == [OrderCreated("k1", "b")]


@pytest.mark.slow
def test_no_value_of_any_field_makes_the_server_fail(shop: Shop) -> None:
    with shop.client() as client:
        for route in (route for route in ROUTES if route.format == "json"):
            for name in route.takes.__struct_fields__:
                for value in ("", "\0", "base64:!", "nan", "9" * 30, f"{'9' * 30}.{'9' * 30}", -1, 2**63 - 1, "9999-12-31"):
                    answer = shop.send(client, route, **{name: value})
                    assert answer.status_code in (200, 400, 404, 409), (route.path, name, value, answer.text)
        for content, code in (
            (b"[", 400),
            (b'{"body":"\xff"}', 400),
            (b'{"body":' + b"[" * 99_999, 400),
            (b" " * 10**7, 413),
            (b'{"body":"{}","than":"save"}', 400),
        ):
            answer = client.post(f"{LETTER}/edit", content=content, headers={"content-type": "application/json"})
            assert answer.status_code == code
        assert [client.get(f"/jobs/inventory/{id_}").status_code for id_ in ("x", 2**63, 2**63 - 1)] == [400, 400, 404]


@pytest.mark.slow
@one_store
@pytest.mark.parametrize(
    ("body", "format", "shown", "editable"),
    [
        (BODY, "json", '"price": 1.10,\n  "big": 12345678901234567890123', True),
        (b'"\xff\xfe"', "hex", "22 ff fe 22", False),
        ('"ä'.encode() * 7_000_000, "text", '"ä', False),
        (None, "tombstone", "", False),
        (b"[" * 40_000 + b"]" * 40_000, "text", "[[", True),
    ],
    ids=["numbers", "broken UTF-8", "21 MB", "tombstone", "deep"],
)
def test_each_body_is_shown_truly_on_a_small_page(new_shop: Shop, body: bytes, format: str, shown: str, editable: bool) -> None:
    new_shop.letter("m1", b"\xff", body)
    client = new_shop.client()
    found = client.get(LETTER).json()
    assert (found["body"]["format"], shown in found["body"]["text"], bool(found["editable"])) == (format, True, editable)
    for path in (LETTER[4:], f"{LETTER[4:]}/edit", "/message?q=m1", "/message?q=base64:/w=="):
        page = client.get(path)
        assert (page.status_code, len(page.content) < 300_000, "Nothing found" in page.text) == (200, True, False)
    assert client.post(f"{LETTER}/edit", json={"body": "{}"}).status_code == (200 if editable else 409)


@pytest.mark.slow
def test_personal_data_is_on_no_route_and_survives_an_edit(shop: Shop) -> None:
    shop.service.redact = ["email", re.compile(r"eve@\S+")]
    for table in ("dead_letters", "parked", "held"):
        shop.shelf.sql(f"update {{s}}.{table} set error = 'no mail to eve@example.com', body = :body", body=BODY)
    client = shop.client()
    for route in VIEWS:
        answer = shop.send(client, route)
        assert (answer.status_code, "eve@" in answer.text) == (200, False), route.path
    text = client.get(LETTER).json()["editable"]
    for wrong in (text.replace('"a"', '"[redacted 1]"'), text.replace('"a"', "1"), text[:-1]):
        assert client.post(f"{LETTER}/edit", json={"body": wrong}).json()["problem"]
        assert client.post(f"{LETTER}/edit", json={"body": wrong, "then": "save"}).status_code == 409
    assert "eve@" not in client.post(f"{LETTER}/edit", json={"body": text.replace('"a"', '"b"'), "then": "save"}).text
    assert bytes(shop.shelf.one("select body from {s}.dead_letters where id = 1")) == BODY.replace(b'"a"', b'"b"')


@pytest.mark.slow
@one_store
def test_the_export_has_no_formula_and_a_runbook_is_no_script(shop: Shop) -> None:
    shop.shelf.sql("update {s}.dead_letters set error = '=1+1', type = ' @x', owner = 'a;-1'")
    row = next(csv.DictReader(io.StringIO(shop.client().get("/api/dead-letters.csv", params=CAUSE).text)))
    assert (row["error"], row["type"], row["owner"]) == ("'=1+1", "' @x", "a;'-1")
    shop.stock.runbook = "javascript:alert(1)"
    assert "<b>javascript:" in shop.client().get("/").text


@pytest.mark.slow
def test_a_caused_event_is_found_after_it_has_left_the_outbox(shop: Shop) -> None:
    caused = derived_id("orders", "first", STOCK, 0)
    shop.shelf.inbox("first", "p")
    shop.shelf.inbox(caused, "p", consumer="inventory.mail")
    assert f'<b>Caused</b> <a href="/message?q={caused}">' in shop.client().get("/message?q=first").text


@pytest.mark.slow
def test_lists_come_in_pages(shop: Shop) -> None:
    client = shop.client()
    first = client.get("/api/dead-letters", params={**CAUSE, "limit": 1}).json()
    second = client.get("/api/dead-letters", params={**CAUSE, "limit": 1, "after": first["next"]}).json()
    assert ([one["id"] for one in first["dead_letters"] + second["dead_letters"]], second["next"]) == ([1, 2], None)
    client.post("/api/consumer/pause", json={"consumer": STOCK})
    first = client.get("/api/audit?limit=1").json()
    second = client.get("/api/audit", params={"before": first["next"]["inventory"]}).json()
    assert [row["by"] for row in first["audit"] + second["audit"]] == ["anna", "bob"]


@pytest.mark.slow
def test_messages_of_another_application_in_the_database_are_out_of_reach(shop: Shop) -> None:
    number = shop.letter("secret", b"k1", consumer="payroll.wages")
    shop.values |= {"id": number, "ids": [number], "consumer": "payroll.wages", "q": "secret", "event_ids": ["secret"]}
    shop.delayed(-3, "secret", b"k1", source="payroll")
    shop.values["event_id"] = "secret"
    before = shop.tables()
    for route in (route for route in ROUTES if not route.path.endswith(("/limits/set", "mute"))):  # this application's own
        assert "eve@" not in shop.send(shop.client(), route).text, route.path
    assert shop.tables() == before
    found = {one["id"] for one in shop.client().get("/api/message?q=k1").json()["events"]}
    assert {"m1", "p1", "h1", "secret"} - found == {"secret"}


@pytest.mark.slow
@one_store
def test_pages_of_an_application_that_has_never_run(new_shop: Shop) -> None:
    assert "All is well" in new_shop.client().get("/").text
    assert {new_shop.send(new_shop.client(), route).status_code for route in VIEWS if route.path != "/api/resend"} == {200, 404}
    assert "has kept no published events" in new_shop.client().get("/api/resend?all_consumers=true").text


@pytest.mark.slow
@one_store
def test_a_database_that_is_away_never_looks_like_all_is_well(shop: Shop, monkeypatch: pytest.MonkeyPatch, nobody: str) -> None:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", f"postgresql://me:hunter2@{nobody}/shop")
    client = shop.client()
    for path in (
        "/",
        "/running",
        "/scheduled",
        "/causes",
        "/keys",
        "/consumers",
        "/limits",
        "/sagas",
        "/outbox",
        "/missing",
        "/audit",
        "/settings",
    ):
        text = client.get(path).text
        assert "cannot be read" in text
        assert not re.search('All is well|class="empty"|hunter2', text)
    assert (client.get(LETTER).status_code, client.get("/livez").status_code) == (503, 200)


@pytest.mark.slow
@one_store
def test_a_broker_that_comes_back_is_seen_again(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    def silent(*_: object) -> None:
        raise PublishError("away", blame=Blame.BROKER, reason="away")

    with monkeypatch.context() as patch:
        patch.setattr("bothends.brokers.log.broker.LogBroker.ping", silent)
        assert {shop.send(shop.client(), route).status_code for route in VIEWS} == {200}
        assert shop.client().get("/api/status").json()["totals"]["lag"] is None
    assert shop.client().get("/api/status").json()["totals"]["lag"] == 0


@pytest.mark.slow
@on_postgresql
def test_lost_connections_are_replaced(shop: Shop) -> None:
    assert shop.client().get(LETTER).status_code == 200
    assert shop.shelf.sql(
        f"select pg_terminate_backend(pid, {HANG_S * 1000:.0f}) from pg_stat_activity "
        "where datname = current_database() and application_name = 'bothends cli'"
    )
    assert shop.client().get(LETTER).status_code == 200


@pytest.mark.slow
@on_postgresql
def test_a_query_that_hangs_is_ended(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backend, "QUERY_S", 0.1)
    shop.shelf.connection.begin()
    shop.shelf.connection.execute(shop.shelf.admin.sql("lock table {s}.dead_letters"))
    assert shop.client().get(LETTER).status_code == 503
    assert "cannot be read" in shop.client().get("/").text


@pytest.mark.slow
@one_store
def test_visitors_share_one_reading_until_an_act(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    readings, read, client = [], status.read, shop.client()
    monkeypatch.setattr(status, "read", lambda *given: readings.append(1) or read(*given))
    with closing(backend.DashboardBackend(lambda: of(shop.service), lambda: 0.0)) as shop.dashboard.backend:
        assert [client.get(path).status_code for path in ("/", "/keys", "/api/health")] == [200] * 3
        client.post("/api/consumer/pause", json={"consumer": STOCK})
        assert "is paused" in client.get("/").text
    assert len(readings) == 2


@pytest.mark.slow
@one_store
def test_the_first_page_says_when_a_limit_is_reached(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    read, now_s = status.read, 0

    def growing(*given: Any) -> Any:
        numbers = read(*given)
        numbers["consumers"][0] |= {"parked": 100 * now_s, "lag": 10 * now_s, "processed_per_s": 10}
        return numbers

    monkeypatch.setattr(status, "read", growing)
    monkeypatch.setattr("bothends.brokers.log.broker.LogBroker.window", lambda _, topic: TopicRetention(topic, 3600))
    with closing(backend.DashboardBackend(lambda: of(shop.service), lambda: now_s)) as shop.dashboard.backend:
        while now_s < 40:
            now_s += 10
            forecasts = shop.client().get("/api/status").json()["forecasts"]
        assert [one["in_s"] for one in forecasts] == [1000 - 40, 7200 - 40]
        assert "in about <b>16\xa0min</b> the consumer stops fetching new messages" in shop.client().get("/").text


def test_one_jump_is_no_trend_and_old_numbers_are_forgotten() -> None:
    history = StatusHistory()
    for now_s in range(2000):
        consumer = {"consumer": STOCK, "lag": 500 * (now_s > 1950), "parked": 0, "parked_keys": 0, "dead": 0}
        consumer |= {"waiting": 0, "due": 0, "oldest_wait_s": None}
        history.add(now_s, {"outboxes": [], "consumers": [consumer]})
    assert (history.growth_per_s("lag", STOCK), history.curve("lag")[0]) == (None, (900, 0))


def test_the_users_frames_come_first() -> None:
    assert [(one["file"], one["code"]) for one in frames(TRACEBACK)] == [
        ("shop/shelves.py", "client.post(sku)"),
        ("shop/stock.py", "reserve(order.sku)"),
    ]


@pytest.mark.slow
@one_store
def test_the_plan_of_a_redrive_leaves_out_what_its_job_would_refuse(shop: Shop) -> None:
    cause = CAUSE | {"fingerprint": "unknown"}
    plan = shop.client().get("/api/redrive", params=cause).json()
    assert (plan["count"], plan["ready"], plan["refused"]) == (1, [], 1)
    page = shop.client().get("/redrive", params=cause).text
    assert "1 of 1 cannot be redriven" in page
    assert "Events stay in order" not in page


@one_store
def test_a_request_that_is_skipped_here_is_answered(shop: Shop) -> None:
    shop.stock.handle(command("stock.reserve", topic="orders.events")(type("Reserve", (bytes,), {})))(lambda request: None)
    headers = pack_headers([("ce_replyto", b"orders.replies")])
    shop.shelf.sql("update {s}.parked set type = 'stock.reserve', headers = :headers", headers=headers)
    assert shop.client().post("/api/key/skip", json={"consumer": STOCK, "key": "k5"}).status_code == 200
    assert shop.shelf.one("select type from {s}.outbox where topic = 'orders.replies'") == "bothends-request-failed"


STEERING = "\x1b[2J\x9b\u202e"


@one_store
def test_the_export_steers_no_terminal_and_keeps_lines_and_keys(shop: Shop) -> None:
    change = "update {s}.dead_letters set error = :error, message_id = :t, type = :t, record_key = :key"
    shop.shelf.sql(change, error=f"{STEERING}\rone\n=2", t=STEERING, key=STEERING.encode())
    row = next(csv.DictReader(io.StringIO(shop.client().get("/api/dead-letters.csv", params=CAUSE).text)))
    assert (row["type"], row["message_id"]) == (r"\x1b[2J\x9b\u202e",) * 2
    assert row["error"] == r"\x1b[2J\x9b\u202e\rone" + "\n'=2"
    assert parse(row["key"]) == STEERING.encode()


@pytest.mark.slow
@one_store
def test_a_page_shows_the_characters_that_would_reorder_it_but_a_form_keeps_them(shop: Shop) -> None:
    body = '{"order_id": "\u202e1", "sku": "a"}'
    shop.shelf.sql("update {s}.dead_letters set error = :t, body = :body", t=STEERING, body=body.encode())
    for path in ("/", "/causes", "/dead-letters/inventory/1"):
        page = shop.client().get(path).text
        assert r"\x1b[2J\x9b\u202e" in page
        assert not set(page) & {"\x1b", "\x9b", "\u202e"}
    assert "\u202e1" in shop.client().get("/dead-letters/inventory/1/edit").text.partition("<textarea")[2]


@pytest.mark.slow
def test_the_page_of_a_dead_letter_takes_no_own_reason_for_a_resend_and_no_expiry_for_success(new_shop: Shop) -> None:
    client, number = new_shop.client(), new_shop.letter("m1", b"k1", reason="late")
    page = f"/dead-letters/inventory/{number}"
    assert "Is the cause fixed?" in client.get(page).text
    assert "lost and resent" not in client.get(page).text + client.get("/redrive", params=CAUSE).text
    headers = pack_headers([("ce_deadline", b"2001-01-01T00:00:00Z"), ("ce_replyto", b"shop.replies")])
    new_shop.shelf.sql("update {s}.dead_letters set state = 'done', headers = :headers", headers=headers)
    new_shop.shelf.sql("delete from {s}.inbox")
    assert "may not have been carried out" in client.get(page).text
