"""Opens an application's databases and brokers for operator commands, each at its first use, and limits how long an operator's
statements may take.

The time limit leaves no setting in the session, so it works behind a pooler.
"""

from __future__ import annotations

import shlex
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cache
from typing import Any, cast

from bothends.admin.dead_letters import owners
from bothends.base.config.resolving import app_name, need_broker, need_database
from bothends.base.config.urls import mask, mask_and_locate
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.core.redaction import NO_RULES, Redactor
from bothends.core.thread_context import empty_context
from bothends.engine.repairs.audit import AuditActor, os_user
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound, TooSlow
from bothends.errors import ConfigError, PublishError, StoreUnavailable
from bothends.service import Consumer, Service
from bothends.service.application import LoadedApplication, load
from bothends.stores import Store, open_store, schema
from bothends.stores.connection import Connection
from bothends.stores.consumers import StoredConsumer, by_name, recorded
from bothends.stores.faults import fault_of
from bothends.stores.steps import Steps, run
from bothends.stores.together import read_together
from bothends.stores.transactions import in_transaction

_AGAIN_S = 0.1
"""Seconds between repeated cancel requests. A request is lost if it arrives between two statements."""
_PING_S = 2.0
_LIMIT_S, COMMAND_LIMIT_S = 10.0, 300.0
"""Time limit in seconds for one query or change: by default, and on the command line."""


def limited[T](steps: Steps[T], connection: Connection, limit_s: float) -> Steps[T]:
    """Runs ``steps`` with a time limit. If they take longer than ``limit_s`` on ``connection``, cancels them and raises
    TooSlow."""
    ends_at = time.monotonic() + limit_s
    failure: list[str] = []
    pooler = getattr(connection, "pooler", None)
    with _cancelling(connection, limit_s, failure) if pooler is None else _timing_out(pooler, ends_at):
        try:
            return (yield from steps)
        except Exception as error:
            if time.monotonic() >= ends_at and fault_of(error) is not None:
                raise TooSlow(
                    f"the database did not respond within {limit_s:g} s{''.join(failure)}; narrow the selection, or check "
                    "whether the database is overloaded or a table is locked"
                ) from error
            raise


@contextmanager
def _timing_out(pooler: Any, ends_at: float) -> Iterator[None]:
    """Lets the server enforce the deadline ``ends_at`` during the block, since a pooler may drop cancel requests, as RDS Proxy
    does."""
    outer = pooler.ends_at
    pooler.ends_at = ends_at if outer is None else min(outer, ends_at)
    try:
        yield
    finally:
        pooler.ends_at = outer


@contextmanager
def _cancelling(connection: Connection, limit_s: float, failure: list[str]) -> Iterator[None]:
    ended = threading.Event()

    def watch() -> None:
        wait_s = limit_s
        while not ended.wait(wait_s):
            wait_s = _AGAIN_S
            try:
                connection.cancel()
            except Exception as error:
                failure[:] = [f" ({error})"]

    watcher = threading.Thread(target=watch, name="bothends-time-limit", daemon=True, **empty_context())
    watcher.start()
    try:
        yield
    finally:
        ended.set()
        watcher.join()  # Otherwise the watcher could cancel the next statement.


class WrongTables(ConfigError):
    """The database is reachable, but the tables of bothends are missing or incompatible with this release."""


