"""Defines what the explorer needs of a service whose tables and connections belong to a framework, as Django's do."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractContextManager
from types import ModuleType
from typing import Any, Protocol

from bothends.service import Service

__all__ = ["Framework", "framework_of"]


class Framework(Protocol):
    def modules(self) -> list[ModuleType]:
        """Imports and returns the modules that may have cases."""

    def moved_to(self, url: str) -> AbstractContextManager[None]:
        """Leads the framework's connections to the scratch database within the block, and creates its tables there."""

    def session(self) -> AbstractContextManager[Any]:
        """Opens the transaction of a case or an invariant, and gives its connection."""

    def forget(self) -> None:
        """Lets go of connections that the explorer has ended."""


def framework_of(services: Iterable[Service]) -> Framework | None:
    return next((make() for service in services if (make := getattr(service, "_framework", None)) is not None), None)
