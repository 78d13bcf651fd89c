"""The databases, topics and files of one run: SQLite files and a log file in a folder, or schemas and topics on servers.

Objects on shared servers have the run's name, and ``remove`` deletes them.

A run also drops the replication slots that killed runs have left on a PostgreSQL server. Their schemas and topics do no harm,
but an unused slot makes the server keep its write-ahead log for ever.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from bothends.base.codecs import manifests
from bothends.base.config.urls import SCHEMES
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, queues_for
from bothends.demo import names
from bothends.demo.audit import DemoProductTotals
from bothends.demo.money import ZERO
from bothends.demo.proxies import TcpAddress
from bothends.demo.shop import Connection, DemoShopTables, open_database
from bothends.stores import Store, open_store
from bothends.stores import schema as tables
from bothends.stores.postgresql.wal.slots import ReplicationSlotSteps
from bothends.stores.steps import Sql, run

_SCHEMA = f"^demo_[0-9a-f]{{8}}_({'|'.join(names.SERVICES)})$"
_RUN = len("demo-") + 8
_SCHEMAS_MAX = 1000
PARTITIONS = 8
_FREE_MAX = 10
_DEFAULT_PORTS = {"postgresql": 5432} | {name: scheme.port for name, scheme in SCHEMES.items() if scheme.port}


def open_liveness_connection(url: str, run_name: str) -> Any:
    """Opens a PostgreSQL connection named after the demo run, to mark the run as alive. While it is open, other runs do not
    drop this run's replication slots."""
    return open_store(url).connect(name=_application_name(run_name))


def _application_name(run_name: str) -> str:
    return f"bothends {run_name}"


def sweep(url: str) -> list[str]:
    """Drops unused slots of ended runs in this database, and returns their names."""
    import psycopg

    dropped = []
    with contextlib.closing(open_store(url).connect(name="bothends demo")) as connection:
        for slot in _left(connection):
            with contextlib.suppress(psycopg.Error):  # no permission, or another process uses or drops it now
                connection.execute(Sql("select pg_drop_replication_slot(:slot)", {"slot": slot}))
                dropped.append(slot)
    return dropped


def _left(connection: Any) -> list[str]:
    """Returns the names of the inactive replication slots that belong to demo runs that have ended."""
    result = connection.execute(
        Sql(
            "select slot_name::text from pg_replication_slots where database = current_database() and not active "
            "and starts_with(slot_name, 'be_')"
        )
    )
    idle = {slot for (slot,) in result.rows}
    if not idle:
        return []
    sessions = connection.execute(Sql("select application_name from pg_stat_activity where datname = current_database()"))
    present = {name for (name,) in sessions.rows}
    schemas = connection.execute(
        Sql(f"select nspname::text from pg_namespace where nspname ~ :ours order by 1 limit {_SCHEMAS_MAX}", {"ours": _SCHEMA})
    )
    ended = [schema for (schema,) in schemas.rows if _application_name(schema[:_RUN].replace("_", "-")) not in present]
    ended_slots = [
        run(ReplicationSlotSteps(schema, messages=messages).name(), connection)
        for schema in ended
        for messages in (False, True)
    ]
    return [slot for slot in ended_slots if slot in idle]


def address_of(url: str) -> TcpAddress | None:
    """Returns the server's address in ``url``. None if there are several, or none (a socket or a file)."""
    try:
        parts = urlsplit(url)
        host = parts.hostname
        port = parts.port
    except ValueError:
        return None
    if not host or "," in parts.netloc or parts.scheme not in _DEFAULT_PORTS:
        return None
    return TcpAddress(host, port or _DEFAULT_PORTS[parts.scheme])


def moved(url: str, to: TcpAddress) -> str:
    """Returns ``url`` with another host and port. User, path and parameters stay."""
    parts = urlsplit(url)
    user, at, _ = parts.netloc.rpartition("@")
    return parts._replace(netloc=f"{user}{at}{to.host}:{to.port}").geturl()