@dataclass(eq=False)
class AdminDatabase:
    """An open connection to a database with the tables of bothends, on which operator commands run their SQL."""

    name: str
    store: Store
    connection: Connection
    redactor: Redactor = NO_RULES
    limit_s: float = _LIMIT_S
    """Seconds after which ``ask`` and ``transact`` are cancelled, and raise TooSlow."""
    renamed: dict[str, str] = field(default_factory=dict)
    """Maps the stored name of a consumer to its name in the code, where the two differ after a rename."""

    def ask[T](self, steps: Steps[T]) -> T:
        """Runs a read-only step function. Redacts the result, and replaces stored consumer names by those in the code."""
        with self._naming_wrong_tables():
            result = run(limited(steps, self.connection, self.limit_s), self.connection)
        return self.redactor.shown(cast("T", _as_declared(result, self.renamed)))

    def ask_all[T](self, functions: Sequence[Steps[T]]) -> list[T]:
        """Like ``ask``, for one step function for each consumer. Their queries are combined."""
        return self.ask(read_together(self.store.admin, functions)) if functions else []

    def ask_list[T](self, steps: Steps[list[T]]) -> list[T]:
        """Like ``ask``, for a step function that lists a consumer's rows. Returns an empty list if the consumer has never
        started."""
        try:
            return self.ask(steps)
        except OperatorTargetNotFound:
            return []

    def transact[T](self, make: Callable[[], Steps[T]]) -> T:
        """Runs the step function that ``make`` returns in one transaction, and returns its result."""
        with self._naming_wrong_tables():
            return in_transaction(self.connection, lambda: limited(make(), self.connection, self.limit_s))

    @contextmanager
    def _naming_wrong_tables(self) -> Iterator[None]:
        """Converts errors that are caused by missing or incompatible tables to WrongTables. The dashboard keeps its connections
        open, so the tables may have changed since they were checked."""
        try:
            yield
        except Exception as error:
            if misfit := schema.schema_mismatch_error(self.store, error):
                raise WrongTables(str(misfit)) from error
            raise


