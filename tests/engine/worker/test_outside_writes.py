"""Writes that a handler makes through a SQLAlchemy session or connection other than the worker's."""

import asyncio
import contextvars
import gc
import subprocess
import sys
import threading
from contextlib import closing, suppress

import pytest
from psycopg.sql import SQL
from sqlalchemy import NullPool, create_engine, insert, select, text, update
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from bothends import Retry
from bothends.stores import warnings
from bothends.stores.steps import run
from tests.conftest import fresh_database
from tests.engine.worker.test_sessions import Base, Stock, deliver_async
from tests.waiting import HANG_S

pytestmark = pytest.mark.filterwarnings("ignore:a handler commits")
ADD = insert(Stock).values(sku="new", amount=1)


@pytest.fixture(scope="module")
def other_postgresql(postgresql_url):
    with fresh_database(postgresql_url) as url:
        yield url.replace("postgresql://", "postgresql+psycopg://")


@pytest.fixture
def engine(request, store, tmp_path):
    """Another database of the consumer's kind, with one row."""
    url = request.getfixturevalue("other_postgresql") if store.dialect.has_server else f"sqlite:///{tmp_path}/other.db"
    engine = create_engine(url, pool_size=2, max_overflow=0, pool_timeout=HANG_S)
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(text("delete from stock"))
        connection.execute(insert(Stock).values(sku="old", amount=1))
    yield engine
    engine.dispose()


def in_savepoint(session, end):
    savepoint = session.begin_nested()
    session.execute(ADD)
    getattr(savepoint, end)()


def write_and_catch(session):
    with suppress(ValueError), session:
        session.execute(ADD)
        session.add(Stock(sku="other", amount=1))
        raise ValueError


def use_temporary_table(session):
    fill = 'with n as (select 1) insert into "scratch" select * from n'
    for sql in ("create temp table Scratch (n int)", "insert into scratch values (1)", fill, "drop table scratch"):
        session.execute(text(sql))


def write_in_generator(session):
    def get_db():
        with session:
            yield session

    for db in get_db():
        db.execute(ADD)
        break


def merge_and_commit_elsewhere(session):
    (row := session.get(Stock, "old")).amount = 2
    with Session(session.bind) as other:
        other.merge(row).amount = 1
        other.commit()
    session.close()


def change_after_merge(session):
    row = session.get(Stock, "old")
    row.amount = 2
    with Session(session.bind) as other:
        other.merge(row)
        other.rollback()
    row.amount = 3


def begin_on_driver(session):
    """sqlite3 begins no transaction for a savepoint, and releasing the savepoint would then commit."""
    if session.bind.name == "sqlite":
        session.execute(text("begin"))


LOST = {
    "statement": lambda session: session.execute(ADD),
    "add": lambda session: session.add(Stock(sku="new", amount=1)),
    "flush": lambda session: (session.add(Stock(sku="new", amount=1)), session.flush()),
    "attribute": lambda session: setattr(session.get(Stock, "old"), "amount", 2),
    "delete": lambda session: session.delete(session.get(Stock, "old")),
    "after a merge": change_after_merge,
    "quoted name": lambda session: (
        begin_on_driver(session),
        session.execute(text("""with n as (select 1 as "it's") insert into stock select 'new', 1 from n""")),
    ),
    "generator": write_in_generator,
    "long statement": lambda session: (
        begin_on_driver(session),
        session.execute(text(f"with n as (select length('{'x' * 3000}') as n) insert into stock select 'new', n from n")),
    ),
    "after a commit": lambda session: (session.commit(), session.execute(ADD)),
    "released savepoint": lambda session: (begin_on_driver(session), in_savepoint(session, "commit")),
    "before a savepoint": lambda session: (session.execute(update(Stock).values(amount=2)), in_savepoint(session, "rollback")),
}
HARMLESS = {
    "read": lambda session: session.scalars(select(Stock)).all(),
    "rollback": lambda session: (session.execute(ADD), session.add(Stock(sku="other", amount=1)), session.rollback()),
    "savepoint rollback": lambda session: in_savepoint(session, "rollback"),
    "expunge": lambda session: (session.add(row := Stock(sku="new", amount=1)), session.expunge(row)),
    "caught exception": write_and_catch,
    "no matching row": lambda session: session.execute(update(Stock).filter_by(sku="none").values(amount=2)),
    "merge": merge_and_commit_elsewhere,
    "text in a literal": lambda session: session.execute(text("select '; delete from stock'")),
    "temporary table": use_temporary_table,
    "autocommit": lambda session: session.connection(execution_options={"isolation_level": "AUTOCOMMIT"}).execute(
        update(Stock).values(amount=1)
    ),
    "commit": lambda session: (session.execute(update(Stock).values(amount=1)), session.commit()),
}


