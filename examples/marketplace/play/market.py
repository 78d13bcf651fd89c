"""One marketplace from its empty databases to its removal, with what cases do to it and ask it."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.orm import Session

from .. import analytics, catalogue, delivery, inventory, orders, payments
from .outside import Outside
from .processes import Processes

TABLES = {
    "orders": orders.Base,
    "inventory": inventory.Base,
    "payments": payments.Base,
    "delivery": delivery.Base,
    "catalogue": catalogue.Base,
    "analytics": analytics.Base,
}
SHELVES = {"tomaquet-rosa": 120, "carbasso": 80, "formatge-curat": 5, "formatge-fresc": 30, "vi-crianca": 200}
PACKAGE = orders.__name__.rpartition(".")[0]
APP = f"{PACKAGE}.play.mortal"
PATIENCE_S = 120.0


class Market:
    """`database` and `broker` are URLs of servers; without them the marketplace lives in files. `run` begins all names."""

    def __init__(self, run: str, folder: Path, database: str | None, broker: str | None) -> None:
        self.run, self.folder, self.embedded = run, folder, broker is None
        self.topics: list[str] = []
        self.server = make_url(database).set(drivername="postgresql+psycopg") if database else None
        self.urls = {name: self.url_of(name) for name in (*TABLES, "again")}
        self.engines = {name: create_engine(url, pool_pre_ping=True) for name, url in self.urls.items()}
        self.outside = Outside()
        self.stock_api = f"unix:{folder}/stock.sock"
        self.api = httpx.Client(base_url="http://api", transport=httpx.HTTPTransport(uds=f"{folder}/api.sock"), timeout=10)
        self.environ = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")} | {
            "MARKETPLACE": run,
            "MARKETPLACE_DEATHS": str(folder),
            "GATEWAY_URL": self.outside.url,
            "MAPS_URL": self.outside.url,
            "BOTHENDS_BROKER_URL": broker or f"embedded:///{folder}/events.db",
            "BOTHENDS_GROUP_PREFIX": f"{run}-",
            "BOTHENDS_RUNTIME_DIR": str(folder),
            **{f"BOTHENDS_{name.upper()}_DATABASE_URL": url for name, url in self.urls.items()},
        }
        self.processes = Processes(
            {
                "api": ["uvicorn", f"{PACKAGE}.api:app", "--uds", f"{folder}/api.sock"],
                "stock-api": [f"{PACKAGE}.play.lost_answers", self.stock_api],
                **{name: ["bothends", "run", APP, "--service", name] for name in TABLES},
                "couriers": [f"{PACKAGE}.couriers"],
                "again": ["bothends", "relay", APP, "--service", "again"],
            },
            self.environ,
            folder,
        )

    def url_of(self, service: str) -> str:
        if self.server is None:
            return f"sqlite:///{self.folder}/{service}.db"
        return self.server.set(database=f"{self.run}_{service}").render_as_string(hide_password=False)

    def open(self) -> None:
        """Makes the databases, the tables of the services and of bothends, and the topics. Then starts the processes."""
        if self.server is not None:
            for name in self.urls:
                self.on_server(f'create database "{self.run}_{name}"')
        for name, base in TABLES.items():
            base.metadata.create_all(self.engines[name])
        self.bothends("schema", "apply")
        self.topics = self.bothends("topics", "create")["created"]
        self.processes.start()
        for event in ("ready", "running"):  # its first process, and then all; a slow start is not the first case's fault
            for name in TABLES:
                self.wait_for_log(name, event)

    def wait_for_log(self, service: str, event: str) -> None:
        log = self.folder / f"{service}.log"
        if not until(lambda: f'"event":"{event}"'.encode() in log.read_bytes()):
            raise RuntimeError(f"{service} does not start; see {log}")

    def close(self) -> None:
        """Stops the processes, and removes what is on servers. The files in the folder stay."""
        self.processes.stop()
        try:
            if self.topics and not self.embedded:
                self.bothends("topics", "delete", *self.topics, "--yes")
        finally:
            for engine in self.engines.values():
                engine.dispose()
            if self.server is not None:
                for name in self.urls:  # not WITH (FORCE), which an ordinary role may not use while autovacuum is there
                    self.on_server(
                        "select pg_terminate_backend(pid) from pg_stat_activity "
                        f"where datname = '{self.run}_{name}' and usename = session_user"
                    )
                    self.on_server(f'drop database if exists "{self.run}_{name}"')
        self.outside.shutdown()
        self.outside.server_close()
        self.api.close()

    def on_server(self, statement: str) -> None:
        assert self.server is not None
        engine = create_engine(self.server, isolation_level="AUTOCOMMIT")
        with engine.connect() as connection:
            connection.execute(text(statement))
        engine.dispose()

    def bothends(self, *arguments: str) -> Any:
        """Runs a command of bothends, and returns what it prints with `--json`."""
        command = [sys.executable, "-m", "bothends", *arguments, "--app", APP, "--json"]
        done = subprocess.run(command, env=self.environ, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"bothends {' '.join(arguments)}: {done.stderr}")
        return json.loads(done.stdout)

    def deliver_again(self, consumer: str) -> None:
        """Puts a consumer back to the first message, as if no acknowledgement had ever reached the broker."""

        def reset() -> bool:
            try:
                self.bothends("consumers", "reset", consumer, "--to", "earliest", "--yes")
            except RuntimeError:  # the broker may take the stopped worker for alive, for some seconds
                return False
            return True

        with self.processes.without(consumer.partition(".")[0]):
            if not until(reset):
                raise RuntimeError(f"the position of {consumer} cannot be set")
        self.settle()

    def settle(self) -> None:
        """Waits until every event is published and handled."""

        def waiting() -> Any:
            numbers = self.bothends("status")
            queues = [o["waiting"] for o in numbers["outboxes"]] + [c["lag"] + c["parked"] for c in numbers["consumers"]]
            return sum(queues)

        if left := until(waiting, (0).__eq__):
            raise RuntimeError(f"{left} events or messages still wait; the logs of the services say why")

    @contextmanager
    def without_database(self, service: str) -> Iterator[None]:
        """Makes a service's database unavailable during the block."""
        if self.server is None:
            with self.engines[service].connect() as connection:
                connection.exec_driver_sql("begin exclusive")
                yield
            return
        name = f"{self.run}_{service}"
        self.on_server(f'alter database "{name}" allow_connections false')
        self.on_server(f"select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}'")
        yield
        self.on_server(f'alter database "{name}" allow_connections true')

    def session(self, service: str) -> Session:
        return Session(self.engines[service])

    def request(self, method: str, path: str, **arguments: Any) -> dict[str, str]:
        """Asks the API of orders until it answers: it may have been killed just now."""

        def answered() -> httpx.Response | None:
            try:
                answer = self.api.request(method, path, **arguments)
            except httpx.TransportError:
                return None
            return None if answer.is_server_error else answer

        answer = until(answered)
        if answer is None:
            raise RuntimeError(f"the API does not answer; see {self.folder / 'api.log'}")
        order: dict[str, str] = answer.raise_for_status().json()
        return order

    def order(self, order_id: str, product: str, quantity: int, cents: int, city: str = "girona") -> None:
        lines = [{"product": product, "quantity": quantity, "cents": cents}]
        self.request("PUT", f"/orders/{order_id}", params={"customer": "anna", "city": city}, json=lines)


def until(look: Callable[[], Any], wanted: Callable[[Any], object] = bool) -> Any:
    """Looks until the answer is as wanted, for two minutes at most. Returns the last answer."""
    end = time.monotonic() + PATIENCE_S
    while True:
        found = look()
        if wanted(found) or time.monotonic() > end:
            return found
        time.sleep(0.05)