@dataclass
class DemoDeployment:
    """The databases, topics and files of one demo run. ``database`` and ``broker_url`` are URLs of servers; without them, files
    in ``folder`` are used."""

    run: str
    folder: Path
    database: str | None = None
    broker_url: str = ""
    embedded_broker: bool = False
    relay_source: str = "auto"
    """Where relays read events from. With ``message``, producers and consumers write them to the write-ahead log, not to a
    table."""
    outbox_keep: bool = False
    """Whether the services keep what they have published, and send manifests."""

    def __post_init__(self) -> None:
        if not self.broker_url:
            self.embedded_broker = True
            self.broker_url = f"embedded:///{self.log_file}"
        self.topics = {name: names.topic_of(self.run, name) for name in names.TOPICS}
        self.shops = {service: DemoShopTables(self.run, service) for service in names.SERVICES}
        self.groups = {consumer: f"{self.run}-{consumer}" for consumer in names.CONSUMERS}
        self._broker: Broker | None = None
        self._stores: dict[str, Store] = {}
        self._presence: Any = None
        self._is_ready = False

    @property
    def log_file(self) -> Path:
        return self.folder / "log.db"

    def file_of(self, service: str) -> Path:
        return self.folder / f"{service}.db"

    def database_of(self, service: str) -> str:
        return self.database or f"sqlite:///{self.file_of(service)}"

    def schema_of(self, service: str) -> str:
        return names.schema_of(self.run, service)

    def environ(self, proxies: Mapping[str, TcpAddress]) -> dict[str, str]:
        """Returns the environment for every process of the run. Other BOTHENDS variables of this process are left out."""
        environ = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")}
        for service in names.SERVICES:
            url = self.database_of(service)
            if "database" in proxies:
                url = moved(url, proxies["database"])
            environ[f"BOTHENDS_{service.upper()}_DATABASE_URL"] = url
        broker = moved(self.broker_url, proxies["broker"]) if "broker" in proxies else self.broker_url
        environ |= {
            "BOTHENDS_BROKER_URL": broker,
            "BOTHENDS_GROUP_PREFIX": f"{self.run}-",
            "BOTHENDS_LOG_FORMAT": "json",
            "BOTHENDS_LOG_COUNTS_S": "1",
            "BOTHENDS_RELAY_SOURCE": self.relay_source,
            "DEMO_RUN": self.run,
            "DEMO_OUTBOX_KEEP": "1" if self.outbox_keep else "",
        }
        if len(str(self.folder / "run")) <= 60:  # it holds sockets, whose paths have a maximum length
            environ["BOTHENDS_RUNTIME_DIR"] = str(self.folder / "run")
        return environ

    @property
    def broker(self) -> Broker:
        """The broker, connected without a proxy."""
        if self._broker is None:
            self._broker = open_broker(self.broker_url)
        return self._broker

    def broker_of(self, consumer: str) -> Broker:
        """Returns the broker as this consumer's workers use it, so that it knows their positions."""
        return self.broker.grouped(self.store(consumer.partition(".")[0]))

    def connect(self, service: str) -> Connection:
        """Opens a connection to the service's database, without a proxy and in autocommit."""
        return open_database(self.database_of(service))

    @contextlib.contextmanager
    def connected(self, service: str) -> Iterator[Connection]:
        with contextlib.closing(self.connect(service)) as db:
            yield db

    def store(self, service: str) -> Store:
        if service not in self._stores:
            self._stores[service] = open_store(self.database_of(service), self.schema_of(service))
        return self._stores[service]

    def prepare(self) -> None:
        """Creates the tables of bothends, the application's tables, and the topics."""
        self.folder.joinpath("run").mkdir(mode=0o700, exist_ok=True)
        self.prepare_databases()
        for topic in self.topics.values():
            self.broker.create_topic(topic, PARTITIONS)
            if self.outbox_keep:
                self.broker.create_topic(manifests.topic_for(topic), 1)
        self._is_ready = True
        for consumer, group in self.groups.items():
            topic = self.topics[names.CONSUMERS[consumer]]
            if (queues := queues_for(self.broker_of(consumer), topic)) is not None:
                queues.create(group, topic)
                if self.outbox_keep:
                    queues.create(manifests.group_for(group), manifests.topic_for(topic))

    def prepare_databases(self) -> None:
        if self.database is not None and self._presence is None:
            self._presence = open_liveness_connection(self.database, self.run)
        for service in names.SERVICES:
            tables.apply(self.store(service))
            if self.relay_source == "message":
                self._keep_messages(service)
            with self.connected(service) as db:
                self.shops[service].create_tables(db)

    def _keep_messages(self, service: str) -> None:
        """Creates the replication slot, so that producers may start before the relays do."""
        with contextlib.closing(self.store(service).connect(name="bothends demo")) as connection:
            run(ReplicationSlotSteps(self.schema_of(service), messages=True).prepare(), connection)

    def sums(self) -> dict[str, DemoProductTotals]:
        """Reads the units from the inventory's database, and the revenue from that of analytics."""
        with self.connected("inventory") as db:
            units = self.shops["inventory"].units(db)
        with self.connected("analytics") as db:
            revenue = self.shops["analytics"].revenue(db)
        return {p: DemoProductTotals(units.get(p, 0), revenue.get(p, ZERO)) for p in units.keys() | revenue.keys()}

    def remove(self) -> None:
        """Deletes the schemas and topics on servers. Files in ``folder`` stay."""
        if not self.embedded_broker:
            if self._is_ready:
                self._remove_groups()
            for topic in self.topics.values():
                self.broker.delete_topic(topic)
                if self.outbox_keep:
                    self.broker.delete_topic(manifests.topic_for(topic))
        if self.database is not None:
            from psycopg.sql import SQL, Identifier

            self.remove_logs()
            with self.connected("orders") as db:
                assert not isinstance(db, sqlite3.Connection)
                for service in names.SERVICES:
                    db.execute(SQL("drop schema if exists {} cascade").format(Identifier(self.schema_of(service))))

    def _remove_groups(self) -> None:
        """Deletes the consumers' queues and, for brokers without native consumer groups, the records of which database each
        group belongs to. Kafka's groups expire on their own."""
        for consumer, group in self.groups.items():
            if (broker := self.broker_of(consumer)) is not self.broker or not broker.features.positions:
                broker.forget(group)
                if self.outbox_keep:
                    broker.forget(manifests.group_for(group))

    def remove_logs(self) -> None:
        """Drops only the run's replication slots and publications. Also called with ``--keep``, since an unused slot fills the
        server's disk."""
        if self.database is not None:
            for service in names.SERVICES:
                self._remove_log(service)

    def _remove_log(self, service: str) -> None:
        """Drops the slots and publications of this run's relays.

        The relays have ended, but a server may notice the end of a killed one late. So a slot that is still in use is freed
        first.
        """
        from psycopg.errors import ObjectInUse

        with contextlib.closing(self.store(service).connect(name="bothends demo")) as connection:
            for messages in (False, True):
                steps = ReplicationSlotSteps(self.schema_of(service), messages=messages)
                slot = run(steps.name(), connection)
                for _ in range(_FREE_MAX):
                    run(steps.free(slot), connection)  # waits for at most a second
                    with contextlib.suppress(ObjectInUse):
                        run(steps.drop(slot), connection)
                        break
                run(steps.drop_publication(), connection)

    def close(self) -> None:
        if self._broker is not None:
            self._broker.close()
            self._broker = None
        if self._presence is not None:
            self._presence.close()
            self._presence = None

    def lock_files(self, what: str) -> list[Path]:
        """Returns the SQLite files whose write lock makes the broker or the database unavailable. Empty if it is a server."""
        if what == "broker":
            return [self.log_file] if self.embedded_broker else []
        return [self.file_of(service) for service in names.SERVICES] if self.database is None else []
