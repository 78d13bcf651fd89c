"""What ``bothends.flask.install`` takes from the application, and how it treats the bothends tables."""

import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from flask import Flask
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import text
from sqlalchemy.orm import sessionmaker

from bothends import ConfigError, Service
from bothends.flask import install
from bothends.service.application import of
from bothends.stores import open_store, schema
from bothends.stores.schema_detection import missing
from bothends.stores.steps import run
from bothends.testing import Harness
from tests.engine.worker.conftest import Booked
from tests.flask.test_handlers import application


def test_the_service_uses_the_database_of_the_latest_application(tmp_path):
    service, db = Service("shop"), SQLAlchemy()
    for url, expected in {
        "sqlite:///my shop 100%.db": f"sqlite:///{tmp_path}/my shop 100%.db",
        "postgresql+psycopg2://a:p%20w%40@db/shop?options=-c%20x%3D1": "postgresql+psycopg2://a:p%20w%40@db/shop?options=-c%20x%3D1",
    }.items():
        app = Flask("shop", instance_path=str(tmp_path))
        app.config["SQLALCHEMY_DATABASE_URI"] = url
        db.init_app(app)
        install(app, db, service)
        assert service.database == expected
    install(app, db, direct := Service("direct", database="postgresql://direct/shop"))
    assert direct.database == "postgresql://direct/shop"


def test_a_wrong_call_is_refused():
    app, db = Flask("shop"), SQLAlchemy()
    app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
    with pytest.raises(ConfigError, match=r"call db.init_app\(app\) before install"):
        install(app, db, Service("shop"))
    db.init_app(app)
    with pytest.raises(ConfigError, match="needs a Flask object"):
        install(db, app, Service("shop"))
    with pytest.raises(ConfigError, match="already has a session_factory"):
        install(app, db, Service("shop", session_factory=sessionmaker()))


@pytest.mark.parametrize(
    ("own", "same", "other"),
    [
        ("sqlite:///{}/shop.db", "sqlite:///shop.db", "sqlite:///other.db"),
        ("postgresql://app@pooler/shop", "postgresql://relay@primary:5433/shop", "postgresql://app@pooler/other"),
    ],
    ids=["sqlite", "postgresql"],
)
def test_another_database_than_the_applications_is_refused(own, same, other, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    service = Service("shop")
    with application(own.format(tmp_path), service):
        monkeypatch.setenv("BOTHENDS_DATABASE_URL", same)
        assert of(service).settings["shop"].database_url == same
        monkeypatch.setenv("BOTHENDS_DATABASE_URL", other)
        with pytest.raises(ConfigError, match="BOTHENDS_DATABASE_URL names"):
            of(service)


def test_the_harness_refuses_an_in_memory_database_that_it_cannot_reach():
    service = Service("shop")
    with application("sqlite://", service), pytest.raises(ConfigError, match="configure the application with a file"):
        Harness(service, database=service.database).__enter__()


@pytest.mark.slow
@pytest.mark.parametrize(
    "driver", ["sqlite", *(pytest.param(name, marks=pytest.mark.needs("postgresql")) for name in ("psycopg", "psycopg2"))]
)
def test_create_all_creates_the_bothends_tables_once_and_drop_all_empties_them(driver, request, tmp_path):
    url = f"sqlite:///{tmp_path}/shop.db" if driver == "sqlite" else request.getfixturevalue("pg_database")
    service = Service("shop")
    with application(url.replace("postgresql:", f"postgresql+{driver}:"), service) as (app, db), app.app_context():
        db.create_all()
        service.outbox.add(db.session, Booked("a"))
        db.session.commit()
        db.create_all()
        store = open_store(url)
        count = text(f"select count(*) from {store.admin.table('outbox')}")
        tables = [db.Table(name, db.Column("id", db.Integer)) for name in ("a", "b")]
        db.create_all()
        db.drop_all()  # outside tests, this may drop the tables of only one tenant
        db.create_all()
        app.testing = True
        db.metadata.drop_all(db.engine, tables[:1])
        assert db.session.scalar(count) == 1
        db.session.rollback()
        db.drop_all()
        assert db.session.scalar(count) == 0
    connection = store.connect()
    assert (schema.status(store).ok, run(missing(store.admin), connection)) == (True, [])
    connection.close()


@pytest.mark.parametrize("migrate_first", [True, False])
def test_autogenerate_leaves_the_bothends_tables_and_obeys_the_applications_filter(migrate_first):
    service = Service("shop")
    with application("sqlite://", service) as (app, db):
        Migrate(app, db, include_name=lambda name, *_: name != "legacy")
        if migrate_first:
            install(app, db, service)
        with app.app_context(), db.engine.begin() as connection:
            db.metadata.create_all(connection)
            for table in ("legacy", "removed"):
                connection.execute(text(f"create table {table} (id int)"))
            context = MigrationContext.configure(connection, opts=app.extensions["migrate"].configure_args)
            assert [(change, table.name) for change, table in compare_metadata(context, db.metadata)] == [
                ("remove_table", "removed")
            ]
