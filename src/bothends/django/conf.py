"""Reads the setting ``BOTHENDS``, and makes the project's Service from it."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from django.apps import apps
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections

from bothends.config.resolving import resolve
from bothends.django.orm import orm_for
from bothends.errors import ConfigError
from bothends.service import Service
from bothends.stores.django_connections import own_broker, url_of

__all__ = ["Configured", "configured", "database_url", "keeps_own_topics", "project_service"]

_KEYS = {"SERVICE": str, "DATABASE": str, "BROKER": str, "OPTIONS": Mapping}
_OPTIONS = inspect.signature(Service).parameters.keys() - {"name", "database", "broker", "session_factory"}


class Configured(NamedTuple):
    service: str
    alias: str
    broker: str | None
    options: Mapping[str, Any]
    """Further arguments of Service."""


@cache
def configured() -> Configured:
    """Returns the setting ``BOTHENDS``, which is read once. Raises ConfigError."""
    given = getattr(settings, "BOTHENDS", None)
    if not isinstance(given, Mapping) or not given.get("SERVICE"):
        raise ConfigError('the settings name no service; add BOTHENDS = {"SERVICE": "shop"}, with a name that will stay')
    for key, value in given.items():
        if key not in _KEYS:
            raise ConfigError(f"BOTHENDS has no key {key!r}; there are {', '.join(_KEYS)}")
        if value is not None and not isinstance(value, _KEYS[key]):
            raise ConfigError(f"BOTHENDS[{key!r}] is a {type(value).__name__}; give a {_KEYS[key].__name__}")
    found = Configured(
        given["SERVICE"], given.get("DATABASE") or DEFAULT_DB_ALIAS, given.get("BROKER") or None, given.get("OPTIONS") or {}
    )
    if found.alias not in settings.DATABASES:
        raise ConfigError(f"BOTHENDS['DATABASE'] is no alias of DATABASES; give one of {', '.join(settings.DATABASES)}")
    if unknown := sorted(found.options.keys() - _OPTIONS):
        raise ConfigError(f"BOTHENDS['OPTIONS'] has no key {unknown[0]!r}; there are {', '.join(sorted(_OPTIONS))}")
    return found


def database_url(alias: str) -> str:
    return url_of(connections[alias])


class _ProjectService(Service):
    """Asks Django for its URLs each time, since a test run switches to another database after the start."""

    @property
    def database(self) -> str | None:
        return database_url(configured().alias)

    @database.setter
    def database(self, url: str | None) -> None:
        if url is not None:
            raise ConfigError("the database of bothends.django.service is Django's; name its alias in BOTHENDS['DATABASE']")

    @property
    def broker(self) -> str | None:
        return self._given_broker or own_broker(connections[configured().alias])

    @broker.setter
    def broker(self, url: str | None) -> None:
        self._given_broker = url

    def _apps(self) -> dict[str, str]:
        """Returns the project's own apps, each with its file, where ``topics create`` looks for events."""
        return {
            app.name: str(Path(app.path, "__init__.py"))
            for app in apps.get_app_configs()
            if app.name != "bothends.django" and not {"site-packages", "dist-packages"} & set(Path(app.path).parts)
        }

    def _framework(self) -> object:
        """Serves the crash explorer."""
        from bothends.django.crash_explorer import ExploredProject

        return ExploredProject(configured().alias)


@cache
def project_service() -> Service:
    """Returns the one Service of the project. Raises ConfigError."""
    found = configured()
    service = _ProjectService(found.service, broker=found.broker, **found.options)
    service.orm = lambda consumer: orm_for(consumer, found.alias)
    return service


def keeps_own_topics() -> bool:
    """Returns whether the database is the broker, and bothends makes the topics: there is no operator of a broker who would.
    Raises ConfigError."""
    if configured().broker is not None:
        return False
    found = resolve(project_service())
    is_own = found.origins["broker_url"].startswith("Service(")
    return is_own and (found.create_topics or found.origins["create_topics"] == "default")
