"""Handlers of a service that ``bothends.flask.install`` has connected to a Flask-SQLAlchemy application."""

import uuid
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from flask import Flask, current_app, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import event, text

from bothends import ConfigError, Retry
from bothends.engine.handling.running.sqlalchemy_orm import check_factory
from bothends.flask import install
from tests.engine.worker.conftest import Booked, desk, pg_store, sqlite_store, store  # noqa: F401


@contextmanager
def application(url, service, **config):
    app, db = Flask("shop"), SQLAlchemy()
    app.config.update(SQLALCHEMY_DATABASE_URI=url.replace("postgresql://", "postgresql+psycopg://"), **config)
    db.init_app(app)
    install(app, db, service)
    try:
        yield app, db
    finally:
        with app.app_context():
            for engine in db.engines.values():
                engine.dispose()


@pytest.fixture
def shop(desk, tmp_path):  # noqa: F811
    with application(desk.store.url, desk.service, SQLALCHEMY_BINDS={"archive": f"sqlite:///{tmp_path}/archive.db"}) as (
        app,
        db,
    ):

        class Stock(db.Model):
            sku = db.Column(db.Text, primary_key=True)
            amount = db.Column(db.Integer)

        class Archived(db.Model):
            __bind_key__ = "archive"
            id = db.Column(db.Integer, primary_key=True)

        with app.app_context():
            db.create_all("archive")
        sku = uuid.uuid4().hex
        yield SimpleNamespace(
            app=app,
            db=db,
            desk=desk,
            sku=sku,
            Stock=Stock,
            Archived=Archived,
            amounts=lambda: [row[0] for row in desk.sql("select amount from stock where sku = :sku", sku=sku)],
        )


@pytest.mark.filterwarnings("ignore:.*only flushes")
def test_db_session_and_model_query_commit_with_the_inbox_row(shop):
    db = shop.db

    def handler(placed, ctx):
        assert db.session() is ctx.session
        assert "order" not in g
        g.order = placed.order
        if (item := shop.Stock.query.filter_by(sku=shop.sku).one_or_none()) is None:
            with shop.app.app_context():  # its teardown must not drop the row
                db.session.add(shop.Stock(sku=shop.sku, amount=1))
        else:
            item.amount += 1
        shop.desk.service.outbox.add(db.session, Booked(placed.order), id=f"{shop.sku}-{placed.order}")
        if placed.order == "bad":
            db.session.commit()
            raise ValueError

    desk = shop.desk.declare(handler, retry=Retry(attempts=1))  # noqa: F811
    records = [desk.record("1", "a"), desk.record("2", "bad"), desk.record("3", "c"), desk.record("1", "a")]
    assert desk.deliver(*records) == ["processed", "dead", "processed", "duplicate"]
    assert shop.amounts() == [2]
    added = desk.sql(f"select id from {desk.store.admin.table('outbox')} where id like :id order by id", id=f"{shop.sku}%")
    assert [row[0] for row in added] == [f"{shop.sku}-a", f"{shop.sku}-c"]


def test_the_last_flush_has_the_applications_listeners_and_context_and_teardown_has_its_own_session(shop):
    db, flushed = shop.db, []
    event.listen(db.session, "before_flush", lambda *_: flushed.append((current_app.name, g.order)))
    shop.app.teardown_appcontext(lambda _: db.session.rollback())

    def handler(placed):
        g.order = placed.order
        with shop.app.app_context():
            db.session.add(shop.Stock(sku=shop.sku, amount=1))

    assert shop.desk.declare(handler).deliver(shop.desk.record("1", "a")) == ["processed"]
    assert (flushed, shop.amounts()) == ([("shop", "a")], [1])


def test_an_effects_handler_has_db_session_while_it_has_a_transaction(shop):
    def handler(placed, ctx):
        if placed.order == "early":
            shop.Stock.query.count()
        with ctx.reading():
            found = shop.Stock.query.filter_by(sku=shop.sku).count()
        ctx.begin()
        shop.db.session.add(shop.Stock(sku=shop.sku, amount=found))

    desk = shop.desk.declare(handler, effects=True, retry=Retry(attempts=1))  # noqa: F811
    assert desk.deliver(desk.record("1", "early")) + desk.deliver(desk.record("2", "b")) == ["dead", "processed"]
    assert "db.session before ctx.begin()" in desk.rows("error", "dead_letters")[0][0]
    assert shop.amounts() == [0]


def test_another_bind_key_can_be_read_but_not_written(shop):
    db = shop.db

    def handler(placed):
        assert shop.Archived.query.count() == 0
        if placed.order == "add":
            db.session.add(shop.Archived())
        elif placed.order == "text":
            db.session.execute(text("insert into archived values (1)"), bind_arguments={"bind": db.engines["archive"]})

    desk = shop.desk.declare(handler, retry=Retry(attempts=1))  # noqa: F811
    assert desk.deliver(desk.record("1", "add"), desk.record("2", "text"), desk.record("3", "c")) == [
        "dead",
        "dead",
        "processed",
    ]
    assert ["archive.db, which does not commit" in error for (error,) in desk.rows("error", "dead_letters")] == [True, True]


def test_coroutine_handlers_are_refused(shop):
    async def handler(placed): ...

    with pytest.raises(ConfigError, match="Flask's session is synchronous"):
        check_factory(shop.desk.declare(handler).consumer)
