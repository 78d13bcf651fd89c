"""Connects a service to a Flask application: its database, its handlers' sessions and its migrations."""

from urllib.parse import quote, urlencode

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import URL

from bothends.errors import ConfigError
from bothends.flask.sessions import FlaskSessionFactory
from bothends.flask.tables import manage_tables
from bothends.service import Service


def install(app: Flask, db: SQLAlchemy, service: Service) -> None:
    """Runs the handlers of ``service`` in an application context of ``app``, with ``db.session`` in the worker's transaction.

    Call it after ``db.init_app(app)``. The service uses the database of ``db.engine``, unless it has its own ``database=``.
    ``db.create_all()`` then also creates the bothends tables, and Flask-Migrate ignores them. If an application factory calls
    it several times, the service uses the latest application.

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
    if service.database is None or (earlier is not None and service.database == _format_url(earlier.url)):
        service.database = _format_url(engine.url)
    service.session_factory = FlaskSessionFactory(app, db, engine.url)
    manage_tables(app, db, service.schema)


def _format_url(url: URL) -> str:
    """Returns an engine's URL as a database URL. SQLAlchemy's own rendering escapes a file's path, and writes spaces in ways
    that libpq does not read."""
    if url.get_backend_name() == "sqlite":
        path = url.database or ""
        return f"sqlite:///{path.removeprefix('file:') if url.query.get('uri') else path}"
    without_query = url.set(query={}).render_as_string(hide_password=False).replace(" ", "%20")
    return f"{without_query}?{urlencode(url.query, doseq=True, quote_via=quote)}".removesuffix("?")
