"""``inbox.once`` never reports success for a transaction that did not commit, and frameworks can inspect what it returns."""

from __future__ import annotations

import re
from collections import OrderedDict
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from http import HTTPMethod
from typing import Annotated, Any

import asyncpg
import psycopg
import pytest
from sqlalchemy import Engine
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from bothends import ConfigError, HandlerEndedTransaction, InvalidEvent, Service
from bothends.stores import open_store
from bothends.testing import Harness
from tests.stores.test_inbox_add import engine as engine
from tests.stores.test_inbox_add import url as url


async def test_a_begin_that_never_commits_is_refused(engine: Engine, service: Service) -> None:
    async def work(tx: Any, id: str) -> None: ...

    for begin in (sessionmaker(engine), engine.connect):
        with pytest.raises(ConfigError, match="does not commit"):
            service.inbox.once("invoices", begin=begin, id=str)(lambda tx, id: None)("m1")
    other = create_async_engine(engine.url.set(drivername=engine.url.drivername.replace("sqlite", "sqlite+aiosqlite")))
    for begin in (async_sessionmaker(other), other.connect):
        with pytest.raises(ConfigError, match="does not commit"):
            await service.inbox.once("invoices", begin=begin, id=str)(work)("m1")
    await other.dispose()


async def test_a_begin_that_swallows_errors_is_no_success(engine: Engine, service: Service) -> None:
    other = create_async_engine(engine.url.set(drivername=engine.url.drivername.replace("sqlite", "sqlite+aiosqlite")))

    @contextmanager
    def begin():
        with suppress(Exception), engine.begin() as tx:
            yield tx

    @asynccontextmanager
    async def begin_async():
        with suppress(Exception):
            async with other.begin() as tx:
                yield tx

    async def work(tx: Any, id: str) -> float:
        return 1 / 0

    try:
        with pytest.raises(ZeroDivisionError):
            service.inbox.once("invoices", begin=begin, id=str)(lambda tx, id: 1 / 0)("m1")
        with pytest.raises(ZeroDivisionError):
            await service.inbox.once("invoices", begin=begin_async, id=str)(work)("m1")
    finally:
        await other.dispose()


async def test_a_swallowed_database_error_is_no_success(pg15_url: str, service: Service) -> None:
    """PostgreSQL answers the COMMIT of a failed transaction with a rollback, and no error."""
    connection = await psycopg.AsyncConnection.connect(pg15_url)

    @service.inbox.once("invoices", begin=lambda: psycopg.connect(pg15_url), id=str)
    def plain(tx: Any, id: str) -> None:
        with suppress(psycopg.DataError):
            tx.execute("select 1 / 0")

    @service.inbox.once("invoices", begin=lambda: connection, id=str)
    async def awaited(tx: Any, id: str) -> None:
        with suppress(psycopg.DataError):
            await tx.execute("select 1 / 0")

    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        await awaited("m1")
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        plain("m1")


@pytest.mark.parametrize("result", [None, 1])
def test_a_function_that_rolls_back_cannot_commit_without_its_row(engine: Engine, service: Service, result: object) -> None:
    @service.inbox.once("invoices", begin=engine.begin, id=str)
    def invoice(tx: Any, id: str) -> Any:
        tx.connection.rollback()
        return result

    with pytest.raises(HandlerEndedTransaction):
        invoice("m1")


@dataclass
class Invoice:
    lines: dict


@pytest.mark.parametrize(
    ("returned", "result", "said"),
    [
        (Any, {"a": [Decimal("1.50")]}, "result['a'][0] is a Decimal, and would come back as plain JSON; annotate"),
        (Any, HTTPMethod.GET, "result is a HTTPMethod"),
        (Any, Invoice({}), "result is a Invoice"),
        (dict, {7: 3}, "result has keys that would come back as strings; declare the type of its keys"),
        (dict, {True: 3, False: 1}, "result has keys"),
        (list[Invoice], [Invoice({7: 3})], "result[...].lines has keys"),
    ],
    ids=["decimal", "enum", "dataclass", "keys", "bool keys", "nested keys"],
)
def test_a_result_that_a_duplicate_would_get_as_another_type_is_refused_every_time(
    engine: Engine, service: Service, returned: Any, result: object, said: str
) -> None:
    def invoice(tx: Any, id: str):
        return result

    invoice.__annotations__ = {} if returned is Any else {"return": returned}
    once = service.inbox.once("invoices", begin=engine.begin, id=str)(invoice)
    for id in ("m1", "m2", "m1"):
        with pytest.raises(InvalidEvent, match=re.escape(said)):
            once(id)


@pytest.mark.slow
async def test_a_refused_result_is_rolled_back_and_its_message_runs_once_the_type_is_declared(
    engine: Engine, service: Service
) -> None:
    other = create_async_engine(engine.url.set(drivername=engine.url.drivername.replace("sqlite", "sqlite+aiosqlite")))
    once, runs = service.inbox.once("invoices", begin=other.begin, id=str), []

    async def untyped(tx: Any, id: str):
        runs.append(id)
        return 7, 8

    async def typed(tx: Any, id: str) -> tuple[int, int]:
        return await untyped(tx, id)

    try:
        with pytest.raises(InvalidEvent, match="result is a tuple"):
            await once(untyped)("m1")
        assert [await once(typed)("m1"), await once(typed)("m1")] == [(7, 8)] * 2
    finally:
        await other.dispose()
    assert runs == ["m1", "m1"]


