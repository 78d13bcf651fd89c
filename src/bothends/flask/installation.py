"""Connects a service to a Flask application: its database, its handlers' sessions and its migrations."""

from functools import partial

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from bothends.base.config.urls import identify_database, mask
from bothends.errors import ConfigError
from bothends.flask.sessions import FlaskSessionFactory
from bothends.flask.tables import manage_tables
from bothends.service import Service
from bothends.stores.sqlalchemy_engines import format_url


def install(app: Flask, db: SQLAlchemy, service: Service) -> None:
    """Runs the handlers of ``service`` in an application context of ``app``, with ``db.session`` in the worker's transaction.

    Call it after ``db.init_app(app)``. The service uses the database of ``db.engine``; its own ``database=`` may only name
    another host or user. ``db.create_all()`` then also creates the bothends tables, and Flask-Migrate ignores them. If an
    application factory calls this function several times, the service uses the latest application.

    Raises:
        ConfigError: If ``db`` is not initialised for ``app`` or has no default database, or if the service has a
            ``session_factory`` or belongs to a Django project.
    """
    for argument, expected in ((app, Flask), (db, SQLAlchemy), (service, Service)):
        if not isinstance(argument, expected):
            raise ConfigError(f"install(app, db, service) needs a {expected.__name__} object, not {argument!r:.100}")
    if app.extensions.get("sqlalchemy") is not db:
        raise ConfigError(f"db is not initialised for the application {app.name}: call db.init_app(app) before install")
    earlier = service.session_factory
    if service.orm is not None or not (earlier is None or isinstance(earlier, FlaskSessionFactory)):
        raise ConfigError(
            f"service {service.name} already has a session_factory or Django's ORM, but Flask's handlers use db.session: "
            "pass a Service without session_factory="
        )
    # Reading ``db.engine`` would need an application context, whose teardown functions may not be ready to run yet.
    if (engine := db._app_engines[app].get(None)) is None:
        raise ConfigError(f"the application {app.name} has no default database for its events: set SQLALCHEMY_DATABASE_URI")
    if service.database is None or (earlier is not None and service.database == format_url(earlier.url)):
        service.database = format_url(engine.url)
    service.session_factory = FlaskSessionFactory(app, db, engine.url)
    service.check_database = partial(_refuse_other_database, format_url(engine.url))
    manage_tables(app, db, service.schema)


def _refuse_other_database(own_url: str, url: str, origin: str) -> None:
    """Raises ConfigError if relays would not find the events that views add. Host and user may differ, as with a pooler."""
    if identify_database(url) != identify_database(own_url):
        raise ConfigError(
            f"{origin} names {mask(url)}, but the Flask application adds its events to {mask(own_url)}; remove that setting, "
            "or make both name the same database"
        )
