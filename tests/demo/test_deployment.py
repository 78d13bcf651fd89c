"""Where a run lives: its names, its environment, and that nothing of it stays."""

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from bothends.demo import names
from bothends.demo.deployment import DemoDeployment, sweep
from bothends.demo.proxies import TcpAddress
from bothends.stores.postgresql.wal.pgoutput import PgOutputDecoder
from bothends.stores.postgresql.wal.replication import ReplicationConnection
from bothends.stores.postgresql.wal.slots import ReplicationSlotSteps, publication_of
from bothends.stores.steps import Sql, run
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow


def test_names_of_runs_differ_and_fit_a_group_prefix() -> None:
    runs = {names.new_run() for _ in range(50)}
    assert len(runs) == 50
    assert all(len(f"{run}-") <= 20 and re.fullmatch(r"demo-[0-9a-f]{8}", run) for run in runs)
    assert names.schema_of("demo-1a", "orders") == "demo_1a_orders"
    assert names.topic_of("demo-1a", "orders") == "demo-1a.orders"


def test_every_service_has_a_database_of_its_own(tmp_path: Path) -> None:
    deployment = DemoDeployment("demo-1a", tmp_path)
    assert len({deployment.database_of(service) for service in names.SERVICES}) == 4
    assert deployment.embedded_broker
    assert deployment.broker_url == f"embedded:///{tmp_path}/log.db"
    assert deployment.lock_files("broker") == [tmp_path / "log.db"]
    assert len(deployment.lock_files("database")) == 4


def test_servers_have_no_lock_files(tmp_path: Path) -> None:
    deployment = DemoDeployment("demo-1a", tmp_path, "postgresql://a@db/x", "kafka://k:9092")
    assert (deployment.lock_files("broker"), deployment.lock_files("database")) == ([], [])
    assert not deployment.embedded_broker


def test_processes_get_the_proxies_addresses_and_the_demo_the_servers(tmp_path: Path) -> None:
    deployment = DemoDeployment("demo-1a", tmp_path, "postgresql://a@db:5433/x", "kafka://k:9092")
    proxies = {"database": TcpAddress("127.0.0.1", 4001), "broker": TcpAddress("127.0.0.1", 4002)}
    environ = deployment.environ(proxies)
    for service in names.SERVICES:
        assert environ[f"BOTHENDS_{service.upper()}_DATABASE_URL"] == "postgresql://a@127.0.0.1:4001/x"
    assert environ["BOTHENDS_BROKER_URL"] == "kafka://127.0.0.1:4002"
    assert environ["BOTHENDS_GROUP_PREFIX"] == "demo-1a-"
    assert deployment.database_of("orders") == "postgresql://a@db:5433/x"
    assert deployment.broker_url == "kafka://k:9092"


def test_a_long_folder_leaves_the_sockets_where_they_are(tmp_path: Path) -> None:
    deployment = DemoDeployment("demo-1a", tmp_path / ("x" * 60))
    assert "BOTHENDS_RUNTIME_DIR" not in deployment.environ({})


def test_preparing_twice_changes_nothing(fresh_deployment: DemoDeployment) -> None:
    fresh_deployment.prepare()
    assert fresh_deployment.sums() == {}
    assert fresh_deployment.broker.topic(fresh_deployment.topics["orders"]).partitions == 8


@pytest.fixture
def on_servers(tmp_path: Path, pg_database: str, kafka_url: str) -> Iterator[DemoDeployment]:
    with closing(DemoDeployment(names.new_run(), tmp_path, pg_database, kafka_url)) as deployment:
        yield deployment


def logs_of(deployment: DemoDeployment) -> set[str]:
    """Makes the slots and publications of the orders' outbox, as relays do; the slots' names."""
    connection = deployment.store("orders").connect()
    made: set[str] = set()
    for messages in (False, True):
        steps = ReplicationSlotSteps(deployment.schema_of("orders"), messages=messages)
        run(steps.publish(), connection)
        made.add(run(steps.name(), connection))
    for slot in made:
        connection.execute(Sql("select pg_create_logical_replication_slot(:slot, 'pgoutput')", {"slot": slot}))
    connection.close()
    return made


def test_nothing_stays_on_servers_and_others_are_left_alone(on_servers: DemoDeployment, pg_database: str) -> None:
    other = DemoDeployment(names.new_run(), on_servers.folder, pg_database, on_servers.broker_url)
    on_servers.prepare()
    other.prepare()
    logs_of(on_servers)
    theirs = logs_of(other)
    on_servers.remove()
    with psycopg.connect(pg_database) as db:
        left = {row[0] for row in db.execute("select nspname from pg_namespace where nspname like 'demo%'").fetchall()}
        kept = {
            row[0]
            for row in db.execute("select slot_name from pg_replication_slots where database = current_database()").fetchall()
        }
        published = {row[0] for row in db.execute("select pubname from pg_publication").fetchall()}
    assert left == {other.schema_of(service) for service in names.SERVICES}
    assert kept == theirs
    assert published == {publication_of(other.schema_of("orders"), messages=messages) for messages in (False, True)}
    until(lambda: on_servers.broker.topic(on_servers.topics["orders"]).state == "missing")
    assert other.broker.topic(other.topics["orders"]).state == "ok"
    other.remove()
    other.close()


def slots(url: str) -> set[str]:
    with psycopg.connect(url) as db:
        return {
            row[0]
            for row in db.execute("select slot_name from pg_replication_slots where database = current_database()").fetchall()
        }


def end(deployment: DemoDeployment) -> None:
    """What the server sees of a run that is killed; waits until it has seen it."""
    assert deployment.database
    with psycopg.connect(deployment.database) as db:
        ended = db.execute(
            "select pg_terminate_backend(pid, %s) from pg_stat_activity where application_name = %s",
            [int(HANG_S * 1000), f"bothends {deployment.run}"],
        )
        assert ended.fetchall() == [(True,)]


def test_slots_of_runs_that_were_killed_are_swept(on_servers: DemoDeployment, pg_database: str) -> None:
    """Not those of a run that goes on, nor what others have in the same database, nor one that is read."""
    other = DemoDeployment(names.new_run(), on_servers.folder, pg_database)
    on_servers.prepare_databases()
    other.prepare_databases()
    mine, theirs = logs_of(on_servers), logs_of(other)
    with psycopg.connect(pg_database, autocommit=True) as db:
        db.execute("create schema demo_shop")
        db.execute("select pg_create_logical_replication_slot('be_somebody_else', 'pgoutput')")
    assert sweep(pg_database) == []
    end(on_servers)
    assert set(sweep(pg_database)) == mine
    assert slots(pg_database) == theirs | {"be_somebody_else"}
    read = min(theirs)
    end(other)
    reader = ReplicationConnection(pg_database, "still reading")
    reader.start(read, 0, "any", PgOutputDecoder("", messages=True, covers=None))
    until(lambda: reader.answer() is not None)
    assert set(sweep(pg_database)) == theirs - {read}
    reader.close()
    other.close()


def test_removing_what_was_never_made_is_fine(on_servers: DemoDeployment) -> None:
    on_servers.remove()


def test_one_database_url_serves_all_services_in_schemas(on_servers: DemoDeployment) -> None:
    on_servers.prepare_databases()
    for service in names.SERVICES:
        with on_servers.connected(service) as db:
            assert on_servers.shops[service].tables
            assert urlsplit(on_servers.database_of(service)).path == urlsplit(on_servers.database or "").path
            for table in on_servers.shops[service].tables:
                db.execute(f'select * from "{on_servers.schema_of(service)}".{table}')  # type: ignore[arg-type]
