"""A handler's session hides the parameters of a failed statement if the application's engine does."""

from dataclasses import dataclass

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from bothends import Retry, Service, event
from bothends.testing import Harness
from tests.flask.test_handlers import application

FAILING = text("insert into missing values (:card)").bindparams(card="4111-1111")


@event("paid", topic="payments")
@dataclass
class Paid:
    order: str


def error_of(service, url, handler):
    service.consumer("ledger", retry=Retry(attempts=1)).handle(Paid)(handler)
    with Harness(service, database=url) as harness:
        with harness.session() as session, session.begin():
            service.outbox.add(session, Paid("a"))
        [letter] = harness.settle().dead
    assert "insert into missing" in letter.error
    return letter.error


def insert(paid, ctx):
    ctx.session.execute(FAILING)


async def insert_later(paid, ctx):
    await ctx.session.execute(FAILING)


@pytest.mark.parametrize("hides", [True, False])
def test_a_session(tmp_path, hides):
    url = f"sqlite:///{tmp_path}/shop.db"
    service = Service("shop", session_factory=sessionmaker(create_engine(url, hide_parameters=hides)))
    assert ("4111" not in error_of(service, url, insert)) == hides


@pytest.mark.slow
def test_an_async_session(pg_database):
    engine = create_async_engine(pg_database.replace("postgresql:", "postgresql+psycopg:"), hide_parameters=True)
    assert "4111" not in error_of(Service("shop", session_factory=async_sessionmaker(engine)), pg_database, insert_later)


@pytest.mark.slow
def test_the_session_of_flask(tmp_path):
    url, service = f"sqlite:///{tmp_path}/shop.db", Service("shop")
    with application(url, service, SQLALCHEMY_ENGINE_OPTIONS={"hide_parameters": True}):
        assert "4111" not in error_of(service, url, insert)
