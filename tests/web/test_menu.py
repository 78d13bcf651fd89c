"""The menu leaves out the pages that an application does not use, but never a page that has something to show."""

import itertools
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from datetime import timedelta

import pytest

from bothends import Limit, Service
from bothends.core.limits import AppliedLimit, RateAndConcurrencyBounds
from bothends.engine.repairs.errors import TooSlow
from bothends.service.application import of
from bothends.stores.limits.counter_rows import store_override
from bothends.web import menu
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard
from tests.features.sagas.conftest import world as world
from tests.features.sagas.trips import Wanted, declare
from tests.web.conftest import one_store
from tests.web.shop import OrderCreated, Shop
from tests.web.test_sagas import travel as travel

pytestmark = pytest.mark.slow

OPTIONAL = {"/scheduled", "/sagas", "/missing", "/limits", "/outbox"}
OF_CONSUMERS = {"/running", "/causes", "/keys", "/consumers"}
ALL = {"/", "/audit", "/settings", "/api"} | OPTIONAL | OF_CONSUMERS
Deploy = Callable[..., Shop]


@pytest.fixture
def deploy(new_shop: Shop) -> Iterator[Deploy]:
    """Gives a function that replaces the shop's code by a service without any optional feature, on the same database."""
    with ExitStack() as stack:

        def replace(*, consumes: bool = True, limit: Limit | None = None, **options: object) -> Shop:
            service = Service("inventory", **{"database": new_shop.service.database, **options}, broker=new_shop.service.broker)
            if consumes:
                service.consumer("stock", limit=limit).handle(OrderCreated)(lambda order, ctx: None)
            backend = stack.enter_context(closing(DashboardBackend(lambda: of(service), itertools.count(0, 2).__next__)))
            new_shop.dashboard = Dashboard(backend, new_shop.access)
            return new_shop

        yield replace


def left_out_of(page: str) -> set[str]:
    links = re.findall(r'<a href="([^"]*)"([^>]*)>', page.partition("<nav")[2].partition("</nav>")[0])
    return ALL - {path for path, attributes in links if "hidden" not in attributes}


def left_out(shop: Shop, path: str = "/") -> set[str]:
    answer = shop.client().get(path)
    assert answer.status_code == 200
    return left_out_of(answer.text)


def test_a_plain_consumer_has_no_optional_page(deploy: Deploy) -> None:
    assert left_out(deploy()) == OPTIONAL


def test_a_plain_producer_has_no_consumer_page(deploy: Deploy) -> None:
    shop = deploy(consumes=False)
    shop.shelf.consumer("other.application")
    assert left_out(shop) == OPTIONAL - {"/outbox"} | OF_CONSUMERS
    shop.letter("m1", b"k1")
    shop.shelf.sql("update {s}.consumers set service = ''")  # the status does not list such a consumer
    assert left_out(shop) == OPTIONAL - {"/outbox"}


@one_store
def test_a_declared_feature_is_in_the_menu_before_it_has_any_rows(deploy: Deploy) -> None:
    assert left_out(deploy(limit=Limit("warehouse", rate="1/s"))) == OPTIONAL - {"/limits"}
    assert left_out(deploy(outbox_keep=timedelta(days=7))) == OPTIONAL - {"/missing", "/outbox"}


@one_store
def test_a_hidden_page_opens_by_its_address_and_is_then_in_the_menu(deploy: Deploy) -> None:
    for consumes in (True, False):
        shop = deploy(consumes=consumes)
        hidden = left_out(shop)
        assert hidden
        for path in hidden:
            assert left_out(shop, path) == hidden - {path}
            assert shop.client().get(f"/api{path}").status_code == 200


def add_timer(shop: Shop) -> None:
    shop.shelf.sql(
        "insert into {s}.timers (source, name, due_at, id, type, topic, body, time, version) "
        "values ('inventory', 't', {in:due}, 't1', 'order.created', 'orders.events', :body, '2026-01-01T00:00:00Z', 1)",
        due=3600,
        body=b"{}",
    )


def add_unread_delayed_event(shop: Shop) -> None:
    shop.shelf.sql(
        "insert into {s}.outbox (id, source, type, topic, body, time, deliver_at) "
        "values ('d1', 'inventory', 'order.created', 'orders.events', :body, '2026-01-01T00:00:00Z', {in:due})",
        due=3600,
        body=b"{}",
    )


def add_key_that_waits_for_a_limit(shop: Shop) -> None:
    shop.shelf.block(b"k1", "retrying")
    shop.shelf.parked("p1")
    shop.shelf.sql("update {s}.parked set reason = 'waiting'")
    shop.shelf.sql(
        "update {s}.blocked_keys set state = 'waiting', line = :line, turn = 1", line=AppliedLimit("old", "", "").line
    )


