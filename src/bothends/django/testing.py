"""Harness: publishes and handles the events of a Django test, with the real inbox and retries."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NoReturn, Self

from asgiref.sync import sync_to_async

from bothends.django.conf import project_service
from bothends.django.testing_orm import DjangoServiceTestHarness
from bothends.errors import ConfigError
from bothends.service import Service
from bothends.testing import harness
from bothends.testing.http import FakeHttpServer

__all__ = ["Harness"]


class Harness(harness.Harness):
    """Runs the project's service in a test: ``with Harness() as h`` (or ``async with``).

    Handlers use the test's connection, so that the test sees their rows and ``TestCase`` rolls them back. ``settle`` takes
    every event that waits in the test's database, also those that were added before the harness was opened.

    ``resources``, ``servers``, ``deliver_twice`` and ``guard`` are as in ``bothends.testing.Harness``. Opening it raises
    ConfigError unless Django is using its test database.
    """

    def __init__(
        self,
        *,
        resources: Mapping[str, Any] = {},
        servers: Sequence[str | FakeHttpServer] = (),
        deliver_twice: bool = False,
        guard: bool = True,
    ) -> None:
        super().__init__(project_service(), resources=resources, servers=servers, deliver_twice=deliver_twice, guard=guard)

    def _new_stage(self) -> DjangoServiceTestHarness:
        return DjangoServiceTestHarness(self._services, self._urls, self._resources, self._servers, guard=self._guard)

    async def __aenter__(self) -> Self:
        return await sync_to_async(self.__enter__)()

    async def __aexit__(self, *_: object) -> None:
        await sync_to_async(self.__exit__)()

    async def settle_async(self) -> Self:
        """Does the same as ``settle``, on the thread that has the test's connection."""
        return await sync_to_async(self.settle)()

    def connection(self, service: Service | str | None = None) -> NoReturn:
        """Raises ConfigError for any ``service``, as ``session`` and ``async_session`` do: use Django's connection."""
        raise ConfigError("this harness works on Django's test database: use your models, or django.db.connection")

    session = async_session = connection
