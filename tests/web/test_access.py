"""A stranger gets nothing, a viewer changes nothing, and another site can do neither. Each is tried on every route."""

import json
import re
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from fastapi import FastAPI
from starlette.applications import Starlette
from starlette.testclient import TestClient
from starlette.websockets import WebSocketDisconnect

from bothends import ConfigError, web
from bothends.service.application import of
from bothends.web.access import SESSION_S, tokens_of
from bothends.web.routes import ROUTES
from bothends.web.server import serve
from tests.waiting import HANG_S
from tests.web.conftest import one_store
from tests.web.shop import OPERATOR, SHOP_ROUTES, STOCK, VIEWER, Shop

OPEN = {"/livez", "/static/{name}"}
ACTS = [route for route in ROUTES if route.method == "POST"]
DISGUISES = [
    {},
    {"x-forwarded-for": "127.0.0.1", "host": "localhost", "x-forwarded-user": "anna"},
    {"hx-request": "true"},
    {"authorization": "Bearer "},
    {"authorization": f"Bearer {OPERATOR[:-1]}"},
    {"authorization": b"Bearer \xff"},
    {"cookie": "bothends=99999999999.00"},
    {"cookie": f"bothends={OPERATOR}"},
    {"cookie": b"bothends=\xb2.\xff"},
]


@pytest.mark.slow
@one_store
def test_a_stranger_gets_nothing_from_any_route(shop: Shop) -> None:
    before, routes = shop.tables(), [route for route in shop.dashboard.router.routes if route.path not in OPEN]
    assert len(routes) > len(ROUTES)
    with shop.client(None) as client:
        for route in routes:
            path = re.sub(r"\{.*?\}", "1", route.path.replace("{service}", "inventory"))
            for method, headers in ((method, headers) for method in route.methods for headers in DISGUISES):
                answer = client.request(method, path, headers=headers, params={"token": OPERATOR}, data={"consumer": STOCK})
                assert answer.status_code == 401, (method, path, headers)
                assert "stock" not in answer.text
                assert "default-src 'none'" in answer.headers["content-security-policy"]
        with pytest.raises(WebSocketDisconnect), client.websocket_connect("/"):
            pass
        assert client.get("/livez").text == "ok\n"
        assert client.get("/static/..%2Faccess.py").status_code == 401
    assert shop.tables() == before


@pytest.mark.slow
@one_store
def test_a_viewer_sees_every_page_without_its_forms_and_changes_nothing(shop: Shop) -> None:
    before = shop.tables()
    for route in SHOP_ROUTES:
        answer = shop.send(shop.client(VIEWER), route)
        assert answer.status_code == (200 if route.method == "GET" else 403), route.path
        assert not re.search(r'<button(?! id="pause"| disabled)', answer.text), route.path
    assert shop.tables() == before


@pytest.mark.slow
@one_store
def test_no_other_site_and_no_link_can_make_an_operator_act(shop: Shop) -> None:
    before, client = shop.tables(), shop.client(None)
    client.post("/login", data={"token": OPERATOR})
    for headers in (
        {"sec-fetch-site": "cross-site"},
        {"sec-fetch-site": "same-site"},
        {"origin": "null"},
        {"origin": "http://testserver.evil.test"},
        {"origin": "http://testserver:81"},
    ):
        client.headers = headers
        assert {shop.send(client, route).status_code for route in ACTS} == {403}
    client.headers = {}  # an old browser
    for route in ACTS:
        assert client.get(shop.address(route)).status_code in (200, 400, 405)
        assert client.post(shop.address(route), data=shop.fields(route)).status_code in (403, 415)
        as_text = {"content": json.dumps(shop.fields(route)), "headers": {"content-type": "text/plain"}}
        assert client.post(shop.address(route), **as_text).status_code in (403, 415)
    assert shop.tables() == before
    assert client.post("/consumer/pause", data={"consumer": STOCK}, headers={"origin": "http://testserver"}).status_code == 303


@pytest.mark.slow
@one_store
def test_a_session_ends_with_its_time_and_with_its_token(shop: Shop) -> None:
    client = shop.client(None)
    cookie = client.post("/login", data={"token": OPERATOR}).headers["set-cookie"]
    assert ("HttpOnly" in cookie, OPERATOR in cookie) == (True, False)
    shop.now_s += SESSION_S - 1
    assert client.get("/").status_code == 200
    shop.now_s += 1
    assert client.get("/").status_code == 401
    client.post("/login", data={"token": OPERATOR})
    shop.dashboard.access = replace(shop.access, tokens={VIEWER: web.User("anna")})
    assert client.get("/").status_code == 401
    assert "Secure" in client.post("https://testserver/login", data={"token": VIEWER}).headers["set-cookie"]


