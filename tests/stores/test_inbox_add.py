"""``service.inbox``: a message takes effect once in the caller's own transaction, through every handle."""

from __future__ import annotations

import asyncio
import enum
import inspect
import re
import sqlite3
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest
from sqlalchemy import Engine, create_engine, event, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from bothends import ConfigError, InvalidEvent, NoResult, NoTransaction, PayloadConflict, Service
from bothends.admin.purge import PurgeStatistics, purge
from bothends.base.config.resolving import resolve
from bothends.engine.worker.registration import find_consumer_row
from bothends.stores import open_store
from bothends.stores.operations.purge_rows import ServiceRetentionPeriods
from bothends.stores.steps import run
from tests.stores.handles import Held, HeldAsync
from tests.stores.test_outbox_handles import Opened, business
from tests.stores.test_outbox_handles import opened as opened
from tests.waiting import HANG_S


@dataclass(frozen=True)
class Invoice:
    number: int
    total: Decimal


INVOICE = Invoice(2**62, Decimal("14.50"))


async def call(held: Held, service: Service, verb: str, **options: Any) -> Any:
    await held.execute("select 1")
    if isinstance(held, HeldAsync):
        return await getattr(service.inbox, f"{verb}_async")(tx=held.tx, consumer="invoices", **options)
    return getattr(service.inbox, verb)(tx=held.tx, consumer="invoices", **options)


@pytest.mark.slow
async def test_the_row_commits_and_rolls_back_with_the_effect(opened: Opened, service: Service) -> None:
    held, look = opened
    id, insert = business()
    answers = []
    for end in (held.rollback, held.commit, held.commit):
        answers.append(await call(held, service, "add", id="m1"))
        if answers[-1]:
            await held.execute(insert)
        await end()
    assert (answers, look.business(id)) == ([True, True, False], 1)
    assert await call(held, service, "add", id="m1", source="another")
    assert [await call(held, service, "state", id=id) for id in ("m1", "m2")] == ["processed", "unseen"]


@pytest.mark.slow
async def test_another_body_is_a_conflict_and_the_transaction_goes_on(opened: Opened, service: Service) -> None:
    held, _ = opened
    assert await call(held, service, "add", id="m1", body=b'{"a":1,"b":2}')
    with pytest.raises(PayloadConflict, match="'m1'"):
        await call(held, service, "add", id="m1", body=b'{"a":1,"b":3}')
    for same in ('{"b": 2, "a": 1}', {"a": 1, "b": 2}, None):
        assert not await call(held, service, "add", id="m1", body=same)
    await held.commit()


@pytest.mark.slow
async def test_a_copy_reads_the_first_result(opened: Opened, service: Service) -> None:
    held, _ = opened
    await call(held, service, "add", id="given", result=INVOICE)
    await call(held, service, "add", id="later")
    with pytest.raises(NoResult):
        await call(held, service, "result", id="later", type=Invoice)
    await call(held, service, "set_result", id="later", result=INVOICE)
    await held.commit()
    for id in ("given", "later"):
        assert not await call(held, service, "add", id=id, result="another")
        with pytest.raises(InvalidEvent, match="store it once"):
            await call(held, service, "set_result", id=id, result="another")
        assert await call(held, service, "result", id=id, type=Invoice) == INVOICE


@pytest.fixture(params=["sqlite_url", pytest.param("pg15_url", marks=pytest.mark.needs("postgresql"))])
def url(request: pytest.FixtureRequest, service: Service) -> str:
    service.database = request.getfixturevalue(request.param)
    return service.database


@pytest.fixture
def engine(url: str) -> Iterator[Engine]:
    made = create_engine(
        url.replace("postgresql:", "postgresql+psycopg:"),
        pool_timeout=HANG_S,
        connect_args={"timeout": HANG_S} if url.startswith("sqlite") else {},
    )
    yield made
    made.dispose()


@pytest.mark.slow
def test_fifty_copies_at_once_have_one_effect_and_one_answer(engine: Engine, url: str, service: Service, look: Any) -> None:
    id, insert = business()
    together = threading.Barrier(50)

    @service.inbox.once("invoices", begin=sessionmaker(engine).begin, id=lambda message: message)
    def invoice(session: Session, order: str) -> Invoice:
        session.execute(text(insert))
        return Invoice(threading.get_native_id(), Decimal("14.50"))

    def copy(_: int) -> Invoice:
        together.wait(HANG_S)
        return invoice(order="m1")

    with ThreadPoolExecutor(50) as pool:
        assert len(set(pool.map(copy, range(50)))) == 1
    assert look(url).business(id) == 1
    assert list(inspect.signature(invoice).parameters) == ["order"]