def test_plain_json_needs_no_return_type(engine: Engine, service: Service) -> None:
    as_json = service.inbox.once("invoices", begin=engine.begin, id=str)(lambda tx, id: OrderedDict(a=[1, 2.5, "b", None]))
    assert as_json("m1") == as_json("m1") == {"a": [1, 2.5, "b", None]}


@pytest.mark.parametrize("function", [lambda: None, lambda self, tx: None, lambda *, tx: None])
def test_the_first_parameter_must_be_the_transaction(service: Service, function: Any) -> None:
    with pytest.raises(ConfigError, match="first parameter"):
        service.inbox.once("invoices", begin=Session, id=str)(function)


@pytest.mark.slow
def test_celery_checks_the_arguments_without_the_transaction(engine: Engine, service: Service) -> None:
    from celery import Celery

    @Celery(set_as_current=False).task(bind=True, shared=False)
    @service.inbox.once("invoices", begin=sessionmaker(engine).begin, id=lambda task, cents: task.request.id)
    def invoice(session: Session, task: Any, cents: int) -> int:
        return cents

    assert [invoice.apply([cents], task_id=id).get() for id, cents in (("a", 1), ("a", 2), ("b", 3))] == [1, 1, 3]
    with pytest.raises(TypeError, match="missing 1 required positional argument: 'cents'"):
        invoice.delay()


@pytest.mark.slow
async def test_faststream_fills_the_parameters_after_the_transaction(engine: Engine, service: Service) -> None:
    from faststream import Header
    from faststream.rabbit import RabbitBroker, TestRabbitBroker

    broker, seen = RabbitBroker(logger=None), []

    @broker.subscriber("orders")
    @service.inbox.once("invoices", begin=sessionmaker(engine).begin, id=lambda cents, id: id)
    def invoice(session: Session, cents: int, ce_id: Annotated[str, Header()]) -> None:
        seen.append(cents)

    async with TestRabbitBroker(broker):
        for id, cents in (("a", 1), ("a", 2), ("b", 3)):
            await broker.publish(cents, "orders", headers={"ce_id": id})
    assert seen == [1, 3]


def test_reading_needs_no_transaction(engine: Engine, url: str, service: Service) -> None:
    with engine.begin() as tx:
        service.inbox.add(tx, "invoices", id="m1", result=7)
    with Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session, closing(open_store(url).connect()) as own:
        for tx in (session, session.connection(), own.driver):
            assert service.inbox.state("invoices", id="m1", tx=tx) == "processed"
            assert service.inbox.result(tx, "invoices", id="m1", type=int) == 7


async def test_a_coroutine_reads_without_a_transaction(pg15_url: str, service: Service) -> None:
    for tx in (await asyncpg.connect(pg15_url), await psycopg.AsyncConnection.connect(pg15_url, autocommit=True)):
        assert await service.inbox.state_async("invoices", id="m1", tx=tx) == "unseen"
        await tx.close()


@pytest.mark.slow
def test_the_clock_of_the_test_kit_ends_a_rows_time(url: str, service: Service) -> None:
    answers = []
    with Harness(service, database=url) as h:
        for _ in range(3):
            with h.session() as tx, tx.begin():
                answers.append([service.inbox.add(tx, "invoices", id=str(keep), keep=keep) for keep in (timedelta(3), None)])
            h.advance(timedelta(2))
    assert answers == [[True, True], [False, False], [True, False]]


async def test_state_asks_the_database_of_the_harness(url: str, service: Service) -> None:
    service.database = url
    async with Harness(service) as h:
        with h.session() as tx, tx.begin():
            service.inbox.add(tx, "invoices", id="m1")
        assert await service.inbox.state_async("invoices", id="m1") == "processed"
    assert service.inbox.state("invoices", id="m1") == "unseen"


def test_a_new_name_keeps_the_rows_of_its_alias(engine: Engine, service: Service) -> None:
    renamed = Service(f"{service.name}-new")
    service.consumer("bills", aliases=["invoices"])  # its worker has not started yet
    with engine.begin() as tx:
        assert service.inbox.add(tx, "invoices", id="m1", result=7)
        assert not service.inbox.add(tx, "bills", id="m1")
        renamed.inbox.alias("bills", f"{service.name}.invoices")
        assert renamed.inbox.result(tx, "bills", id="m1", type=int) == 7
        assert [renamed.inbox.add(tx, "bills", id=id, wait=False) for id in ("m1", "m2")] == [False, True]
        assert not service.inbox.add(tx, "invoices", id="m2")  # the old release still runs


def test_a_name_that_may_be_a_rename_is_logged(engine: Engine, service: Service, caplog: pytest.LogCaptureFixture) -> None:
    name, lines = service.name, []
    with engine.begin() as tx:
        for one, consumer in ((service, name), (service, "bills"), (service, "bills"), (Service(f"{name}-new"), name)):
            caplog.clear()
            one.inbox.add(tx, consumer, id="m1")
            lines.append("inbox_begins_empty" in caplog.text)
    assert lines == [False, True, False, True]
