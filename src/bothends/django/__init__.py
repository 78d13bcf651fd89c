"""The app for Django: ``INSTALLED_APPS += ["bothends.django"]``.

``service`` is the project's Service, made from the setting ``BOTHENDS``. ``outbox``, ``timers`` and ``inbox`` join the open
``atomic()``.
"""

from __future__ import annotations

from importlib.util import find_spec
from typing import TYPE_CHECKING

from bothends.errors import MissingExtra

if find_spec("django") is None:
    raise MissingExtra("bothends.django", "django")

from bothends.django.boxes import inbox, outbox, timers
from bothends.django.conf import project_service
from bothends.service import Service

__all__ = ["inbox", "outbox", "service", "timers"]

service: Service

if not TYPE_CHECKING:

    def __getattr__(name: str) -> Service:
        if name != "service":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return project_service()
