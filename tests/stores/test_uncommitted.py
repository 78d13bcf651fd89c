"""An event that is added after the commit, and so never committed, leaves a line in the log."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from datetime import timedelta

import pytest
from sqlalchemy import Engine, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from bothends import Service
from bothends.integrations.sqlalchemy import explicit_begin

Warnings = Callable[[], int]
TYPE = "order.forgotten"


@pytest.fixture
def engine(sqlite_url: str) -> Iterator[Engine]:
    made = create_engine(sqlite_url)
    explicit_begin(made)
    yield made
    made.dispose()


@pytest.fixture
def warnings(caplog: pytest.LogCaptureFixture) -> Warnings:
    caplog.set_level("WARNING", "bothends")
    return lambda: sum(f"event_not_committed type={TYPE}" in line for line in caplog.messages)


def test_an_event_added_after_the_commit_is_logged(engine: Engine, service: Service, warnings: Warnings) -> None:
    with Session(engine) as session:
        session.commit()
        service.outbox.add(session, {}, type=TYPE)
    assert warnings() == 1


async def test_an_event_added_after_the_commit_of_an_async_session_is_logged(
    sqlite_url: str, service: Service, warnings: Warnings
) -> None:
    engine = create_async_engine(sqlite_url.replace("sqlite:", "sqlite+aiosqlite:"))
    async with AsyncSession(engine) as session:
        await service.outbox.add_async(session, {}, type=TYPE)
        await session.commit()
        await service.outbox.add_async(session, {}, type=TYPE)
    await engine.dispose()
    assert warnings() == 1


def test_an_uncommitted_event_is_logged_if_its_session_is_never_closed(
    engine: Engine, service: Service, warnings: Warnings
) -> None:
    service.outbox.add_many(Session(engine), [({}, {"type": TYPE})])
    gc.collect()
    assert warnings() == 1


@pytest.mark.parametrize(("call", "effect"), [("set", "the timer is not set or moved"), ("cancel", "the timer still fires")])
def test_the_log_says_what_becomes_of_an_uncommitted_timer(
    engine: Engine, service: Service, caplog: pytest.LogCaptureFixture, call: str, effect: str
) -> None:
    caplog.set_level("WARNING", "bothends")
    with Session(engine) as session:
        if call == "set":
            service.timers.set(session, {}, type=TYPE, name="remind", after=timedelta(days=1))
        else:
            service.timers.cancel(session, "remind")
    [line] = [line for line in caplog.messages if f"type=timers.{call}" in line]
    assert effect in line
    assert f"call timers.{call} before session.commit()" in line


def test_releasing_a_savepoint_is_no_commit(engine: Engine, service: Service, warnings: Warnings) -> None:
    with Session(engine) as session, session.begin_nested():
        service.outbox.add(session, {}, type=TYPE)
    assert warnings() == 1


@pytest.mark.parametrize("end", [Session.commit, Session.rollback])
@pytest.mark.parametrize("savepoint", [False, True])
def test_a_commit_or_rollback_is_silent(
    engine: Engine,
    service: Service,
    warnings: Warnings,
    end: Callable[[Session], None],
    savepoint: bool,
) -> None:
    with Session(engine) as session:
        if savepoint:
            session.begin_nested()
        service.outbox.add(session, {}, type=TYPE)
        end(session)
    assert warnings() == 0


def test_an_error_that_closes_the_session_is_silent(engine: Engine, service: Service, warnings: Warnings) -> None:
    def request() -> None:
        with Session(engine) as session:
            service.outbox.add(session, {}, type=TYPE)
            raise ValueError

    with pytest.raises(ValueError):
        request()
    assert warnings() == 0


def test_a_session_in_the_transaction_of_a_connection_is_silent(engine: Engine, service: Service, warnings: Warnings) -> None:
    with engine.begin() as connection, Session(connection) as session:
        service.outbox.add(session, {}, type=TYPE)
    assert warnings() == 0
