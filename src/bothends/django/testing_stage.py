"""Connects the database of a Django test with the in-memory database in which a test harness runs its relay and its inbox."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

from django.db import connections

from bothends.django.conf import configured
from bothends.django.testing_orm import DjangoTestConnectionOrm
from bothends.errors import ConfigError
from bothends.stores import open_store
from bothends.stores.common import tasks
from bothends.stores.django_connections import DjangoExecutor, dialect_of, in_transaction
from bothends.stores.django_tests import is_test_database, urls_of
from bothends.stores.steps import Steps, run
from bothends.testing.clock import clock_forward, forget_expired
from bothends.testing.environment import HarnessEnvironment
from bothends.testing.relay_driver import take_events
from bothends.testing.snapshots import Snapshot, snapshot

T = TypeVar("T")


class DjangoTestEnvironment(HarnessEnvironment):
    """Runs the Django project's service for one test. Only the thread that opens it may use it, as with Django's connection."""

    def _admit(self) -> list[str]:
        self._own = connection = connections[configured().alias]
        connection.ensure_connection()  # Django raises a clear error if this test may not use the database
        if not is_test_database(connection):
            raise ConfigError(
                f"Django's {connection.alias!r} is not a database for tests, and a harness would take its waiting events: "
                "use it in a django.test.TestCase, or with the fixture db of pytest-django"
            )
        self._store = open_store(f"{dialect_of(connection)}://", self.services[0].schema)
        return urls_of(connections.all())

    def _open(self, resources: Mapping[str, Any]) -> None:
        service = self.services[0]
        connection = self._own
        real = service.orm
        assert real is not None
        self._kept.callback(setattr, service, "orm", real)
        service.orm = lambda consumer: (
            real(consumer) if consumer.is_async else DjangoTestConnectionOrm(consumer.name, connection)
        )
        super()._open(resources)

    def publish(self) -> bool:
        while self._run(self._store.timers.fire_inside()):
            pass
        self._take_events()
        self._copy_failures()
        return super().publish()

    def refuse_open_writers(self) -> None:
        if in_transaction(self._own):
            raise AssertionError(
                "an atomic() of the test is open, whose events no relay would see yet: leave it before settle(), advance() "
                "and ask(); to test code that asks within atomic(), replace service.ask with a mock"
            )
        self._own.check_constraints()  # else the next handler would fail for a row of the test

    def forward(self, seconds: float) -> None:
        self._take_events()
        super().forward(seconds)
        self._run(clock_forward(self._store, seconds))

    def advance(self, seconds: float) -> None:
        super().advance(seconds)
        self._run(forget_expired(self._store))

    def snapshots(self) -> list[Snapshot]:
        return [self._run(snapshot(self._store))]

    def _take_events(self) -> None:
        database = self.database_of(None)
        while taken := self._run(take_events(self._store)):
            database.run(database.store.outbox.add(taken, again=True))

    def _copy_failures(self) -> None:
        """Copies the failed attempts of tasks from the harness's database to the test's, where task results are read, even
        after the harness is closed."""
        database = self.database_of(None)
        for source, id in database.run(tasks.unsettled(database.store.admin)):
            call = self._run(tasks.row(self._store.admin, source, id))
            if call is not None and (progress := database.run(tasks.progress_of(database.store.admin, call))) is not None:
                may_join = database.run(tasks.is_parked_and_not_begun(database.store, call))
                self._run(tasks.copy_progress(self._store.admin, source, id, progress, may_join=may_join))

    def _run(self, steps: Steps[T]) -> T:
        return run(steps, DjangoExecutor(self._own))
