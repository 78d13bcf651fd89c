"""Offers ``Backend`` for Django's setting ``TASKS``, and declares the consumers of its queues.

Celery and others import the module ``tasks`` of every installed app. So this one must load without a tasks interface, and
imports ``Backend`` at its first use.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import django
from django.conf import settings
from django.utils.module_loading import import_string

from bothends.errors import ConfigError

if TYPE_CHECKING:
    from bothends.django.task_backend import Backend as Backend


def declare_queues() -> None:
    """Declares a consumer for each queue of each ``Backend`` in ``TASKS``. Raises ConfigError for wrong settings."""
    for backend in _backends():
        backend.declare_queues()


def mistakes() -> list[str]:
    """Returns a message for each task or exception class in ``TASKS`` that does not exist, and for each option that has no
    effect."""
    return [mistake for backend in _backends() for mistake in backend.mistakes()]


def _backends() -> Iterator[Backend]:
    entries = getattr(settings, "TASKS", None)
    if not isinstance(entries, Mapping):
        return
    for alias, entry in entries.items():
        path = entry.get("BACKEND") if isinstance(entry, Mapping) else None
        if path == f"{__name__}.Backend" or (path and _has_interface()):
            backend = import_string(path)
            if issubclass(backend, __getattr__("Backend")):
                yield backend(alias, entry)


def _has_interface() -> bool:
    return django.VERSION >= (6,) or find_spec("django_tasks") is not None


def __getattr__(name: str) -> Any:
    # Not a lazy import: tools that read every name of a module, as freezegun does, would then fail without a tasks API.
    if name != "Backend":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if not _has_interface():
        raise ConfigError("TASKS needs Django 6, or its backport: pip install django-tasks")
    return import_module("bothends.django.task_backend").Backend
