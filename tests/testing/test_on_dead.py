"""``on_dead`` as an application meets it: in a harness, under the explorer, with commands, jobs and sessions."""

from __future__ import annotations

import sqlite3
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.orm import Session, sessionmaker

from bothends import Context, HandlerFailure, JobRun, Permanent, RequestFailed, Service, command, event
from bothends.explorer import explore, recorded
from bothends.testing import Harness


@event("parcel.ready", key="parcel", topic="on-dead.parcels")
@dataclass(frozen=True)
class Ready:
    parcel: str


@command("parcel.quote", key="parcel", topic="on-dead.quotes")
@dataclass(frozen=True)
class Quote:
    parcel: str


@event("parcel.rejected", key="parcel", topic="on-dead.rejections")
@dataclass(frozen=True)
class Rejected:
    parcel: str
    reason: str


class Mailer:
    def send(self, parcel: str) -> None: ...


mailer = recorded(Mailer())


def refuse(message: object) -> None:
    raise Permanent("not served", reason="not_covered")


def tell(message: Any, ctx: Context[Any], failure: HandlerFailure) -> None:
    ctx.emit(Rejected(getattr(message, "parcel", "job"), failure.reason))


def delivery(function: Any, handled: type = Ready, **options: Any) -> Service:
    service = Service("delivery", **options)
    consumer = service.consumer("routes")
    consumer.handle(handled)(refuse)
    consumer.on_dead(handled)(function)
    return service


def tables(db: sqlite3.Connection) -> None:
    db.execute("create table rejections (parcel text)")


def test_a_harness_shows_what_became_of_each_call() -> None:
    def rejected(ready: Ready, ctx: Context[Session], failure: HandlerFailure) -> None:
        ctx.session.execute(text("insert into rejections values (:parcel)"), {"parcel": ready.parcel})
        tell(ready, ctx, failure)
        if ready.parcel == "odd":
            raise KeyError("no sender")

    service = delivery(rejected, session_factory=sessionmaker())
    with Harness(service, deliver_twice=True) as h:
        tables(h.connection())
        session = h.session()
        for parcel in ("odd", "plain"):
            service.outbox.add(session, Ready(parcel))
        session.commit()
        h.settle()
        assert h.published(Rejected) == [Rejected("plain", "not_covered")]
        assert h.connection().execute("select parcel from rejections").fetchall() == [("plain",)]
        assert {one.event.parcel: one.on_dead for one in h.dead} == {"odd": "failed: KeyError: 'no sender'", "plain": "done"}


def test_the_caller_of_a_dead_command_gets_its_failure_too() -> None:
    shop = Service("shop", replies="shop.replies")
    with Harness(shop, delivery(tell, Quote)) as h:
        with pytest.raises(RequestFailed) as raised:
            shop.ask(Quote("p1"), reply=Rejected, timeout_s=5)
        assert raised.value.reason == "not_covered"
        assert h.settle().published(Rejected) == [Rejected("p1", "not_covered")]


def test_its_timers_count_only_if_it_returns() -> None:
    def remind(ready: Ready, ctx: Context[Any]) -> None:
        ctx.timers.set(Rejected(ready.parcel, "late"), name=ready.parcel, after=timedelta(hours=1))
        assert ready.parcel == "plain"

    service = delivery(remind)
    with Harness(service) as h:
        session = h.session()
        for parcel in ("odd", "plain"):
            service.outbox.add(session, Ready(parcel))
        session.commit()
        assert h.settle().advance(timedelta(hours=2)).settle().published(Rejected) == [Rejected("plain", "late")]


def test_each_dead_run_of_a_job_gets_its_call() -> None:
    service = Service("delivery")
    service.job("sweep", every=timedelta(hours=1))(refuse)
    service.consumers["sweep"].on_dead(JobRun)(tell)
    with Harness(service) as h:
        for _ in range(2):
            h.advance(timedelta(hours=1)).settle()
        assert h.published(Rejected) == [Rejected("job", "not_covered")] * 2


@pytest.mark.slow
def test_the_explorer_finds_no_fault_that_repeats_or_loses_the_call() -> None:
    def rejected(ready: Ready, ctx: Context[sqlite3.Connection], failure: HandlerFailure) -> None:
        ctx.connection.execute("insert into rejections values (?)", (ready.parcel,))
        tell(ready, ctx, failure)

    report = explore(delivery(rejected), [Ready("p1")], start=tables)
    assert (report.ok, report.complete) == (True, True), str(report)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "said"),
    [(lambda ready: mailer.send(ready.parcel), "send"), (lambda ready: {}["sender"], "on_dead function fails")],
    ids=["outside call", "error"],
)
def test_the_explorer_finds_the_mistakes_of_the_function(function: Any, said: str) -> None:
    report = explore(delivery(function), [Ready("p1")])
    assert not report.ok
    assert said in str(report)