def add_published_batch(shop: Shop) -> None:
    column, value = ("", "") if shop.shelf.store.dialect.name == "sqlite" else (", snapshot", ", pg_current_snapshot()")
    shop.shelf.sql(f"insert into {{s}}.relay_progress (relay, lanes, hwm, published{column}) values (1, 1, 0, 1{value})")
    shop.shelf.sql("update {s}.relay_progress set at = {ago:age_s}", age_s=3600)


def add_override(shop: Shop) -> None:
    shop.shelf.run(store_override(shop.shelf.admin, "old", RateAndConcurrencyBounds("1/s", None)))


ROWS = {
    "timer": (add_timer, {"/scheduled", "/outbox"}),
    "delayed event": (lambda shop: shop.delayed(-1, "later", b"k1"), {"/scheduled", "/outbox"}),
    "delayed event that no relay has read": (add_unread_delayed_event, {"/scheduled", "/outbox"}),
    "override": (add_override, {"/limits"}),
    "key that waits for a limit": (add_key_that_waits_for_a_limit, {"/limits"}),
    "lost event": (lambda shop: shop.loss("lost1"), {"/missing"}),
    "waiting event": (lambda shop: shop.shelf.outbox(), {"/outbox"}),
    "rejected event": (lambda shop: shop.shelf.held(1, "dead"), {"/outbox"}),
    "relay that has stopped": (add_published_batch, {"/outbox"}),
    "relay": (lambda shop: shop.shelf.relay("relay-1", left_s=3600), {"/outbox"}),
}


@pytest.mark.parametrize("rows", ROWS)
def test_stored_rows_bring_a_page_back_although_the_code_declares_nothing(deploy: Deploy, rows: str) -> None:
    shop, (add, pages) = deploy(), ROWS[rows]
    assert left_out(shop) == OPTIONAL
    add(shop)
    assert left_out(shop) == OPTIONAL - pages


@one_store
def test_a_backlog_that_is_too_large_to_count_is_not_searched(deploy: Deploy, monkeypatch: pytest.MonkeyPatch) -> None:
    shop = deploy()
    shop.shelf.outbox(3)
    monkeypatch.setattr("bothends.admin.outbox_numbers.COUNT_MAX", 2)
    monkeypatch.delattr("bothends.stores.timers.scheduled_rows.page")
    assert left_out(shop) == OPTIONAL - {"/scheduled", "/outbox"}


@one_store
def test_the_menu_is_complete_if_the_dashboard_was_started_without_the_consumers(deploy: Deploy) -> None:
    shop = deploy(consumes=False)
    assert "/causes" in left_out(shop)
    shop.letter("m1", b"k1")
    assert left_out(shop) == set()


@one_store
@pytest.mark.parametrize("error", [TooSlow("the database is slow"), ValueError("a damaged row")], ids=["slow", "damaged"])
def test_the_menu_is_complete_if_a_database_cannot_be_read(deploy, monkeypatch, tmp_path, error) -> None:
    def fail(*_: object) -> None:
        raise error

    assert left_out(deploy(database=f"sqlite:///{tmp_path}/without-tables.db")) == set()
    shop = deploy()
    assert left_out(shop) == OPTIONAL
    monkeypatch.setattr(menu, "read_overrides", fail)
    assert left_out(shop) == set()


@one_store
def test_the_menu_is_read_once_for_each_status_and_not_for_the_api(new_shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    monkeypatch.setattr("bothends.web.backend.find_unused_pages", lambda *given: calls.append(given) or frozenset())
    with closing(DashboardBackend(lambda: of(new_shop.service), lambda: 0.0)) as backend:
        new_shop.dashboard = Dashboard(backend, new_shop.access)
        new_shop.client().get("/api/status")
        assert calls == []
        for path in ("/", "/keys"):
            left_out(new_shop, path)
    assert len(calls) == 1


@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
def test_a_saga_stays_in_the_menu_while_it_is_declared_or_has_open_instances(travel, monkeypatch: pytest.MonkeyPatch) -> None:
    def left_out_with(service: Service) -> set[str]:
        with closing(DashboardBackend(lambda: of(service))) as backend:
            monkeypatch.setattr(travel.dashboard, "backend", backend)
            return left_out_of(travel.get("/").text)

    assert {"/sagas", "/limits"} & left_out_with(declare()[0]) == {"/limits"}
    without_saga = Service("travel")
    without_saga.consumer("other").handle(Wanted)(lambda wanted, ctx: None)
    assert {"/sagas", "/limits"} & left_out_with(without_saga) == {"/limits"}