async def test_a_decorated_coroutine_that_fails_runs_again(url: str, service: Service) -> None:
    engine = create_async_engine(url.replace("postgresql:", "postgresql+psycopg:").replace("sqlite:", "sqlite+aiosqlite:"))
    runs = []

    @service.inbox.once("invoices", begin=async_sessionmaker(engine).begin, id=lambda o: o["id"], body=lambda o: o)
    async def invoice(session: Any, order: dict[str, Any]) -> None:
        runs.append(order)
        if len(runs) == 1:
            raise ValueError

    with pytest.raises(ValueError):
        await invoice({"id": "m1"})
    assert await service.inbox.state_async("invoices", id="m1") == "unseen"
    assert ([await invoice({"id": "m1"}) for _ in range(2)], len(runs)) == ([None, None], 2)
    with pytest.raises(PayloadConflict):
        await invoice({"id": "m1", "more": 1})
    async with engine.begin() as connection:
        with pytest.raises(TypeError, match="not awaited"):
            bool(service.inbox.add_async(connection, "invoices", id="m1"))
        assert await asyncio.create_task(service.inbox.add_async(connection, "invoices", id="m2"))
    await engine.dispose()


def test_a_new_message_costs_one_statement_and_a_copy_two(engine: Engine, service: Service) -> None:
    statements = []
    with engine.begin() as connection:
        service.inbox.add(connection, "invoices", id="first")
        event.listen(connection, "before_cursor_execute", lambda *given: statements.append(given[2].split()[0]))
        for _ in range(2):
            service.inbox.add(connection, "invoices", id="m1")
    assert statements == ["insert", "insert", "select"]


def test_a_worker_with_a_group_prefix_and_a_loop_have_one_inbox(engine: Engine, url: str, service: Service) -> None:
    with engine.begin() as connection:
        assert service.inbox.add(connection, "invoices", id="m1")
    store, consumer = open_store(url), service.consumer("invoices", topic="orders")
    with closing(store.connect()) as own:
        registered = run(
            store.inbox.register(
                name=f"eu-{consumer.name}",
                service=service.name,
                owner="",
                start_at="latest",
                topics=["orders"],
                find=partial(find_consumer_row, consumer, "eu-", ""),
            ),
            own,
        )
        assert run(store.inbox.known(registered.id, [("", "m1")]), own)
    assert (registered.group, registered.start_at) == (f"eu-{consumer.name}", "latest")
    with engine.begin() as connection:
        assert not service.inbox.add(connection, "invoices", id="m1")
    assert service.inbox.state("invoices", id="m1") == "processed"


def test_a_purge_removes_a_row_only_after_its_own_time(engine: Engine, url: str, service: Service) -> None:
    keeps = {"hour": timedelta(hours=1), "week": timedelta(days=7), "ever": None}
    store = open_store(url)
    with engine.begin() as connection:
        for id, keep in keeps.items():
            service.inbox.add(connection, "invoices", id=id, keep=keep)
        connection.execute(text(f"update {store.admin.table('inbox')} set expires = expires - 86400"))
    with closing(store.connect()) as own:
        purge(
            own,
            store.admin,
            {f"{service.name}.invoices": 0.0},
            resolve(service, {"purge_grace_s": 0}),
            retentions=[ServiceRetentionPeriods(service.name, service.source, 1e6, 1e6)],
            purged=PurgeStatistics(),
        )
    assert [service.inbox.state("invoices", id=id) for id in keeps] == ["unseen", "processed", "processed"]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"id": ""}, InvalidEvent),
        ({"id": None}, InvalidEvent),
        ({"id": "a" * 256}, InvalidEvent),
        ({"id": "a\0"}, InvalidEvent),
        ({"source": None}, InvalidEvent),
        ({"result": "a" * 2**20}, InvalidEvent),
        ({"result": float("nan")}, InvalidEvent),
        ({"keep": timedelta(0)}, ConfigError),
        ({"consumer": "two words"}, ConfigError),
        ({}, NoTransaction),
    ],
)
def test_bad_input_is_refused_before_any_sql(service: Service, options: dict[str, Any], error: type[Exception]) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection, pytest.raises(error):
        service.inbox.add(connection, **{"consumer": "invoices", "id": "m1"} | options)


def test_ids_that_look_alike_stay_apart(engine: Engine, service: Service) -> None:
    longest = "".join(chr(0x1F300 + 3 * n) for n in range(255))
    ids = ["7", "07", "7.0", "a", "A", "a ", "\xe9", "e\u0301", "%s", ":id", "{s}", longest]
    named = enum.Enum("Named", {"SEVEN": "7"}, type=str).SEVEN
    with engine.begin() as connection:
        add = partial(service.inbox.add, connection, "invoices", source=longest, keep=timedelta.max, wait=False)
        assert [add(id=id) for id in (*ids, *ids, named)] == [True] * len(ids) + [False] * (len(ids) + 1)


@pytest.mark.needs("postgresql")
def test_the_documented_rights_are_enough(pg15_url: str, service: Service) -> None:
    role, page = f"app_{uuid.uuid4().hex[:12]}", Path(__file__).parents[2] / "docs/reference/inbox.md"
    grants = re.findall(r"`(grant [^`]+) ROLE`", page.read_text().replace("SCHEMA", "bothends"))
    with psycopg.connect(pg15_url) as connection, connection.transaction(force_rollback=True):
        for statement in ("create role", "grant usage on schema bothends to", *grants, "set local role"):
            connection.execute(f"{statement} {role}".encode())
        assert [service.inbox.add(connection, "invoices", id="m1", wait=False) for _ in range(2)] == [True, False]
        service.inbox.set_result(connection, "invoices", id="m1", result=7)
        assert service.inbox.result(connection, "invoices", id="m1", type=int) == 7
