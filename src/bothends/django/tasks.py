"""Offers ``Backend`` for Django's setting ``TASKS``, and declares the consumers of its queues.

Celery and others import the module ``tasks`` of every installed app. So this one must load without a tasks interface, and
imports ``Backend`` at its first use.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib.util import find_spec

import django
from django.conf import settings
from django.utils.module_loading import import_string

lazy from bothends.django.task_backend import Backend as Backend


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
            if issubclass(backend, Backend):
                yield backend(alias, entry)


def _has_interface() -> bool:
    return django.VERSION >= (6,) or find_spec("django_tasks") is not None