class AdminSession:
    """Gives operator commands access to an application's databases, brokers and consumers. Opens each connection at its first
    use, and keeps it until ``close``."""

    def __init__(self, app: LoadedApplication, limit_s: float = _LIMIT_S) -> None:
        self.app = app
        self._limit_s = limit_s
        self._store = cache(open_store)
        self._databases: dict[tuple[str, str], AdminDatabase] = {}
        self._stored_names: dict[AdminDatabase, dict[Consumer, str]] = {}
        self._brokers: dict[str, Broker] = {}
        self._ping_errors: dict[str, PublishError | None] = {}
        """The result of pinging each broker, by URL: the error, or None if it answered."""

    def database(self, service: Service, *, any_shape: bool = False) -> AdminDatabase:
        """Returns the service's database. Raises WrongTables if the tables of bothends are missing, or, without ``any_shape``,
        if this package cannot use them."""
        url = need_database(self.app.settings[service.name])
        key = (url, service.schema)
        if key not in self._databases:
            store = self._store(*key)
            connection = store.connect(name="bothends cli")
            with ExitStack() as unless_kept:
                unless_kept.callback(connection.close)
                shape = schema.shape(store, connection=connection)
                if not shape.version and not shape.faults:
                    where = f" (schema {service.schema})" if store.dialect.has_schemas else ""
                    raise WrongTables(
                        f"{mask_and_locate(url)} has no bothends tables{where}; run `bothends schema apply --app "
                        f"{shlex.quote(self.app.name)}`"
                    )
                if not any_shape and (problem := shape.problem()):
                    raise WrongTables(f"{mask(url)} {problem}")
                self._databases[key] = AdminDatabase(service.name, store, connection, self.app.redactor, self._limit_s)
                unless_kept.pop_all()
        if not any_shape and self._databases[key] not in self._stored_names:
            self._read_names(self._databases[key])
        return self._databases[key]

    def _read_names(self, database: AdminDatabase) -> None:
        database.renamed = {}
        known = [row for row in database.ask(recorded(database.store.admin.table)) if not row.loop]
        rows = {
            consumer: row
            for consumer in self._declared_in(database)
            if (row := by_name(known, *self.names(consumer))) is not None
        }
        self._stored_names[database] = {consumer: row.name for consumer, row in rows.items()}
        declared = {self.app.full_name(consumer) for consumer in rows}
        database.renamed = {
            row.name: name
            for consumer, row in rows.items()
            if (name := self.app.full_name(consumer)) in row.former and row.name not in declared
        }

    def _services_of(self, database: AdminDatabase, service: str | None = None) -> list[Service]:
        """Returns the services that use ``database``. Does not open any other database, since that may be unavailable."""
        return [
            candidate
            for candidate in self.app.chosen(service)
            if self._databases.get((self.app.settings[candidate.name].database_url or "", candidate.schema)) is database
        ]

    def _declared_in(self, database: AdminDatabase, service: str | None = None) -> list[Consumer]:
        return [consumer for owner in self._services_of(database, service) for consumer in owner.consumers.values()]

    def owned(self, database: AdminDatabase) -> list[tuple[StoredConsumer, Service | None, Consumer | None]]:
        """Returns each consumer and job that a worker has run on the database, as (stored record, service, declaration). The
        declaration is None if the consumer was removed from the code. The service is None too if it belongs to another
        application."""
        known = [row for row in database.ask(recorded(database.store.admin.table)) if row.service and not row.loop]
        declared = {
            row.id: consumer
            for consumer in self._declared_in(database)
            if (row := by_name(known, *self.names(consumer))) is not None
        }
        services = self._services_of(database)
        return [
            (row, declared[row.id].service, declared[row.id])
            if row.id in declared
            else (row, next((service for service in services if row.name.startswith(self.prefix(service))), None), None)
            for row in known
        ]

    def started(self, database: AdminDatabase, service: str | None = None) -> dict[Consumer, StoredConsumer | None]:
        """Returns each consumer and job that is declared for the database, with its record if a worker has run it."""
        rows = {declared: row for row, _, declared in self.owned(database)}
        return {consumer: rows.get(consumer) for consumer in self._declared_in(database, service)}

    def databases(self, service: str | None = None) -> list[AdminDatabase]:
        """Returns each distinct database of the application, or of one service."""
        return list(dict.fromkeys(self.database(chosen) for chosen in self.app.chosen(service)))

    def sources(self, database: AdminDatabase, service: str | None = None) -> list[str]:
        """Returns the sources of the application's services that use ``database``."""
        return sorted({owner.source for owner in self._services_of(database, service)})

    def prefix(self, service: Service) -> str:
        """Returns the text with which the full names of the service's consumers begin."""
        return f"{self.app.settings[service.name].group_prefix}{service.name}."

    def prefixes(self, database: AdminDatabase, service: str | None = None) -> tuple[str, ...]:
        """Returns the consumer name prefixes of this application's services that use ``database``, which other applications may
        share. Also returns the full stored name of each of their consumers that is stored under another service's name."""
        prefixes = tuple(map(self.prefix, self._services_of(database, service)))
        stored = self._stored_names.get(database, {})
        names = [stored[consumer] for consumer in self._declared_in(database, service) if consumer in stored]
        return (*prefixes, *(name for name in names if not name.startswith(prefixes)))

    def places(self, consumer: str | None, service: str | None) -> list[tuple[AdminDatabase, str | None]]:
        """Returns a consumer's database and full name; without a consumer, each database of the application or service."""
        if consumer is not None:
            owner, name = self.consumer(consumer)
            return [(self.database(owner), name)]
        return [(database, None) for database in self.databases(service)]

    def places_of_letters(self, consumer: str | None, service: str | None) -> list[tuple[AdminDatabase, str | None]]:
        """Like ``places``, for commands on dead letters: ``consumer`` may also be the full name of another application's
        consumer."""
        try:
            return self.places(consumer, service)
        except ConfigError:
            databases = [
                database
                for database in self.databases(service)
                if consumer in {known.name for known in database.ask(recorded(database.store.admin.table))}
            ]
            if not databases:
                raise
            return [(database, consumer) for database in databases]

    def letters(self, ids: Sequence[int], consumer: str | None, service: str | None) -> tuple[AdminDatabase, list[str]]:
        """Returns the database of the dead letters with these numbers, and the full names of their consumers.

        Call it before any command that changes dead letters by number. Applications may share a database, so it raises
        OperatorCommandRefused for a dead letter of a consumer that this application does not declare, unless ``consumer`` names
        it. Raises OperatorTargetNotFound for a number that is not a dead letter, or that belongs to another consumer than
        ``consumer``.
        """
        database, name = _single_place(self.places_of_letters(consumer, service), "the number of a dead letter")
        stored = database.ask(owners(database.store.admin, ids))
        owner_by_id = {number: database.renamed.get(owner, owner) for number, owner in stored.items()}
        foreign = {owner for owner in set(owner_by_id.values()) if not self.declares(database, owner)}
        for number, owner in sorted(owner_by_id.items()):
            if consumer is None and owner in foreign:
                raise OperatorCommandRefused(
                    f"dead letter {number} belongs to {owner}, which {self.app.name} does not declare: that consumer is part "
                    f"of another application, or was removed from the code; to continue anyway, add --consumer {owner}"
                )
            if consumer is not None and owner not in (consumer, name):
                raise OperatorTargetNotFound(f"dead letter {number} belongs to {owner}, not to {name}; use --consumer {owner}")
        return database, sorted(set(owner_by_id.values()))

    def declares(self, database: AdminDatabase, name: str) -> bool:
        """Returns whether the application declares the consumer with this full name, under its present or a former name."""
        known = by_name(database.ask(recorded(database.store.admin.table)), name)
        names = {name} if known is None else known.names
        return any(names.intersection(self.names(consumer)) for consumer in self.app.declared())

    def place(self, consumer: str | None, service: str | None, what: str) -> tuple[AdminDatabase, str | None]:
        """Returns the single database that a change applies to, and the consumer's full name if one is given. Raises
        ConfigError if ``what`` could be in several databases."""
        return _single_place(self.places(consumer, service), what)

    def broker(self, service: Service) -> Broker:
        """Returns the broker, as the service's consumers use it."""
        settings = self.app.settings[service.name]
        url = need_broker(settings)
        if url not in self._brokers:
            self._brokers[url] = open_broker(url)
        broker = self._brokers[url]
        return broker.grouped(self._store(settings.database_url, service.schema)) if settings.database_url else broker

    def has_positions(self, service: Service) -> bool:
        """Returns whether the service's broker is a log with positions, as opposed to queues. Does not contact the broker."""
        return not self.app.settings[service.name].broker_url or self.broker(service).features.positions

    def group(self, consumer: Consumer) -> str:
        """Returns the name of the consumer's group at the broker, which does not change when the consumer is renamed."""
        try:
            row = self.recorded(consumer.service, *self.names(consumer))
        except (ConfigError, StoreUnavailable) as error:
            # Only the database knows a renamed consumer's original name.
            if consumer.aliases and not isinstance(error, WrongTables):
                raise
            row = None
        return self.app.full_name(consumer) if row is None or row.loop else row.group

    def answering_broker(self, service: Service) -> Broker:
        """Returns the service's broker after a successful ping. Raises PublishError if it does not answer within two
        seconds."""
        broker = self.broker(service)
        if broker.url not in self._ping_errors:
            self._ping_errors[broker.url] = None
            try:
                broker.ping(_PING_S)
            except PublishError as error:
                self._ping_errors[broker.url] = error
        if (ping_error := self._ping_errors[broker.url]) is not None:
            raise ping_error
        return broker

    def broker_or_none(self, service: Service) -> Broker | None:
        """Returns the broker, or None if it is not configured or does not answer within two seconds."""
        try:
            return self.answering_broker(service)
        except ConfigError, PublishError:
            return None

    def broker_of(self, consumer: str) -> Broker | None:
        """Returns the broker of the consumer with this full name. Returns None if the broker is not configured or does not
        answer, or if the consumer belongs to another application."""
        if (declared := self.declared(consumer)) is not None:
            return self.broker_or_none(declared.service)
        owners = (service for service in self.app.services if consumer.startswith(self.prefix(service)))
        return next(map(self.broker_or_none, owners), None)

    def consumer(self, name: str) -> tuple[Service, str]:
        """Returns the service of a consumer, and the consumer's full name with the group prefix.

        ``name`` may be the full name, which tables and findings show, or the name in the code. ``stock`` is enough if only
        one service has a consumer of that name. A consumer that was removed from the code is found by its rows. Raises
        ConfigError if there is no such consumer.
        """
        declared = [(consumer, self.app.full_name(consumer)) for consumer in self.app.declared()]
        matches = [(consumer, full) for consumer, full in declared if name in (full, consumer.name)]
        matches = matches or [(consumer, full) for consumer, full in declared if name == consumer.short_name]
        if len(matches) > 1:
            names = ", ".join(full for _, full in matches)
            raise ConfigError(f"several services have a consumer {name!r}; use one of the full names: {names}")
        for consumer, full in matches:
            known = self.recorded(consumer.service, *self.names(consumer)) or self.loop(consumer.service, consumer.name)
            return consumer.service, full if known is None else known.name
        for service in self.app.services:
            for full in (name, self.app.settings[service.name].group_prefix + name):
                if full.startswith(self.prefix(service)) and (known := self.recorded(service, full)) is not None:
                    return service, known.name
            if self.loop(service, name) is not None:
                return service, name
        declared_names = ", ".join(full for _, full in declared) or "none"
        raise ConfigError(
            f"{self.app.name} has no consumer {name!r}, and no consumer with that name has run; use one of: {declared_names}"
        )

    def recorded(self, service: Service, *names: str) -> StoredConsumer | None:
        """Returns the database's record of the consumer with one of these full names, present or former."""
        database = self.database(service)
        return by_name(database.ask(recorded(database.store.admin.table)), *names)

    def loop(self, service: Service, name: str) -> StoredConsumer | None:
        """Returns the record of a consumer that no worker has run, and that only calls to ``inbox.add`` have used. Its name
        never has a group prefix."""
        known = self.recorded(service, name) if name.startswith(f"{service.name}.") else None
        return known if known is not None and known.loop else None

    def names(self, consumer: Consumer) -> list[str]:
        """Returns the full name of a consumer, and its former names (``aliases``)."""
        prefix = self.app.settings[consumer.service.name].group_prefix
        return [prefix + consumer.name, *consumer.former_names(prefix)]

    def declared(self, name: str) -> Consumer | None:
        """Returns the consumer of that full name, present or former, as the code declares it today."""
        matches = [consumer for consumer in self.app.declared() if name in self.names(consumer)]
        return next((consumer for consumer in matches if self.app.full_name(consumer) == name), matches[0] if matches else None)

    def renew(self) -> None:
        """Discards the cached ping results, the cached consumer names, and lost connections. Call it before reusing a
        long-lived AdminSession."""
        self._ping_errors.clear()
        self._stored_names.clear()
        for key, database in list(self._databases.items()):
            try:
                database.connection.execute(database.store.admin.sql("select 1"))
            except Exception as error:
                self._databases.pop(key).connection.close()
                # A broker without native consumer groups has a connection to that database too.
                while self._brokers:
                    self._brokers.popitem()[1].close()
                if fault_of(error) is None:
                    raise

    def close(self) -> None:
        for database in self._databases.values():
            database.connection.close()
        for broker in self._brokers.values():
            broker.close()