@pytest.mark.slow
@one_store
def test_no_form_leads_to_another_host(shop: Shop) -> None:
    for target in ("//evil.test", "https://evil.test", "/\\evil.test", "/\t/evil.test"):
        for path, form in (
            ("/login", {"token": VIEWER, "then": target}),
            ("/consumer/pause", {"consumer": STOCK, "back": target}),
        ):
            assert re.match(r"/[\w%]", shop.client().post(path, data=form).headers["location"])


@pytest.mark.parametrize(
    "setting", [OPERATOR, "a:operator:0123", f"a:admin:{OPERATOR}", f"a:viewer:{VIEWER},b:operator:{VIEWER}"]
)
def test_wrong_tokens_are_refused_and_not_repeated(setting: str) -> None:
    with pytest.raises(ConfigError, match="NAME:viewer:SECRET") as error:
        tokens_of(setting)
    assert "0123" not in str(error.value)


@pytest.mark.slow
@one_store
def test_the_dashboard_starts_only_with_a_login_and_never_shows_its_tokens(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigError, match="no login"):
        web.app(shop.service)
    with pytest.raises(ConfigError, match="no login"):
        serve(of(shop.service), "0.0.0.0", 0, lambda *_: pytest.fail("it listens"))
    monkeypatch.setenv("BOTHENDS_WEB_TOKENS", f"anna:operator:{OPERATOR}\nvic:viewer:{VIEWER}\n")
    client = TestClient(web.app(shop.service), headers={"authorization": f"Bearer {VIEWER}"})
    for path in ("/settings", "/api/settings"):
        text = client.get(path).text
        assert ("BOTHENDS_WEB_TOKENS" in text, OPERATOR in text) == (True, False)


def _login(request: Any) -> Any:
    if request.cookies.get("who") == "broken":
        raise ConfigError("a secret")
    return {"anna": web.User("anna", "operator"), "truthy": "anna"}.get(request.cookies.get("who"))


async def _login_async(request: Any) -> Any:
    return _login(request)


@pytest.mark.slow
@one_store
@pytest.mark.parametrize(("host", "login"), [(FastAPI, _login), (Starlette, _login_async), (None, _login)])
def test_mounted_it_uses_the_hosts_login_and_stays_below_its_path(
    shop: Shop,
    host: Any,
    login: Any,
    request: pytest.FixtureRequest,
) -> None:
    dashboard = web.app(shop.service, login=login, login_url="/sign-in")
    request.addfinalizer(dashboard.backend.close)  # the tracebacks in the captured log keep it from the garbage collector
    if host is None:
        app = web.mount(Starlette(), "/events/", dashboard)
    else:
        (app := host()).mount("/events", dashboard)
    with TestClient(app, headers={"sec-fetch-site": "same-origin"}) as client:
        assert 'href="/sign-in"' in client.get("/events").text
        assert client.get("/events-2").status_code == 404
        for who, code in (("eve", 401), ("truthy", 500), ("broken", 500), ("anna", 200)):
            client.cookies["who"] = who
            answer = client.get("/events/api/status")
            assert (answer.status_code, "secret" in answer.text) == (code, False)
        for route in (route for route in ROUTES if route.template):
            links = re.findall(r'(?:href|src|action|hx-get)="(/[^"]*)', client.get(f"/events{shop.address(route)}").text)
            assert {link[:8] for link in links} == {"/events/"}
        assert client.post("/events/consumer/pause", data={"consumer": STOCK}).url.path == "/events/consumers"
        assert client.get("/events/api/openapi.json").json()["servers"] == [{"url": "/events"}]
    assert shop.acts() == ["consumers pause"]


@one_store
def test_the_command_prints_the_only_way_in_and_ends_well(shop: Shop, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(f"import bothends\nx = bothends.Service('inventory', database={shop.shelf.store.url!r})")
    command = [sys.executable, "-m", "bothends", "web", "--app", "app", "--port", "0", "--json"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            said = json.loads(process.stdout.readline())
            with httpx.Client(follow_redirects=True, trust_env=False, timeout=HANG_S) as client:
                assert client.get(said["url"]).status_code == 401
                page = client.get(said["login_url"])
                assert (str(page.url), "team-stock" in page.text) == (said["url"], True)
        finally:
            process.send_signal(signal.SIGTERM)
        assert said["login_url"].partition("=")[2] not in process.communicate(timeout=HANG_S)[1]
    assert process.returncode == 0


def test_a_missing_extra_is_named() -> None:
    program = "import sys; sys.modules['jinja2'] = None; import bothends; bothends.web"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "pip install 'bothends[web]'" in done.stderr
