"""The application that the command line loads: ``--app bothends.django.app``, with ``DJANGO_SETTINGS_MODULE`` set."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Any

import django
from django.apps import apps
from django.db.backends.signals import connection_created

from bothends.config.resolving import resolve
from bothends.django.conf import configured, project_service
from bothends.handling.running.django_writes import JUDGE, is_write, warn, watch

__all__ = ["service"]


def _from_a_thread(execute: Callable[..., Any], sql: object, *rest: Any) -> Any:
    """Warns of a write from a plain thread. This process serves no requests, so a handler has most likely started it."""
    if JUDGE.get(None) is None and threading.current_thread() is not threading.main_thread() and is_write(sql):
        warn("a thread writes through Django's ORM, outside the worker's transaction: if a handler has started it, these rows "
             "are written again at each retry; write in the handler's own thread")
    return execute(sql, *rest)


def _created(connection: Any, **_: object) -> None:
    watch(connection, _from_a_thread)


if not apps.ready:
    django.setup()
connection_created.connect(_created)
service = project_service()
_settings = resolve(service)
_own_broker = configured().broker is None and _settings.origins["broker_url"].startswith("Service(")
if _own_broker and _settings.origins["create_topics"] == "default":
    os.environ["BOTHENDS_CREATE_TOPICS"] = "true"  # there is no operator of a broker who would make them
