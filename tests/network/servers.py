"""PostgreSQL and the brokers on hosts of a test's own network, from the programs that ``scripts/services`` installs.

They listen on all addresses of their host, which nothing outside that network can reach.
"""

import contextlib
import os
import sys
from collections.abc import Callable
from pathlib import Path

import psycopg

from tests.network.hosts import SUBNET, Host, Network
from tests.waiting import until

sys.path.append(str(Path(__file__).parents[2] / "scripts"))

from serving.kafka import Kafka
from serving.postgresql import PostgreSQL
from serving.rabbitmq import RabbitMQ
from serving.redis import Redis

_POSTGRESQL = PostgreSQL("postgresql", 5432, "")
_SETTINGS = "listen_addresses = '*'\nwal_level = logical\nfsync = off\nshared_buffers = 32MB\n"


class Database:
    """A PostgreSQL server with default TCP settings. With ``primary``, it is that server's synchronous standby.

    The test reaches it through its Unix socket, which no fault of the network affects.
    """

    def __init__(self, network: Network, name: str, primary: Database | None = None) -> None:
        self.host, self._home = network.host(name), network.folder / name
        owner, programs, data = _POSTGRESQL.as_owner(), _POSTGRESQL.bin(), self._home / "data"
        self._home.mkdir()
        os.chown(self._home, owner["user"], owner["group"])
        as_owner = ("setpriv", f"--reuid={owner['user']}", f"--regid={owner['group']}", "--clear-groups")
        env = {"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8"}
        if primary:
            source = f"--dbname=host={primary.host.name} user=postgres"
            self.host.run(*as_owner, programs / "pg_basebackup", source, "-RN", "--checkpoint=fast", "-D", data, env=env)
        else:
            self.host.run(*as_owner, programs / "initdb", "--no-sync", "-U", "postgres", "-A", "trust", data, env=env)
            _append(data / "pg_hba.conf", f"host all all {SUBNET} trust\nhost replication all {SUBNET} trust\n")
            _append(data / "postgresql.conf", _SETTINGS)
        self.host.start(*as_owner, programs / "postgres", "-D", data, "-k", self._home, env=env)
        self.connection = until(self._connect, said=self.host.log)
        if primary:
            primary.connection.execute("alter system set synchronous_standby_names = '*'")
            primary.connection.execute("select pg_reload_conf()")
            until(lambda: primary.rows("select 1 from pg_stat_replication where sync_state = 'sync'"), said=self.host.log)

    def _connect(self) -> psycopg.Connection | None:
        with contextlib.suppress(psycopg.OperationalError):  # it is still starting
            return psycopg.connect(host=str(self._home), port=5432, user="postgres", dbname="postgres", autocommit=True)

    def rows(self, query: str, *values: object) -> list[tuple]:
        return self.connection.execute(query, values or None).fetchall()

    def close(self) -> None:
        self.connection.close()


def _append(path: Path, text: str) -> None:
    path.write_text(path.read_text() + text)


def _wait_for_port(host: Host, port: int) -> None:
    until(lambda: host.run("sh", "-c", f"sleep 0.2; ss -Hltn sport = {port}"), said=host.log)


def _redis(host: Host, home: Path) -> str:
    host.start(Redis.program, "--dir", home, "--protected-mode", "no", "--appendonly", "yes", "--save", "")
    _wait_for_port(host, 6379)
    return f"redis://{host.name}:6379"


class _Kafka(Kafka):
    memory = ("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    home = Path()


def _kafka(host: Host, home: Path) -> str:
    kafka, properties = _Kafka(), home / "server.properties"
    kafka.home = home
    properties.write_text(
        kafka.configuration()
        + "listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://127.0.0.1:19093\n"
        + f"advertised.listeners=PLAINTEXT://{host.name}:9092\n"
    )
    host.run(*kafka.command("kafka.tools.StorageTool", "format", "-t", kafka.cluster_id, "-c", properties))
    host.start(*kafka.command("kafka.Kafka", properties))
    _wait_for_port(host, 9092)
    return f"kafka://{host.name}:9092"


class _RabbitMQ(RabbitMQ):
    home = Path()


def _rabbitmq(host: Host, home: Path) -> str:
    rabbitmq = _RabbitMQ()
    rabbitmq.home = home
    (home / "rabbitmq.conf").write_text("listeners.tcp.1 = 0.0.0.0:5672\nloopback_users = none\n")
    (home / "plugins").write_text("[].\n")
    host.start(rabbitmq.programs / "rabbitmq-server", env=rabbitmq.environment())
    _wait_for_port(host, 5672)
    return f"amqp://guest:guest@{host.name}:5672"


BROKERS: dict[str, Callable[[Host, Path], str]] = {"kafka": _kafka, "redis": _redis, "rabbitmq": _rabbitmq}
"""Each function starts a broker on a host, with its data in a folder, and returns its URL."""
