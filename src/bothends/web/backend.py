"""Runs the dashboard's work on a few threads of its own, so that a slow database never holds up the host application."""

from __future__ import annotations

import asyncio
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass
from functools import cache
from typing import Literal

from starlette.exceptions import HTTPException

from bothends.admin import forecasting, status
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.dead_letters import owners
from bothends.admin.metrics import DatabaseMetrics
from bothends.admin.problems import ProblemWatch
from bothends.admin.status_types import ConsumerStatus
from bothends.admin.troubles import as_finding
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.features.wiring import status_hooks
from bothends.service.application import LoadedApplication
from bothends.web.access import User
from bothends.web.answers import StatusWithTrends
from bothends.web.menu import find_unused_pages

QUERY_S = 5.0
FRESH_S = 2.0
THREADS, _WAITING_MAX = 4, 64
BUSY = "too many requests are waiting for the database; try again in a moment"


class DashboardBackend:
    """Runs the dashboard's database work in a thread pool. It keeps at most four connections to each database, and caches the
    status for all users."""

    def __init__(self, load: Callable[[], LoadedApplication], clock: Callable[[], float] = time.monotonic) -> None:
        self._app = app = cache(load)
        self._clock = clock
        self.metrics = cache(lambda: DatabaseMetrics(app(), status_hooks()))
        self._threads = ThreadPoolExecutor(THREADS, "bothends-web")
        self._capacity = threading.Semaphore(_WAITING_MAX)
        self._idle: deque[AdminSession] = deque()
        self._reading = threading.Lock()
        self._watch = cache(lambda: ProblemWatch(app(), status_hooks(), clock=clock))
        self._changes = 0
        self._read: tuple[float, int, StatusWithTrends] | None = None
        self._menu: tuple[StatusWithTrends, frozenset[str]] | None = None
        self._close = weakref.finalize(self, _close, self._idle)  # a mounted application is not told when its host ends

    async def run[T](self, work: Callable[[AdminSession], T]) -> T:
        def lent() -> T:
            with self._console() as console:
                return work(console)

        if not self._capacity.acquire(blocking=False):
            raise HTTPException(503, BUSY)
        try:
            return await asyncio.wrap_future(self._threads.submit(Context().run, lent))
        finally:
            self._capacity.release()

    @contextmanager
    def _console(self) -> Iterator[AdminSession]:
        try:
            console = self._idle.pop()
        except IndexError:
            console = AdminSession(self._app(), limit_s=QUERY_S)
        try:
            console.renew()
            yield console
        finally:
            self._idle.append(console)

    def status(self, console: AdminSession) -> StatusWithTrends:
        """Returns the status with findings and trends. The cached status is read again after two seconds, or after an
        operator's action."""
        with self._reading:
            if self._read is None or self._clock() - self._read[0] >= FRESH_S or self._read[1] != self._changes:
                changes, numbers = self._changes, self._status(console)
                self._read = self._clock(), changes, numbers
            return self._read[2]

    def _status(self, console: AdminSession) -> StatusWithTrends:
        numbers = status.read(console, None, status_hooks())
        away = {outbox["name"] for outbox in numbers["outboxes"] if "error" in outbox}
        problems = self._watch().look(numbers)
        history = self._watch().history
        findings, warnings = list(map(as_finding, problems.findings)), list(map(as_finding, problems.warnings))
        totals = forecasting.totals(numbers)
        return {
            **numbers,
            "consumers": [
                {
                    **consumer,
                    "lag_per_s": history.growth_per_s("lag", consumer["consumer"]),
                    "findings": [finding for finding in findings if finding["where"] == consumer["consumer"]],
                    "warnings": [warning for warning in warnings if warning["where"] == consumer["consumer"]],
                }
                for consumer in numbers["consumers"]
            ],
            "findings": findings,
            "warnings": warnings,
            "muted": problems.muted,
            "forecasts": [forecast.as_json() for forecast in forecasting.forecasts(console, numbers, history)],
            "totals": totals | {"missing": None if away else count_missing(numbers["consumers"])},
            "curves": {name: history.curve(name) for name in totals},
        }

    def unused_pages(self, console: AdminSession, numbers: StatusWithTrends) -> frozenset[str]:
        """Returns the paths that the menu leaves out. The result is cached for as long as the status ``numbers`` is."""
        menu = self._menu
        if menu is None or menu[0] is not numbers:
            menu = self._menu = numbers, find_unused_pages(console, numbers)
        return menu[1]

    def last_unreachable(self) -> list[str]:
        """Returns the services whose databases the last reading of the status could not read. Does not start a reading."""
        read = self._read
        return [] if read is None else [outbox["name"] for outbox in read[2]["outboxes"] if "error" in outbox]

    def changed(self) -> None:
        self._changes += 1

    def close(self) -> None:
        self._threads.shutdown(cancel_futures=True)
        self._close()


def count_missing(
    consumers: Iterable[ConsumerStatus], field: Literal["missing", "manifests_missing"] = "missing"
) -> int | None:
    """Returns the number of events that these consumers have not received, or with ``field="manifests_missing"`` the number of
    manifests. Returns None if they verify no source."""
    counts = [verified[field] for consumer in consumers for verified in consumer["verified"]]
    return sum(counts) if counts else None


def _close(consoles: deque[AdminSession]) -> None:
    while consoles:
        consoles.pop().close()


@dataclass(frozen=True, slots=True)
class DashboardRequestContext:
    """The context of one dashboard request: its user, and its access to databases. Applications may share a database, so it
    finds only the consumers of this application."""

    backend: DashboardBackend
    console: AdminSession
    user: User

    def status(self) -> StatusWithTrends:
        return self.backend.status(self.console)

    def actor(self, reason: str) -> AuditActor:
        return AuditActor(self.user.name, reason)

    def database(self, service: str) -> AdminDatabase:
        return self.console.databases(service)[0]

    def databases(self) -> list[AdminDatabase]:
        """Returns the application's reachable databases. ``away`` names the unreachable ones."""
        away = self.away()
        reachable = [self.console.database(service) for service in self.console.app.services if service.name not in away]
        return list(dict.fromkeys(reachable))

    def away(self) -> list[str]:
        return [outbox["name"] for outbox in self.status()["outboxes"] if "error" in outbox]

    def consumer(self, name: str) -> tuple[AdminDatabase, str]:
        service, full = self.console.consumer(name)
        return self.console.database(service), full

    def owns(self, database: AdminDatabase, consumer: str) -> bool:
        return consumer.startswith(self.console.prefixes(database)) or self.console.declares(database, consumer)

    def letters(self, service: str, ids: list[int]) -> AdminDatabase:
        """Returns the database of these dead letters. Raises OperatorTargetNotFound if any of them is missing or belongs to
        another application."""
        database = self.database(service)
        if not all(self.owns(database, name) for name in set(database.ask(owners(database.store.admin, ids)).values())):
            raise OperatorTargetNotFound("this dead letter belongs to another application; open that application's dashboard")
        return database