@pytest.mark.slow
@pytest.mark.parametrize("is_closed", [True, False], ids=["closed", "left open"])
def test_only_a_lost_write_fails_the_attempt(desk, engine, is_closed):
    with Session(engine) as session:

        def handler(placed):
            (LOST | HARMLESS)[placed.order](session)
            if is_closed:
                session.close()

        desk.declare(handler, retry=Retry(attempts=1))
        outcomes = {}
        for name in LOST | HARMLESS:
            [outcomes[name]] = desk.deliver(desk.record(name, name))
            session.commit()  # must not apply what the failed attempt has left
        assert outcomes == dict.fromkeys(LOST, "dead") | dict.fromkeys(HARMLESS, "processed")
        assert [(row.sku, row.amount) for row in session.scalars(select(Stock))] == [("old", 1)]
    errors = [error for (error,) in desk.rows("error", "dead_letters")]
    assert all("has not committed" in error and f"{__file__}:" in error for error in errors)


def test_an_added_row_that_is_never_committed_fails_the_attempt(desk, engine):
    def handler(placed):
        with Session(engine) as session:
            session.add(Stock(sku="new", amount=1))

    assert desk.declare(handler).deliver(desk.record("1", "a")) == ["parked"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("imported", "write"),
    [
        ("import sqlalchemy", "sqlalchemy.create_engine(url, hide_parameters=True).connect().exec_driver_sql(sql)"),
        ("import sqlalchemy.orm", "sqlalchemy.orm.Session(sqlalchemy.create_engine(url)).execute(sqlalchemy.text(sql))"),
    ],
    ids=["connection", "session"],
)
def test_the_attempt_that_first_imports_sqlalchemy_is_watched_too(tmp_path, imported, write):
    program = f"""
import dataclasses, sqlite3, sys
from bothends import Retry, Service, event
from bothends.testing import Harness

url, sql = "sqlite:///other.db", "insert into stock values (1)"
sqlite3.connect("other.db").execute("create table stock (amount)")

class DelegatingFinder:
    def find_spec(self, *arguments):
        return next(filter(None, (finder.find_spec(*arguments) for finder in sys.meta_path if finder is not self)), None)

sys.meta_path.insert(0, DelegatingFinder())
service = Service("shop")

@event("order.placed", key="order", topic="orders")
@dataclasses.dataclass
class Placed:
    order: str

@service.consumer("stock", retry=Retry(attempts=1)).handle(Placed)
def handler(placed, ctx):
    assert "sqlalchemy" not in sys.modules
    {imported}
    {write}

with Harness(service, guard=False) as harness:
    connection = harness.connection()
    connection.execute("begin immediate")
    service.outbox.add(connection, Placed("1"))
    connection.commit()
    print(harness.settle().dead)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, timeout=HANG_S)
    assert "has not committed a write" in done.stdout, done.stderr


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_procedures_and_several_statements_in_one_call(desk, engine):
    with engine.begin() as connection:
        connection.execute(text("create or replace procedure look() language sql as 'select 1'"))
        connection.execute(text("create or replace procedure change() language sql as 'update stock set amount = 2'"))

    def handler(placed):
        with engine.connect() as connection:
            connection.exec_driver_sql(SQL("{}").format(SQL(placed.order)))

    desk.declare(handler, retry=Retry(attempts=1))
    expected = {"call look()": "processed", "call change()": "dead", "set local work_mem = 64; delete from stock": "dead"}
    expected |= {"select $$select 1; delete from stock$$": "processed", "do $$ begin delete from stock; end $$": "dead"}
    assert {sql: desk.deliver(desk.record(sql, sql))[0] for sql in expected} == expected


def test_a_failed_attempts_write_is_not_committed_by_the_retry(desk, engine):
    with Session(engine) as session:

        def handler(placed, ctx):
            session.execute(update(Stock).values(amount=Stock.amount + 1))
            if ctx.attempt == 1:
                raise ValueError
            session.commit()

        assert desk.declare(handler).deliver(desk.record("1", "a")) == ["parked"]
        assert (desk.retry_keys(), session.get(Stock, "old").amount) == ([("1", "processed")], 2)


def test_a_change_is_found_in_a_session_whose_transaction_is_older_than_the_run(desk, engine):
    with Session(engine) as session:
        desk.declare(lambda placed: LOST[placed.order](session), retry=Retry(attempts=1))
        for name in ("add", "attribute"):
            session.execute(text("select 1"))
            assert desk.deliver(desk.record(name, name)) == ["dead"]


def test_a_dropped_session_returns_its_connection_and_its_change_is_still_found(desk, engine):
    def handler(placed):
        LOST["attribute"](Session(engine))
        gc.collect()
        assert engine.pool.checkedout() == 0

    assert desk.declare(handler, retry=Retry(attempts=1)).deliver(desk.record("1", "a")) == ["dead"]
    assert "a change of Stock" in desk.rows("error", "dead_letters")[0][0]


def test_an_object_that_moves_to_the_handlers_session_is_saved(desk, engine):
    def handler(placed, ctx):
        with Session(engine) as session:
            session.add(row := Stock(sku=desk.service.name, amount=1))
        ctx.session.add(row)

    desk.service.session_factory = sessionmaker()
    assert desk.declare(handler).deliver(desk.record("1", "a")) == ["processed"]


def test_a_write_that_a_once_call_has_lost_is_not_skipped_by_a_retry(desk, engine):
    def archive(key):
        with engine.connect() as connection:
            connection.execute(ADD)

    desk.declare(lambda placed, ctx: ctx.once("archive", archive, result=type(None)), effects=True)
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "a")) == ["dead", "parked"]


def test_another_thread_may_commit_after_the_handler_has_returned(desk, engine):
    written, returned = threading.Event(), threading.Event()
    threads = []

    def write():
        with Session(engine) as session:
            session.execute(ADD)
            written.set()
            assert returned.wait(HANG_S)
            session.commit()

    def handler(placed):
        threads.append(threading.Thread(target=contextvars.copy_context().run, args=[write]))
        threads[0].start()
        assert written.wait(HANG_S)

    outcomes = desk.declare(handler).deliver(desk.record("1", "a"))
    returned.set()
    threads[0].join(HANG_S)
    with Session(engine) as session:
        assert (outcomes, session.get(Stock, "new").amount) == (["processed"], 1)


@pytest.mark.slow
async def test_a_coroutines_lost_writes_fail_the_attempt(desk, engine):
    url = engine.url.set(drivername="postgresql+asyncpg" if engine.name == "postgresql" else "sqlite+aiosqlite")
    async_engine = create_async_engine(url, poolclass=NullPool)
    async with AsyncSession(async_engine) as left_open:
        with closing(Session(engine)) as in_thread:

            async def handler(placed):
                if placed.order == "left open":
                    await left_open.execute(ADD)
                elif placed.order == "thread":
                    await asyncio.to_thread(in_thread.execute, ADD)
                elif placed.order == "caught":
                    for opened in (AsyncSession(async_engine), async_engine.connect()):
                        with suppress(ValueError):
                            async with opened:
                                await opened.execute(ADD)
                                raise ValueError
                else:
                    async with AsyncSession(async_engine) as session:
                        await session.run_sync((LOST | HARMLESS)[placed.order])

            desk.declare(handler, retry=Retry(attempts=1))
            expected = dict.fromkeys(["left open", "thread", "statement", "add", "attribute"], "dead")
            expected |= dict.fromkeys(["read", "rollback", "commit", "caught"], "processed")
            assert {name: (await deliver_async(desk, desk.record(name, name)))[0] for name in expected} == expected
            assert (left_open.in_transaction(), in_thread.in_transaction()) == (False, False)


def test_a_committed_write_is_stored_as_a_warning_unless_it_is_in_a_once_call(desk, engine):
    def write(sql):
        with engine.begin() as connection:
            connection.execute(text(sql))

    def handler(placed, ctx):
        ctx.once("archive", lambda key: write("update stock set amount = 2"), result=type(None))
        ctx.begin()
        write("select 1" if placed.order == "read" else "update stock set amount = 3")

    commits = desk.declare(handler, effects=True).config.outside_commits
    assert (desk.deliver(desk.record("1", "read")), commits.is_due(0)) == (["processed"], False)
    assert (desk.deliver(desk.record("2", "write")), commits.is_due(0)) == (["processed"], True)
    run(commits.report(desk.store.admin, desk.consumer.name, 0), desk.connection)
    warning = dict(run(warnings.lasting(desk.store.admin), desk.connection))[desk.consumer.name]
    assert warning.what.endswith(f"repeats: {__file__}:{write.__code__.co_firstlineno + 2}")
    assert (desk.deliver(desk.record("3", "write")), commits.is_due(1), commits.is_due(600)) == (["processed"], False, True)
