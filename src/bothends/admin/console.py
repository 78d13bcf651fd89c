"""Opens an application's databases and brokers for commands, each at its first use."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cache
from typing import Any, TypeVar, cast

from bothends.admin.dead_letters import owners
from bothends.admin.names import as_declared
from bothends.admin.time_limit import limited
from bothends.app import App, load
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.config.resolving import app_name, need_broker, need_database
from bothends.config.urls import mask
from bothends.core.redaction import NO_RULES, Redactor
from bothends.errors import ConfigError, PublishError, StoreUnavailable
from bothends.repairs.audit import Actor, os_user
from bothends.repairs.errors import NotThere, Refused
from bothends.service import Consumer, Service
from bothends.stores import Store, open_store, schema
from bothends.stores.connection import Connection
from bothends.stores.consumers import Recorded, by_name, recorded
from bothends.stores.faults import fault_of
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction

__all__ = ["Console", "Database", "WrongTables", "actor", "console"]

T = TypeVar("T")
_PING_S = 2.0
_LIMIT_S, _COMMAND_LIMIT_S = 10.0, 300.0
"""Seconds that a question or change may take, and the same on the command line."""


class WrongTables(ConfigError):
    """The database answers, but the tables of bothends are missing or do not fit."""


@dataclass(eq=False)
class Database:
    """One database with the tables of bothends, as commands use it."""

    name: str
    store: Store
    connection: Connection
    redactor: Redactor = NO_RULES
    limit_s: float = _LIMIT_S
    """Seconds after which ``ask`` and ``transact`` are cancelled, and raise TooSlow."""
    renamed: dict[str, str] = field(default_factory=dict)
    """The declared name of each consumer whose row has another of its names."""

    def ask(self, steps: Steps[T]) -> T:
        """Runs steps that only read. Redacts the result, and names its consumers as the code does."""
        with self._naming_wrong_tables():
            found = run(limited(steps, self.connection, self.limit_s), self.connection)
        return self.redactor.shown(cast("T", as_declared(found, self.renamed)))

    def ask_list(self, steps: Steps[list[T]]) -> list[T]:
        """Runs steps that list what a consumer has. Before its first start it has nothing."""
        try:
            return self.ask(steps)
        except NotThere:
            return []

    def transact(self, make: Callable[[], Steps[T]]) -> T:
        """Runs steps that change something, in one transaction."""
        with self._naming_wrong_tables():
            return in_transaction(self.connection, lambda: limited(make(), self.connection, self.limit_s))

    @contextmanager
    def _naming_wrong_tables(self) -> Iterator[None]:
        """The dashboard keeps its connections, so the tables may have changed since they were checked."""
        try:
            yield
        except Exception as error:
            if misfit := schema.misfit(self.store, error):
                raise WrongTables(str(misfit)) from error
            raise


class Console:
    def __init__(self, app: App, limit_s: float = _LIMIT_S) -> None:
        self.app = app
        self._limit_s = limit_s
        self._store = cache(open_store)
        self._databases: dict[tuple[str, str], Database] = {}
        self._stored_names: dict[Database, dict[Consumer, str]] = {}
        self._brokers: dict[str, Broker] = {}
        self._silent: dict[str, PublishError | None] = {}
        """Each broker that was asked for an answer, with the error if there was none."""

    def database(self, service: Service, *, any_shape: bool = False) -> Database:
        """Returns the service's database. Raises WrongTables if the tables of bothends are missing, or, without ``any_shape``,
        if this package cannot use them."""
        url = need_database(self.app.settings[service.name])
        key = (url, service.schema)
        if key not in self._databases:
            store = self._store(*key)
            connection = store.connect(name="bothends cli")
            with ExitStack() as unless_kept:
                unless_kept.callback(connection.close)
                found = schema.shape(store, connection=connection)
                if not found.version and not found.faults:
                    where = f" (schema {service.schema})" if store.dialect.has_schemas else ""
                    raise WrongTables(
                        f"{mask(url)} has no tables of bothends{where}; "
                        f"run `bothends schema apply --app {shlex.quote(self.app.name)}`"
                    )
                if not any_shape and (problem := found.problem()):
                    raise WrongTables(f"{mask(url)} {problem}")
                self._databases[key] = Database(service.name, store, connection, self.app.redactor, self._limit_s)
                unless_kept.pop_all()
        if not any_shape and self._databases[key] not in self._stored_names:
            self._read_names(self._databases[key])
        return self._databases[key]

    def _read_names(self, database: Database) -> None:
        database.renamed = {}
        known = [row for row in database.ask(recorded(database.store.admin.table)) if not row.loop]
        rows = {one: row for one in self._declared_in(database) if (row := by_name(known, *self.names(one))) is not None}
        self._stored_names[database] = {one: row.name for one, row in rows.items()}
        declared = {self.app.full_name(one) for one in rows}
        database.renamed = {
            row.name: name
            for one, row in rows.items()
            if (name := self.app.full_name(one)) in row.former and row.name not in declared
        }

    def _services_of(self, database: Database, service: str | None = None) -> list[Service]:
        """Opens no other database, which may be away."""
        return [
            one
            for one in self.app.chosen(service)
            if self._databases.get((self.app.settings[one.name].database_url or "", one.schema)) is database
        ]

    def _declared_in(self, database: Database, service: str | None = None) -> list[Consumer]:
        return [consumer for one in self._services_of(database, service) for consumer in one.consumers.values()]

    def owned(self, database: Database) -> list[tuple[Recorded, Service | None, Consumer | None]]:
        """Returns each consumer and job that a worker has run on the database, with its service and its declaration. One that
        has left the code has only the service. One of another application has neither."""
        known = [row for row in database.ask(recorded(database.store.admin.table)) if row.service and not row.loop]
        declared = {row.id: one for one in self._declared_in(database) if (row := by_name(known, *self.names(one))) is not None}
        services = self._services_of(database)
        return [
            (row, declared[row.id].service, declared[row.id])
            if row.id in declared
            else (row, next((one for one in services if row.name.startswith(self.prefix(one))), None), None)
            for row in known
        ]

    def started(self, database: Database, service: str | None = None) -> dict[Consumer, Recorded | None]:
        """Returns each consumer and job that is declared for the database, with its record if a worker has run it."""
        rows = {declared: row for row, _, declared in self.owned(database)}
        return {one: rows.get(one) for one in self._declared_in(database, service)}

    def databases(self, service: str | None = None) -> list[Database]:
        """Returns each distinct database of the application, or of one service."""
        return list(dict.fromkeys(self.database(one) for one in self.app.chosen(service)))

    def sources(self, database: Database, service: str | None = None) -> list[str]:
        """Returns the sources of the application's services that use ``database``."""
        return sorted({one.source for one in self._services_of(database, service)})

    def prefix(self, service: Service) -> str:
        """Returns the text with which the full names of the service's consumers begin."""
        return f"{self.app.settings[service.name].group_prefix}{service.name}."

    def prefixes(self, database: Database, service: str | None = None) -> tuple[str, ...]:
        """Returns the prefixes of the application's services that use ``database``. Other applications may use it too. Also
        returns the whole stored name of each of their consumers whose row has the name of another service."""
        prefixes = tuple(map(self.prefix, self._services_of(database, service)))
        stored = self._stored_names.get(database, {})
        names = [stored[one] for one in self._declared_in(database, service) if one in stored]
        return (*prefixes, *(name for name in names if not name.startswith(prefixes)))

    def places(self, consumer: str | None, service: str | None) -> list[tuple[Database, str | None]]:
        """Returns a consumer's database and full name; without a consumer, each database of the application or service."""
        if consumer is not None:
            owner, name = self.consumer(consumer)
            return [(self.database(owner), name)]
        return [(database, None) for database in self.databases(service)]

    def places_of_letters(self, consumer: str | None, service: str | None) -> list[tuple[Database, str | None]]:
        """Returns what ``places`` does. ``consumer`` may also be the full name of another application's consumer."""
        try:
            return self.places(consumer, service)
        except ConfigError:
            found = [
                one
                for one in self.databases(service)
                if consumer in {known.name for known in one.ask(recorded(one.store.admin.table))}
            ]
            if not found:
                raise
            return [(one, consumer) for one in found]

    def letters(self, ids: Sequence[int], consumer: str | None, service: str | None) -> tuple[Database, list[str]]:
        """Returns the database of the dead letters with these numbers, and the full names of their consumers.

        Call it before any command that changes dead letters by number. Applications may share a database, so it raises
        Refused for a dead letter of a consumer that this application does not declare, unless ``consumer`` names it. Raises
        NotThere for a number that is no dead letter, or that belongs to another consumer than ``consumer``.
        """
        database, name = _only(self.places_of_letters(consumer, service), "the number of a dead letter")
        stored = database.ask(owners(database.store.admin, ids))
        found = {number: database.renamed.get(owner, owner) for number, owner in stored.items()}
        foreign = {owner for owner in set(found.values()) if not self.declares(database, owner)}
        for number, owner in sorted(found.items()):
            if consumer is None and owner in foreign:
                raise Refused(
                    f"dead letter {number} is of {owner}, which {self.app.name} does not declare: it belongs to another "
                    f"application, or was removed from the code; if you mean it, add --consumer {owner}"
                )
            if consumer is not None and owner not in (consumer, name):
                raise NotThere(f"dead letter {number} is not of {name}; it is of {owner}: name that one")
        return database, sorted(set(found.values()))

    def declares(self, database: Database, name: str) -> bool:
        """Returns whether the application declares the consumer with this full name, under its present or a former name."""
        known = by_name(database.ask(recorded(database.store.admin.table)), name)
        names = {name} if known is None else known.names
        return any(names.intersection(self.names(one)) for one in self.app.declared())

    def place(self, consumer: str | None, service: str | None, what: str) -> tuple[Database, str | None]:
        """Returns the one place for a change. Raises ConfigError if ``what`` could be in several."""
        return _only(self.places(consumer, service), what)

    def broker(self, service: Service) -> Broker:
        """Returns the broker, as the service's consumers use it."""
        settings = self.app.settings[service.name]
        url = need_broker(settings)
        if url not in self._brokers:
            self._brokers[url] = open_broker(url)
        broker = self._brokers[url]
        return broker.grouped(self._store(settings.database_url, service.schema)) if settings.database_url else broker

    def has_positions(self, service: Service) -> bool:
        """Returns False if the service's broker keeps queues, and no log. Asks the broker nothing."""
        return not self.app.settings[service.name].broker_url or self.broker(service).features.positions

    def group(self, consumer: Consumer) -> str:
        """Returns the name of the consumer's group, which stays when the consumer is renamed."""
        try:
            row = self.recorded(consumer.service, *self.names(consumer))
        except (ConfigError, StoreUnavailable) as error:
            if consumer.aliases and not isinstance(error, WrongTables):  # only the database knows its first name
                raise
            row = None
        return self.app.full_name(consumer) if row is None or row.loop else row.group

    def answering_broker(self, service: Service) -> Broker:
        """Returns the broker after it has answered. Raises PublishError if it does not answer within two seconds."""
        broker = self.broker(service)
        if broker.url not in self._silent:
            self._silent[broker.url] = None
            try:
                broker.ping(_PING_S)
            except PublishError as error:
                self._silent[broker.url] = error
        if (silent := self._silent[broker.url]) is not None:
            raise silent
        return broker

    def broker_or_none(self, service: Service) -> Broker | None:
        """Returns the broker, or None if it is not configured or does not answer within two seconds."""
        try:
            return self.answering_broker(service)
        except (ConfigError, PublishError):
            return None

    def broker_of(self, consumer: str) -> Broker | None:
        """Returns what ``broker_or_none`` does, for the service of a consumer's full name. None for other applications."""
        if (declared := self.declared(consumer)) is not None:
            return self.broker_or_none(declared.service)
        return next((self.broker_or_none(one) for one in self.app.services if consumer.startswith(self.prefix(one))), None)

    def consumer(self, name: str) -> tuple[Service, str]:
        """Returns the service of a consumer, and the consumer's full name with the group prefix.

        ``name`` may be the full name, which tables and findings show, or the name in the code. ``stock`` is enough if only
        one service has a consumer of that name. A consumer that was removed from the code is found by its rows. Raises
        ConfigError if there is no such consumer.
        """
        declared = [(one, self.app.full_name(one)) for one in self.app.declared()]
        found = [(one, full) for one, full in declared if name in (full, one.name)]
        found = found or [(one, full) for one, full in declared if name == one.short_name]
        if len(found) > 1:
            names = ", ".join(full for _, full in found)
            raise ConfigError(f"several services have a consumer {name!r}; write which: {names}")
        for one, full in found:
            known = self.recorded(one.service, *self.names(one)) or self.loop(one.service, one.name)
            return one.service, full if known is None else known.name
        for service in self.app.services:
            for full in (name, self.app.settings[service.name].group_prefix + name):
                if full.startswith(self.prefix(service)) and (known := self.recorded(service, full)) is not None:
                    return service, known.name
            if self.loop(service, name) is not None:
                return service, name
        there = ", ".join(full for _, full in declared) or "none"
        raise ConfigError(f"{self.app.name} has no consumer {name!r}, and none of that name has run; write one of: {there}")

    def recorded(self, service: Service, *names: str) -> Recorded | None:
        """Returns the database's record of the consumer with one of these full names, present or former."""
        database = self.database(service)
        return by_name(database.ask(recorded(database.store.admin.table)), *names)

    def loop(self, service: Service, name: str) -> Recorded | None:
        """Returns the record of a consumer that only ``inbox.add`` has used. Its name never has a group prefix."""
        known = self.recorded(service, name) if name.startswith(f"{service.name}.") else None
        return known if known is not None and known.loop else None

    def names(self, consumer: Consumer) -> list[str]:
        """Returns the full name of a consumer, and its former names (``aliases``)."""
        prefix = self.app.settings[consumer.service.name].group_prefix
        return [prefix + consumer.name, *consumer.former_names(prefix)]

    def declared(self, name: str) -> Consumer | None:
        """Returns the consumer of that full name, present or former, as the code declares it today."""
        found = [one for one in self.app.declared() if name in self.names(one)]
        return next((one for one in found if self.app.full_name(one) == name), found[0] if found else None)

    def renew(self) -> None:
        """Forgets which brokers have answered, the names of consumers, and connections that were lost. Call it before a kept
        Console is used again."""
        self._silent.clear()
        self._stored_names.clear()
        for key, database in list(self._databases.items()):
            try:
                database.connection.execute(database.store.admin.sql("select 1"))
            except Exception as error:
                self._databases.pop(key).connection.close()
                while self._brokers:  # those without groups of their own have a connection to that database too
                    self._brokers.popitem()[1].close()
                if fault_of(error) is None:
                    raise

    def close(self) -> None:
        for database in self._databases.values():
            database.connection.close()
        for broker in self._brokers.values():
            broker.close()


def _only(found: list[tuple[Database, str | None]], what: str) -> tuple[Database, str | None]:
    if len(found) > 1:
        names = ", ".join(database.name for database, _ in found)
        raise ConfigError(f"{what} is ambiguous: the services have databases of their own; add --service ({names})")
    return found[0]


@contextmanager
def console(app: str | None, flags: dict[str, Any] | None = None) -> Iterator[Console]:
    """Loads the application, and closes its databases and brokers at the end of the block."""
    found = Console(load(app_name(app), flags), _COMMAND_LIMIT_S)
    try:
        yield found
    finally:
        found.close()


def actor(by: str | None, reason: str) -> Actor:
    return Actor(by or os_user(), reason)
