"""Reads the setting ``BOTHENDS``, makes the project's Service from it, and rewrites the commands that error messages suggest
into the ``manage.py`` form."""

import shlex
from collections.abc import Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

from django.apps import apps
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections

from bothends.base.config.resolving import resolve
from bothends.core.command_texts import SuggestedCliCommand, rewritten
from bothends.core.signatures import signature_of
from bothends.django.orm import orm_for
from bothends.errors import ConfigError
from bothends.service import Service
from bothends.stores.django_connections import own_broker, url_of

_KEYS = {"SERVICE": str, "DATABASE": str, "BROKER": str, "CELERY": str, "OPTIONS": Mapping}
_OPTIONS = signature_of(Service).parameters.keys() - {"name", "database", "broker", "session_factory"}


class BothendsDjangoSettings(NamedTuple):
    """The validated contents of the Django setting ``BOTHENDS``."""

    service: str
    alias: str
    broker: str | None
    options: Mapping[str, Any]
    """Further arguments of Service."""
    celery: str | None = None
    """The dotted path of the project's Celery application."""


@cache
def configured() -> BothendsDjangoSettings:
    """Returns the setting ``BOTHENDS``, which is read once. Raises ConfigError."""
    setting = getattr(settings, "BOTHENDS", None)
    if not isinstance(setting, Mapping) or not setting.get("SERVICE"):
        raise ConfigError(
            'the settings do not name a service; add BOTHENDS = {"SERVICE": "shop"}, with a name that will not change'
        )
    for key, value in setting.items():
        if key not in _KEYS:
            raise ConfigError(f"BOTHENDS has no key {key!r}; the valid keys are {', '.join(_KEYS)}")
        if value is not None and not isinstance(value, _KEYS[key]):
            raise ConfigError(f"BOTHENDS[{key!r}] is a {type(value).__name__}; give a {_KEYS[key].__name__}")
    parsed = BothendsDjangoSettings(
        setting["SERVICE"],
        setting.get("DATABASE") or DEFAULT_DB_ALIAS,
        setting.get("BROKER") or None,
        setting.get("OPTIONS") or {},
        setting.get("CELERY") or None,
    )
    if parsed.alias not in settings.DATABASES:
        raise ConfigError(f"BOTHENDS['DATABASE'] is not an alias in DATABASES; give one of {', '.join(settings.DATABASES)}")
    if unknown := sorted(parsed.options.keys() - _OPTIONS):
        raise ConfigError(f"BOTHENDS['OPTIONS'] has no key {unknown[0]!r}; the valid keys are {', '.join(sorted(_OPTIONS))}")
    return parsed


def database_url(alias: str) -> str:
    return url_of(connections[alias])


class _DjangoProjectService(Service):
    """The Service of a Django project. It asks Django for the database and broker URLs at each access, since a test run
    switches to another database after start-up."""

    @property
    def database(self) -> str | None:
        return database_url(configured().alias)

    @database.setter
    def database(self, url: str | None) -> None:
        if url is not None:
            raise ConfigError("bothends.django.service uses a Django database; set its alias in BOTHENDS['DATABASE']")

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
        """Returns the adapter through which the crash explorer uses Django's ORM."""
        from bothends.django.crash_explorer import DjangoCrashTestOrmAdapter

        return DjangoCrashTestOrmAdapter(configured().alias)


@cache
def project_service() -> Service:
    """Returns the one Service of the project. Raises ConfigError."""
    setting = configured()
    service = _DjangoProjectService(setting.service, broker=setting.broker, **setting.options)
    service.orm = lambda consumer: orm_for(consumer, setting.alias)
    return service


def keeps_own_topics() -> bool:
    """Returns whether the project's database is also its broker and bothends creates the topics itself, since no broker
    operator would. Raises ConfigError."""
    if configured().broker is not None:
        return False
    resolved = resolve(project_service())
    uses_database = resolved.origins["broker_url"].startswith("Service(")
    return uses_database and (resolved.create_topics or resolved.origins["create_topics"] == "default")


def for_manage_py(service: str, alias: str, text: str) -> str:
    """Rewrites each ``bothends`` command in ``text`` as a ``manage.py`` command, and ``schema apply`` as ``migrate`` for the
    database ``alias``. A second call changes nothing."""
    return rewritten(text, partial(_as_manage_py_command, service, alias))


def _as_manage_py_command(service: str, alias: str, command: SuggestedCliCommand) -> SuggestedCliCommand:
    words = command.words
    for n in range(len(words) - 1):
        # the dashboard uses the service's name as the application's name
        if words[n] == "--app" and words[n + 1] in ("bothends.django.app", service):
            words = words[:n] + words[n + 2 :]
            break
    program = "python manage.py bothends" if command.program == "bothends" else command.program
    if words[:2] == ("schema", "apply") and not {"--app", "--to", "--help"} & set(words[2:3]):
        database = () if alias == DEFAULT_DB_ALIAS else ("--database", shlex.quote(alias))
        program = program.removesuffix(" bothends")
        words = ("migrate", *database, *words[2:])
    return command._replace(program=program, words=words)
