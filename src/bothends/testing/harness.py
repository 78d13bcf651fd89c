"""Harness: runs several services together in one test, with the real outbox, relay, inbox and retries.

To run until it is idle, the harness only decides which consumer runs next. The real engine does the work.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from bothends.base.codecs.casts import DROPPED, event_of
from bothends.base.codecs.cloudevents import from_record
from bothends.base.events import describe
from bothends.brokers.contract import Broker
from bothends.engine.handling.transactions.commands import Commands
from bothends.errors import ConfigError
from bothends.message import Record
from bothends.service import Service
from bothends.testing.callers import HarnessRequestReplyClient
from bothends.testing.clock import hasten_retries
from bothends.testing.consumer_driver import HarnessConsumerDriver
from bothends.testing.databases import Snapshot, difference, memory_url
from bothends.testing.environment import Dead, HarnessEnvironment
from bothends.testing.http import FakeHttpServer
from bothends.testing.relay_driver import records_of

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncSession
    from sqlalchemy.orm import Session

__all__ = ["Dead", "Harness"]

ROUNDS_MAX = 300
"""Largest number of rounds in one ``settle``. Each event that is caused by another, and each retry, takes one round."""
_LIMITED_ROUNDS_MAX = 50_000
"""The number of extra rounds allowed while messages wait for a limit or an unavailable system, since a round may then handle
only one message."""

type WorkItem = tuple[HarnessConsumerDriver, Commands[None]]
type WorkItems = Generator[WorkItem, None, list[str]]
"""A generator of work items, each of which the caller must run before it asks for the next. It returns the names of the
consumers that had work."""
type Delivered = list[tuple[HarnessConsumerDriver, list[Record]]]


class Harness:
    """Runs flows across ``services``: ``with Harness(orders, inventory) as h`` (or ``async with``).

    ``database``: one URL for all services, or one for each by name. By default they share a new in-memory database. URLs in
    code and environment are ignored. The schema of bothends is applied to each database. The broker is in memory, and the
    clock is virtual. ``Service.ask`` settles the harness instead of waiting.

    ``resources``: the objects that handlers get as ``ctx.resources``, by the name of their service. The lifespan of such a
    service is not entered, since it might connect to the real payment gateway.

    ``servers``: servers that handlers and lifespans may call, besides these databases: ``host:port`` of a server that runs
    for the test, or a stand-in made by ``answering``. Every other call or write is refused, and fails the test with the
    line that caused it.

    ``guard``: False refuses nothing, so handlers and lifespans reach real servers, files and processes.

    ``deliver_twice``: after each ``settle`` every record is delivered again. The users' tables, the topics and the dead
    letters must not change; otherwise an AssertionError shows the difference.

    Raises ConfigError for services or databases that do not go together.
    """

    def __init__(
        self,
        *services: Service,
        database: str | Mapping[str, str] | None = None,
        resources: Mapping[str, Any] = {},
        servers: Sequence[str | FakeHttpServer] = (),
        deliver_twice: bool = False,
        guard: bool = True,
    ) -> None:
        names = [service.name for service in services]
        if not services:
            raise ConfigError("Harness(...) needs at least one service")
        if twice := sorted({name for name in names if names.count(name) > 1}):
            raise ConfigError(f"two services are called {twice[0]!r}: give each service a unique name")
        if unknown := [name for name in resources if name not in names]:
            raise ConfigError(f"resources= names {', '.join(unknown)}, which is not a service of this harness")
        self._services = services
        self._resources = resources
        self._servers = servers
        self._urls = _urls(names, database)
        self._deliver_twice = deliver_twice
        self._guard = guard
        self._opened: HarnessEnvironment | None = None

    def __enter__(self) -> Self:
        stage = self._new_stage()
        stage.open()
        return self._enter(stage)

    def __exit__(self, *_: object) -> None:
        stage, self._opened = self._opened, None
        if stage is not None:
            stage.close()

    async def __aenter__(self) -> Self:
        stage = self._new_stage()
        await stage.open_async()
        return self._enter(stage)

    async def __aexit__(self, *_: object) -> None:
        stage, self._opened = self._opened, None
        if stage is not None:
            await stage.close_async()

    def _new_stage(self) -> HarnessEnvironment:
        return HarnessEnvironment(self._services, self._urls, self._resources, self._servers, guard=self._guard)

    def _enter(self, stage: HarnessEnvironment) -> Self:
        self._opened = stage
        for service in self._services:  # closing the test environment restores the real caller
            service.caller = HarnessRequestReplyClient(stage.database_of(service), stage.clock, self.settle, self.settle_async)
        return self

    # Inspecting results

    @property
    def broker(self) -> Broker:
        """The memory broker, for a test that publishes records itself (in a foreign format, for example)."""
        return self._stage.broker

    @property
    def dead(self) -> list[Dead]:
        """Returns the open dead letters, oldest first in each database."""
        return self._stage.dead()

    def session(self, service: Service | str | None = None) -> Session:
        """Returns a new SQLAlchemy session on the database of ``service``, which is a Service or its name.

        ``service`` is optional if there is only one database. The session is closed at the end; commit it before
        ``settle``.
        """
        return self._stage.database_of(service).session()

    def async_session(self, service: Service | str | None = None) -> AsyncSession:
        """Returns a new AsyncSession, for tests that are coroutines. ``service`` is as for ``session``."""
        return self._stage.database_of(service).async_session()

    def connection(self, service: Service | str | None = None) -> Any:
        """Returns the driver's connection of the test itself (``sqlite3`` or psycopg), in autocommit. ``service`` is as for
        ``session``."""
        return self._stage.database_of(service).connection

    def published[D](self, event: type[D]) -> list[D]:
        """Returns every event of this type that is in the topics, in order of publication within each topic."""
        declared = describe(event)
        events: list[Any] = []
        for topic in self._stage.event_topics():
            for record in records_of(self.broker, topic):
                message = from_record(record)
                if message.type == declared.type and message.body is not None:
                    events.append(event_of(message, declared))
        return [decoded for decoded in events if decoded is not DROPPED]

    # Processing events and advancing time

    def settle(self) -> Self:
        """Publishes and handles events, until no event and no retry waits.

        Retries run at once, in the order in which they are due. The clock moves only for rate limits and unavailable systems.
        Held keys, messages of newer versions and delayed events stay, and so do messages whose system is still unavailable
        after 30 attempts. Raises AssertionError for a flow that does not end, for a refused action of a handler, for an open
        write transaction of the test, and for a difference that ``deliver_twice`` finds. Raises RuntimeError in a coroutine
        if handlers are coroutines too: use ``await settle_async()`` there.
        """
        stage = self._stage
        if any(intake.consumer.is_async for intake in stage.intakes):
            stage.refuse_running_loop()
        for work in settling(stage, deliver_twice=self._deliver_twice):
            stage.carry_out(*work)
        return self

    async def settle_async(self) -> Self:
        """Does the same as ``settle``, on the running event loop. Synchronous handlers run in a thread, as in a worker."""
        stage = self._stage
        for work in settling(stage, deliver_twice=self._deliver_twice):
            await stage.carry_out_async(*work)
        return self

    def advance(self, by: timedelta) -> Self:
        """Moves the clock of every database forward, ``by`` 0 or more. The next ``settle`` handles what is due then.
        Messages of ``inbox.add`` are forgotten once their ``keep`` has passed.

        Raises ValueError if ``by`` is negative."""
        if by < timedelta(0):
            raise ValueError(f"the clock can only move forward, not by {by}")
        self._stage.advance(by.total_seconds())
        return self

    @property
    def _stage(self) -> HarnessEnvironment:
        if self._opened is None:
            raise RuntimeError("this harness is not open: use it as `with Harness(...) as h:`")
        return self._opened


def _urls(names: list[str], database: str | Mapping[str, str] | None) -> dict[str, str]:
    if isinstance(database, Mapping):
        if missing := [name for name in names if name not in database]:
            raise ConfigError(f"database= has no URL for {', '.join(missing)}")
        if unknown := [name for name in database if name not in names]:
            raise ConfigError(f"database= names {', '.join(unknown)}, which is not a service of this harness")
        return dict(database)
    return dict.fromkeys(names, database if database is not None else memory_url())


def settling(stage: HarnessEnvironment, *, deliver_twice: bool) -> Generator[WorkItem]:
    """Yields work items until no event and no retry is pending. The caller must run each item before it asks for the next.
    Raises AssertionError if the flow does not end, or if a second delivery changes anything."""
    stage.refuse_open_writers()
    for intake in stage.intakes:
        intake.outages.futile_runs = 0
    delivered: Delivered = []
    yield from _run_until_idle(stage, delivered)
    if deliver_twice and delivered:
        yield from _again(stage, delivered)


def _run_until_idle(stage: HarnessEnvironment, delivered: Delivered) -> Generator[WorkItem]:
    moved: list[str] = []
    rounds = {False: 0, True: 0}
    while rounds[False] < ROUNDS_MAX and rounds[True] < _LIMITED_ROUNDS_MAX:
        rounds[any(intake.has_lines or intake.outages.is_active() for intake in stage.intakes)] += 1
        if moved := (yield from _do_what_is_due(stage, delivered)):
            continue
        if not _skip_next_wait(stage):
            return
        moved = yield from _do_what_is_due(stage, delivered)
    names = ", ".join(dict.fromkeys(moved)) or ", ".join(_waiting(stage))
    problem = f"this flow does not settle in {sum(rounds.values())} rounds; still active at the end: {names}"
    if any(intake.consumer.schedule is not None and intake.consumer.name in moved for intake in stage.intakes):
        problem += (
            '. Each run of a job takes one round, so if a job has missed="all", advance the clock in smaller steps '
            "and settle after each step"
        )
    raise AssertionError(problem)


def _do_what_is_due(stage: HarnessEnvironment, delivered: Delivered) -> WorkItems:
    moved = ["an outbox"] if stage.publish() else []
    for intake in stage.intakes:
        moved += yield from _deliver(intake, delivered)
        moved += yield from _retry(intake)
    return moved or [intake.consumer.name for intake in stage.intakes if intake.fire_deadlines()]


def _deliver(intake: HarnessConsumerDriver, delivered: Delivered) -> WorkItems:
    moved: list[str] = []
    while records := intake.take():
        delivered.append((intake, records))
        for batch in intake.read(records):
            yield intake, batch.commands()
            intake.settle(batch.deliveries)
        moved.append(intake.consumer.name)
    return moved


def _retry(intake: HarnessConsumerDriver) -> WorkItems:
    moved: list[str] = []
    for retry in intake.due():
        yield intake, retry.commands()
        moved.append(intake.consumer.name)
    return moved


def _skip_next_wait(stage: HarnessEnvironment) -> bool:
    """Makes the next waiting message due. Returns False if none waits.

    A retry does not move the clock, because the attempts of one failing message would fire the test's timers and deadlines.
    Limits and circuits are defined by the time that has passed, so a wait for them does. So does the time for which an ``ask``
    waits, or no request would ever time out.
    """
    # ``wait_s`` includes the retries, and is read first, so a retry that is next is never found to be later than it.
    wait_s = _shortest(*(intake.next_retry_s() for intake in stage.intakes))
    retries_s = [intake.database.next_retry_s([intake.number], outages=False) for intake in stage.intakes]
    retry_s = _shortest(*retries_s, *(database.next_retry_s([]) for database in stage.databases.values()))
    if (next_s := _shortest(retry_s, wait_s)) is None:
        return False
    passing_s = min(next_s, stage.clock.wait_left_s) if next_s == retry_s else next_s
    if passing_s:
        stage.forward(passing_s)
    for database in stage.databases.values():
        database.run(hasten_retries(database.store, next_s - passing_s))
    return True


def _shortest(*waits_s: float | None) -> float | None:
    return min((wait_s for wait_s in waits_s if wait_s is not None), default=None)


def _waiting(stage: HarnessEnvironment) -> list[str]:
    return [intake.consumer.name for intake in stage.intakes if intake.next_retry_s() is not None]


# deliver_twice


class _ObservedTestResults(NamedTuple):
    """The observable results of a test, which a second delivery must not change: table rows, topic sizes and the dead letter
    count."""

    tables: list[Snapshot]
    topics: dict[str, int]
    dead: int


def _left(stage: HarnessEnvironment) -> _ObservedTestResults:
    replies = {service.replies for service in stage.services}  # a copy of a request is answered again
    replies |= {intake.consumer.own_topic for intake in stage.intakes}
    return _ObservedTestResults(
        stage.snapshots(),
        {topic: len(list(records_of(stage.broker, topic))) for topic in stage.topics if topic not in replies},
        len(stage.dead()),
    )


def _again(stage: HarnessEnvironment, delivered: Delivered) -> Generator[WorkItem]:
    """Delivers every record a second time, and raises AssertionError if that changes any table, topic or the dead letters."""
    once = _left(stage)
    for intake, records in list(delivered):
        if intake.consumer.at_most_once:
            continue  # at most once: acknowledged before it is handled, so a broker never delivers it again
        for batch in intake.read(records):
            yield intake, batch.commands()
    yield from _run_until_idle(stage, [])
    twice = _left(stage)
    lines = [line for before, after in zip(once.tables, twice.tables, strict=True) for line in difference(before, after)]
    lines += [
        f"topic {topic}: {once.topics.get(topic, 0)} records, then {count}"
        for topic, count in twice.topics.items()
        if once.topics.get(topic, 0) != count
    ]
    if once.dead != twice.dead:
        lines.append(f"dead letters: {once.dead}, then {twice.dead}")
    if lines:
        names = ", ".join(dict.fromkeys(intake.consumer.name for intake, _ in delivered))
        raise AssertionError(
            f"a second delivery of every record changed something, so one of {names} is not idempotent:\n" + "\n".join(lines)
        )
