"""An error that lasts until somebody acts is no outage: it is logged as an error, and ``health`` names it. Nothing is lost."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import psycopg
import pytest

from bothends import Service
from bothends.admin import status
from bothends.admin.console import AdminSession
from bothends.admin.health import findings
from bothends.admin.purge import retentions_sharing_tables
from bothends.brokers import open_broker
from bothends.brokers.log.broker import LogPublisher
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.engine.worker import Worker
from bothends.errors import Blame, PublishError, StoreUnavailable
from bothends.features import wiring
from bothends.features.wiring import status_hooks
from bothends.runtime.purger import RetentionPurger
from bothends.service.application import of
from bothends.stores import open_store
from bothends.stores.faults import is_refusal
from bothends.testing.conformance.members import log_of, numbered
from tests.brokers.patience import LONG_S
from tests.brokers.test_postgresql_conformance import sql, tables_of
from tests.brokers.test_postgresql_trouble import add
from tests.engine.worker.conftest import Desk, prepared
from tests.engine.worker.working import publish
from tests.waiting import HANG_S, until
from tests.wired import relay_hooks

pytestmark = pytest.mark.usefixtures("patient")

REFUSE = "create function refuse() returns trigger language plpgsql as $$ begin raise 'not here'; end $$"


class Site:
    def __init__(self, desk: Desk, broker: Any, console: AdminSession, caplog: pytest.LogCaptureFixture) -> None:
        self.desk, self.broker, self.console, self.url, self._caplog = desk, broker, console, broker.url, caplog

    def health(self) -> dict[str, str]:
        return {one.kind: one.what for one in findings(status.read(self.console, None, status_hooks()), status_hooks())}

    def lines(self) -> set[tuple[str, str]]:
        return {(one.levelname, one.event) for one in self._caplog.records if one.event.startswith(("refused", "outage_b"))}

    @contextmanager
    def refusing(self, table: str, run: Callable[[threading.Event, threading.Event], None]) -> Iterator[Callable[[], object]]:
        """Runs a component while a table takes no writes. Yields the function that ends that."""
        sql(self.url, f"create trigger refuses before insert or update or delete on {table} execute function refuse()")
        thread = threading.Thread(target=run, args=(stop := threading.Event(), threading.Event()))
        thread.start()
        try:
            yield partial(sql, self.url, f"drop trigger refuses on {table}")
        finally:
            stop.set()
            thread.join(HANG_S)

    def is_told(self, kind: str = "refused") -> str:
        until(lambda: any("not here" in one.getMessage() and one.levelname == "ERROR" for one in self._caplog.records))
        assert self.lines() == {("ERROR", "refused")}
        return until(lambda: self.health().get(kind))


@pytest.fixture
def site(pg_database: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr("bothends.admin.console._PING_S", HANG_S)
    monkeypatch.setattr("bothends.telemetry.outages._outages", {})
    monkeypatch.setattr("bothends.engine.worker.stall_detector._OUTAGE_S", 0.0)
    sql(pg_database, REFUSE)
    with closing(Desk(prepared(pg_database))) as desk, closing(open_broker(pg_database)) as broker:
        desk.service = Service(desk.service.name, database=pg_database, broker=pg_database)
        desk.declare(lambda event, ctx: desk.note(ctx), topic="t")
        broker.create_topic("t", 1)
        with closing(AdminSession(of(desk.service))) as console:
            yield Site(desk, broker, console, caplog)


@pytest.mark.slow
@pytest.mark.parametrize("refuser", ["broker", "database"])
def test_a_relay_reports_a_lasting_refusal_and_goes_on_when_it_is_mended(site: Site, refuser: str) -> None:
    add(site.url, 0, 3)
    relay = Relay(site.desk.store, site.broker, settings=RelaySettings(lease_s=LONG_S), hooks=relay_hooks)
    with site.refusing(tables_of(site.url, "t")[0] if refuser == "broker" else "bothends.relays", relay.run) as mend:
        assert ("not here" if refuser == "broker" else "RaiseException") in site.is_told()
        mend()
        until(lambda: len(log_of(site.broker, "t")) == 3 and "refused" not in site.health())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "kind"),
    [("bothends.consumers", "refused"), ("bothends_broker.owners", "refused"), ("bothends.group_positions", "worker_cut_off")],
)
def test_a_worker_reports_a_lasting_refusal_and_goes_on_when_it_is_mended(site: Site, table: str, kind: str) -> None:
    publish(site.broker, site.desk, [("m1", "o1")], "t")
    with site.refusing(
        table, Worker(site.desk.consumer, site.desk.store, site.broker.grouped(site.desk.store), features=wiring).run
    ) as mend:
        assert site.is_told(kind)
        mend()
        until(lambda: site.desk.effects() == ["m1"] and kind not in site.health())


@pytest.mark.slow
@pytest.mark.parametrize("table", ["bothends.given_ids", "bothends_broker.segments"])
def test_a_purge_reports_a_lasting_refusal_and_goes_on_when_it_is_mended(site: Site, table: str) -> None:
    sql(site.url, "update bothends_broker.segments set closes_at = now()")
    settings = replace(site.console.app.settings[site.desk.service.name], purge_grace_s=0.0, purge_interval_s=0.05)
    retentions = retentions_sharing_tables(site.console.app, site.desk.service)
    with site.refusing(table, RetentionPurger(site.desk.store, site.broker, [], settings, retentions).run) as mend:
        assert "purge" in site.is_told()
        mend()
        until(lambda: "refused" not in site.health())


@pytest.mark.parametrize(
    ("code", "lasts"),
    [("42P07", True), ("42501", True), ("55000", True), ("XX001", True)]
    + [(code, False) for code in ("25006", "40001", "53200", "55P03", "57P01", "08006")],
)
def test_which_errors_of_postgresql_last(code: str, lasts: bool) -> None:
    wrapped = StoreUnavailable("the groups failed")
    wrapped.__cause__ = psycopg.errors.lookup(code)()
    assert is_refusal(wrapped) is is_refusal(wrapped.__cause__) is lasts


@pytest.mark.parametrize(("old", "new"), [("/postgres", "/no_such_database"), ("//postgres@", "//no_such_role@")])
def test_a_login_that_is_refused_lasts(postgresql_url: str, old: str, new: str) -> None:
    with pytest.raises(StoreUnavailable) as refused:
        open_store(new.join(postgresql_url.rsplit(old, 1))).connect()
    assert is_refusal(refused.value)


def test_a_publisher_names_an_error_of_unknown_kind_that_stays(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Failing:
        def append(self, *_: object) -> None:
            raise PublishError("MISCONF cannot persist", blame=Blame.BROKER, reason="unavailable")

    monkeypatch.setattr("bothends.brokers.log.log._TOLD_AFTER_S", 0.0)
    log: Any = Failing()
    publisher = LogPublisher(log)
    publisher.send(1, numbered("t", 0, 1))
    assert [publisher.poll(0) for _ in range(3)] == [[], [], []]
    assert [(one.event, "MISCONF" in one.getMessage()) for one in caplog.records] == [("publish_failed", True)]