def _single_place(places: list[tuple[AdminDatabase, str | None]], what: str) -> tuple[AdminDatabase, str | None]:
    if len(places) > 1:
        names = ", ".join(database.name for database, _ in places)
        raise ConfigError(f"{what} is ambiguous: the services use separate databases; add --service ({names})")
    return places[0]


@contextmanager
def console(app: str | None, flags: dict[str, Any] | None = None) -> Iterator[AdminSession]:
    """Loads the application, and closes its databases and brokers at the end of the block."""
    session = AdminSession(load(app_name(app), flags), COMMAND_LIMIT_S)
    try:
        yield session
    finally:
        session.close()


def actor(by: str | None, reason: str) -> AuditActor:
    return AuditActor(by or os_user(), reason)


def _as_declared(value: Any, renamed: Mapping[str, str], field: object = "") -> Any:
    """Returns ``value`` with stored consumer names replaced according to ``renamed``: in a ``StoredConsumer``, and in the
    fields ``consumer`` and ``consumers`` of dicts and named tuples, at any depth.

    Commands show the names in the code. A consumer's row has the name that its most recently started worker used. During a
    rename or its rollback, that may be a worker of the other release, and the name stays after that worker has gone.
    """
    if not renamed:
        return value
    if isinstance(value, str):
        return renamed.get(value, value) if field in ("consumer", "consumers") else value
    if isinstance(value, StoredConsumer):
        name = renamed.get(value.name, value.name)
        return value._replace(name=name, former=tuple(sorted(value.names - {name})))
    if hasattr(value, "_asdict"):
        return value._replace(**_as_declared(value._asdict(), renamed))
    if type(value) is dict:
        return {name: _as_declared(item, renamed, name) for name, item in value.items()}
    return type(value)(_as_declared(item, renamed, field) for item in value) if type(value) in (list, tuple) else value
