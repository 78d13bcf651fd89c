"""Lets the crash explorer run the project's handlers, cases and invariants with Django's ORM, on its scratch database."""

from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from types import ModuleType
from typing import Any
from urllib.parse import urlsplit

from django.apps import apps
from django.core.management import call_command
from django.db import connections, transaction
from django.utils.module_loading import module_has_submodule


class DjangoCrashTestOrmAdapter:
    """Adapts a Django project to the crash explorer. Implements ``explorer.world.frameworks.CheckerOrmAdapter``."""

    def __init__(self, alias: str) -> None:
        self._alias = alias

    def modules(self) -> list[ModuleType]:
        return [
            import_module(f"{app.name}.{name}")
            for app in apps.get_app_configs()
            for name in ("handlers", "cases")
            if module_has_submodule(app.module, name)
        ]

    @contextmanager
    def moved_to(self, url: str) -> Iterator[None]:
        """Points the service's alias at the scratch database ``url`` during the block, and migrates that database. The open
        connections of all aliases are set aside, since the explorer only notices newly opened ones."""
        previous_connections = {alias: connections[alias] for alias in connections}
        original_settings = connections.settings[self._alias]
        connections.settings[self._alias] = original_settings | {
            "NAME": url.removeprefix("sqlite:///") if url.startswith("sqlite:") else urlsplit(url).path[1:],
            "CONN_MAX_AGE": 0,
            "OPTIONS": {name: value for name, value in original_settings["OPTIONS"].items() if name != "pool"},
        }
        try:
            self.forget()
            call_command("migrate", database=self._alias, run_syncdb=True, interactive=False, verbosity=0)
            connections.close_all()
            yield
        finally:
            connections.close_all()
            connections.settings[self._alias] = original_settings
            for alias, connection in previous_connections.items():
                connections[alias] = connection
            if apps.is_installed("django.contrib.contenttypes"):  # its cache holds ids from the scratch database
                contenttypes: Any = apps.get_model("contenttypes.ContentType").objects
                contenttypes.clear_cache()

    @contextmanager
    def session(self) -> Iterator[Any]:
        self.forget()
        try:
            with transaction.atomic(self._alias):
                yield connections[self._alias]
        finally:
            connections.close_all()

    def forget(self) -> None:
        for alias in connections:
            connections[alias] = connections.create_connection(alias)
