"""Signing out ends a session for each copy of its cookie and in each process, or says that it has not."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from starlette.testclient import TestClient

from bothends import Service, web
from bothends.service.application import observed
from bothends.stores import meta, open_store, schema
from bothends.stores.operations import sign_out_rows
from bothends.stores.sqlite import connection
from bothends.web.access import SESSION_S, DashboardAuthenticator
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard
from tests.web.conftest import one_store
from tests.web.shop import OPERATOR, VIEWER, Shop

Start = Callable[..., Dashboard]


@pytest.fixture
def start(new_shop: Shop) -> Iterator[Start]:
    """Starts a dashboard that shares only the databases with the others, as another process would."""
    with ExitStack() as stack:

        def started(*services: Service, access: DashboardAuthenticator = new_shop.access) -> Dashboard:
            backend = stack.enter_context(closing(DashboardBackend(lambda: observed(*services or [new_shop.service]))))
            return Dashboard(backend, access)

        yield started


def send(dashboard: Dashboard, method: str, path: str, cookie: str = "", **data: str) -> httpx.Response:
    client = TestClient(dashboard, headers={"sec-fetch-site": "same-origin", "cookie": cookie}, follow_redirects=False)
    return client.request(method, path, data=data)


def sign_in(dashboard: Dashboard, token: str = OPERATOR) -> str:
    return send(dashboard, "POST", "/login", token=token).headers["set-cookie"].partition(";")[0]


def sign_out(dashboard: Dashboard, cookie: str) -> int:
    answer = send(dashboard, "POST", "/logout", cookie)
    assert "Max-Age=0" in answer.headers["set-cookie"]
    assert ("the session has not ended" in answer.text) == (answer.status_code != 303)
    return answer.status_code


def visit(dashboard: Dashboard, cookie: str) -> int:
    return send(dashboard, "GET", "/api/settings", cookie).status_code


def sqlite_service(name: str, folder: Path) -> Service:
    url = f"sqlite:///{folder}/{name}.sqlite"
    schema.apply(open_store(url, "bothends"))
    return Service(name, database=url)


def cut_off(patch: pytest.MonkeyPatch, name: str) -> None:
    """Makes new connections to the SQLite database of this service fail."""
    location = connection.location
    patch.setattr(connection, "location", lambda url: "file:no/folder.db" if f"/{name}.sqlite" in url else location(url))


def test_a_copy_of_the_cookie_ends_in_every_process_and_other_sessions_stay(start: Start) -> None:
    first, second = start(), start()
    cookie, same_user, other_user = sign_in(first), sign_in(first), sign_in(first, VIEWER)
    assert visit(second, cookie) == 200
    assert [sign_out(first, cookie), sign_out(second, cookie)] == [303, 303]
    for dashboard in (first, second, start()):
        assert [visit(dashboard, one) for one in (cookie, same_user, other_user, sign_in(first))] == [401, 200, 200, 200]


@pytest.mark.slow
@one_store
def test_another_site_cannot_sign_anybody_out(start: Start) -> None:
    cookie = sign_in(dashboard := start())
    answer = TestClient(dashboard).post("/logout", headers={"cookie": cookie, "sec-fetch-site": "cross-site"})
    assert (answer.status_code, visit(dashboard, cookie)) == (403, 200)


@pytest.mark.slow
@one_store
def test_any_database_that_answers_decides_and_without_one_no_cookie_works(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = [sqlite_service(name, tmp_path) for name in ("orders", "billing")]
    dashboard = start(*services)
    ended, valid = sign_in(dashboard), sign_in(dashboard)
    assert sign_out(dashboard, ended) == 303
    for service in services:
        with monkeypatch.context() as patch:
            cut_off(patch, service.name)
            other = start(*services)
            assert send(other, "GET", "/", valid).text.count("cannot be read") == 1
            assert [visit(other, ended), visit(other, valid)] == [401, 200]
    for service in services:
        cut_off(monkeypatch, service.name)
    other = start(*services)
    assert [visit(other, ended), visit(other, valid)] == [503, 503]
    assert "database of orders, billing is not responding" in send(other, "GET", "/", valid).text
    assert TestClient(other).get("/api/settings", headers={"authorization": f"Bearer {VIEWER}"}).status_code == 200


@pytest.mark.slow
@one_store
def test_a_sign_out_that_one_database_has_missed_says_so_and_the_others_still_count(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = [sqlite_service(name, tmp_path) for name in ("orders", "billing")]
    cookie = sign_in(dashboard := start(*services))
    with monkeypatch.context() as patch:
        cut_off(patch, "orders")
        assert sign_out(dashboard, cookie) == 503
    assert visit(start(*services), cookie) == 401


@pytest.mark.slow
@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_on_a_read_only_database_a_session_works_and_ends_only_in_this_process(new_shop: Shop, start: Start) -> None:
    url = new_shop.shelf.store.url
    read_only = Service("inventory", database=f"{url}{'&' if '?' in url else '?'}options=-cdefault_transaction_read_only%3Don")
    cookie = sign_in(dashboard := start(read_only))
    assert [visit(dashboard, cookie), sign_out(dashboard, cookie), visit(dashboard, cookie)] == [200, 503, 401]


@pytest.mark.slow
@one_store
def test_a_token_that_ends_with_its_process_needs_no_database(new_shop: Shop, start: Start, tmp_path: Path) -> None:
    away = Service("inventory", database=f"sqlite:///{tmp_path}/no/folder.db")
    cookie = sign_in(dashboard := start(away, access=replace(new_shop.access, by_link=True)))
    assert [visit(dashboard, cookie), sign_out(dashboard, cookie), visit(dashboard, cookie)] == [200, 303, 401]


@pytest.mark.slow
@one_store
def test_the_hosts_login_needs_no_database_although_the_browser_has_a_cookie(
    new_shop: Shop, start: Start, tmp_path: Path
) -> None:
    away = Service("inventory", database=f"sqlite:///{tmp_path}/no/folder.db")
    dashboard = start(away, access=replace(new_shop.access, login=lambda _: web.User("anna")))
    assert visit(dashboard, sign_in(dashboard)) == 200


@pytest.mark.slow
@one_store
def test_a_dashboard_of_other_services_refuses_the_cookie(
    new_shop: Shop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BOTHENDS_WEB_TOKENS", f"anna:operator:{OPERATOR}")
    own, other = web.app(new_shop.service), web.app(sqlite_service("billing", tmp_path))
    with closing(own.backend), closing(other.backend):
        assert [visit(own, cookie := sign_in(own)), visit(other, cookie)] == [200, 401]


def test_a_row_stays_until_its_cookie_has_expired_by_both_clocks(new_shop: Shop) -> None:
    shelf = new_shop.shelf
    for session, expires_s, lifetime_s in (
        ("expired", 0, -10),
        ("behind", 0, SESSION_S),
        ("ahead", time.time() + SESSION_S, -10),
        ("last", 0, SESSION_S),
    ):
        shelf.run(sign_out_rows.add(shelf.admin, session, expires_s=expires_s, lifetime_s=lifetime_s))
    names = shelf.sql("select name from {s}.meta where name like :prefix order by name", prefix=f"{meta.SIGNED_OUT}%")
    assert [name.removeprefix(meta.SIGNED_OUT) for (name,) in names] == ["ahead", "behind", "last"]
