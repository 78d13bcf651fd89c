"""Defines what the explorer needs of a service whose tables and connections belong to a framework, as Django's do."""

from collections.abc import Iterable
from contextlib import AbstractContextManager
from types import ModuleType
from typing import Any, Protocol

from bothends.service import Service


class CheckerOrmAdapter(Protocol):
    """The interface through which the checker handles the database connections of a framework such as Django."""

    def modules(self) -> list[ModuleType]:
        """Imports and returns the modules that may have cases."""

    def moved_to(self, url: str) -> AbstractContextManager[None]:
        """Redirects the framework's connections to the scratch database ``url`` within the block, and creates its tables
        there."""

    def session(self) -> AbstractContextManager[Any]:
        """Opens the transaction in which a case or an invariant runs, and yields its connection."""

    def forget(self) -> None:
        """Makes the framework drop its references to connections that the checker has closed."""


def framework_of(services: Iterable[Service]) -> CheckerOrmAdapter | None:
    return next((make() for service in services if (make := getattr(service, "_framework", None)) is not None), None)
