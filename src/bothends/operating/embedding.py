"""Deprecated: use ``bothends.running(service)`` and ``service.problems()``."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING

from bothends.compat import moved, starred, warn

if TYPE_CHECKING:
    from bothends.runtime.embedded import running as running
    from bothends.service import Service
else:
    __getattr__ = functools.partial(moved, __name__)
    __all__ = ["problems", *starred(__name__)]


def problems(service: Service) -> list[str]:
    """Returns ``service.problems()``, and unlike it counts a service that does not run in this process as not ready."""
    warn("bothends.operating.embedding.problems()")
    return [f"service {service.name} is not running in this process"] if service.embedded is None else service.problems()
