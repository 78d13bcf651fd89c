"""`bothends doctor` names each fault that is planted in a real server, and is silent without it. `bothends plan` adds up."""

import sqlite3
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from bothends import Service
from bothends.base.config.settings import Settings
from bothends.brokers.kafka.risks import topic_risks
from bothends.stores import open_store, schema_detection
from bothends.stores.schema_detection import columns_file
from tests.acceptance.servers import Server, servers
from tests.admin.shelf import Shelf
from tests.brokers.test_redis import Server as Redis
from tests.cli.conftest import SHOP, Cli
from tests.ports import reserved_port
from tests.stores.objects import columns_of, text_of
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.durable, pytest.mark.slow]


def rules(bothends: Cli, *options: str, status: int = 0) -> list[str]:
    risks = bothends.json("doctor", *options, status=status)["risks"]
    assert all(risk["what"] and risk["fix"] for risk in risks)
    return sorted(risk["rule"] for risk in risks)


def set_up(bothends: Cli) -> None:
    bothends("schema", "apply")
    bothends("topics", "create")


@pytest.fixture
def port() -> Iterator[int]:
    with reserved_port() as reserved:
        yield reserved


@pytest.fixture
def postgresql(bothends: Cli, pg_database: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[psycopg.Connection]:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", pg_database)
    set_up(bothends)
    with psycopg.connect(pg_database, autocommit=True) as connection:
        yield connection


def test_a_sound_application_shows_what_was_examined(bothends: Cli) -> None:
    set_up(bothends)
    assert bothends("doctor", "--strict").splitlines() == [
        "settings: ok",
        "database sqlite:///shop.db: ok",
        "broker embedded:///events.db: ok",
        "topic orders.events: ok",
        "consumer inventory.stock: ok",
        "0 errors, 0 warnings",
    ]


def test_missing_tables_hide_no_other_risk(bothends: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOTHENDS_BROKER_ULR", "x")
    assert rules(bothends, status=1) == ["topic", "unknown-variable", "unusable"]


def test_servers_that_do_not_answer_are_errors_without_secrets(
    bothends: Cli,
    monkeypatch: pytest.MonkeyPatch,
    nobody: str,
) -> None:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", f"postgresql://shop:hunter%402@{nobody}/shop")
    monkeypatch.setenv("BOTHENDS_BROKER_URL", f"redis://:hunter%402@{nobody}")
    assert rules(bothends, status=1) == ["unusable", "unusable"]
    assert "hunter" not in bothends.out + bothends.err


def test_what_the_application_prints_stays_out_of_the_json(bothends: Cli, project: Path) -> None:
    (project / "shop.py").write_text(SHOP + 'print("settings loaded")')
    assert rules(bothends, status=1) == ["topic", "unusable"]
    assert "settings loaded" in bothends.err


def test_a_question_that_the_database_denies_is_a_finding(
    bothends: Cli,
    postgresql: psycopg.Connection,
    pg_database: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    role = f"poor_{uuid.uuid4().hex[:12]}"
    postgresql.execute(f"create role {role} login")
    try:
        monkeypatch.setenv("BOTHENDS_DATABASE_URL", pg_database.replace("postgres@", f"{role}@"))
        [risk] = bothends.json("doctor", status=1)["risks"]
    finally:
        postgresql.execute(f"drop role {role}")
    assert risk["what"] == "denied: permission denied for schema bothends"
    assert "--grants" in risk["fix"]


@pytest.mark.parametrize(
    ("limit", "declared", "setting", "said"),
    [
        (20, "", None, None),
        (20, "concurrency=30, ", None, "may need 40 connections (30 for handlers and 10 others in each)"),
        (20, "concurrency=30, ", 9, None),
        (14, "", None, "the role's limit is 14"),
    ],
)
def test_workers_that_may_need_more_connections_than_their_role_has(
    bothends: Cli,
    project: Path,
    pg_database: str,
    monkeypatch: pytest.MonkeyPatch,
    *,
    limit: int,
    declared: str,
    setting: int | None,
    said: str | None,
) -> None:
    (project / "shop.py").write_text(SHOP.replace("owner=", f"{declared}owner="))
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", pg_database)
    set_up(bothends)
    role = f"small_{uuid.uuid4().hex[:12]}"
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", pg_database.replace("postgres@", f"{role}@"))
    if setting is not None:
        monkeypatch.setenv("BOTHENDS_CONNECTIONS", str(setting))
    with psycopg.connect(pg_database, autocommit=True) as admin:
        admin.execute(f"create role {role} login connection limit {limit} in role pg_read_all_data, pg_write_all_data")
        try:
            risks = bothends.json("doctor", "--ignore", "fsync", "--ignore", "full-page-writes")["risks"]
        finally:
            admin.execute(f"drop role {role}")
    found = [risk for risk in risks if risk["rule"] == "connections"]
    assert [(said in risk["what"], "alter role" in risk["fix"]) for risk in found] == [(True, True)] * bool(said)


def test_warnings_fail_only_a_strict_run_and_can_be_accepted(bothends: Cli, project: Path) -> None:
    (project / "shop.py").write_text(
        SHOP.replace('owner="team-stock", retry=Retry(attempts=2, first_s=0.01, then="hold")', "at_most_once=True")
    )
    set_up(bothends)
    assert rules(bothends) == rules(bothends, "--strict", status=1) == ["at-most-once", "owner"]
    assert bothends("doctor", "--strict", "--ignore", "owner", "--ignore", "at-most-once").endswith("2 ignored\n")


@pytest.mark.parametrize(
    ("timeout", "effects", "stop_s", "found"),
    [
        ("timeout_s=60, ", True, 20, ["stop-timeout"]),
        ("timeout_s=60, ", True, 60, []),
        ("timeout_s=60, ", False, 20, []),
        ("", True, 20, ["stop-timeout"]),
        ("", True, 30, []),
    ],
)
def test_a_call_that_may_outlast_a_stop(
    bothends: Cli, project: Path, monkeypatch: pytest.MonkeyPatch, timeout: str, effects: bool, stop_s: int, found: list[str]
) -> None:
    shop = SHOP.replace("owner=", f"{timeout}owner=").replace(
        "handle(OrderCreated)", f"handle(OrderCreated, effects={effects})"
    )
    (project / "shop.py").write_text(shop)
    monkeypatch.setenv("BOTHENDS_STOP_TIMEOUT_S", str(stop_s))
    set_up(bothends)
    assert rules(bothends) == found


def test_the_default_stop_outlasts_the_default_timeout(bothends: Cli, project: Path) -> None:
    job = 'inventory.job("report", cron="0 3 * * *", effects=True, owner="team-stock")(lambda run, ctx: None)\n'
    (project / "shop.py").write_text(SHOP.replace("handle(OrderCreated)", "handle(OrderCreated, effects=True)") + job)
    set_up(bothends)
    assert rules(bothends, "--strict") == []
    assert Settings().stop_timeout_s > Service("shop").consumer("stock").timeout_s


def test_a_consumer_without_handlers_and_a_broker_in_memory(
    bothends: Cli, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (project / "shop.py").write_text(SHOP + 'inventory.consumer("mail", owner="team")')
    monkeypatch.setenv("BOTHENDS_BROKER_URL", f"memory://{uuid.uuid4()}")
    set_up(bothends)
    assert rules(bothends, status=1) == ["no-handler", "persistence"]


def test_a_version_without_an_upcaster(bothends: Cli, project: Path) -> None:
    (project / "shop.py").write_text(SHOP.replace('"order.created"', '"order.created", version=2'))
    set_up(bothends)
    assert rules(bothends, status=1) == ["upcaster"]


def test_old_tables_are_no_drift(bothends: Cli) -> None:
    bothends("schema", "apply", "--to", "1")
    bothends("topics", "create")
    assert rules(bothends, status=1) == ["schema-version"]


@pytest.mark.parametrize(
    "database",
    [
        "",
        pytest.param("pg_database", marks=pytest.mark.needs("postgresql")),
        pytest.param("pg18_database", marks=pytest.mark.needs("postgresql18")),
    ],
)
def test_the_shipped_list_is_that_of_the_migrations(database: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    store = (
        open_store(request.getfixturevalue(database), "Our Events") if database else open_store(f"sqlite:///{tmp_path}/a.db")
    )
    assert columns_file(store.dialect.name).read_text() == columns_of(store), "run `python -m tests.stores.objects`"
    assert schema_detection.expected_file(store.admin).read_text() == text_of(store), "run `python -m tests.stores.objects`"


def test_drift_on_sqlite(bothends: Cli) -> None:
    set_up(bothends)
    with closing(sqlite3.connect("shop.db")) as db:
        db.executescript("""drop index bothends_outbox_id; create index bothends_outbox_id on bothends_outbox (id, source);
            drop trigger bothends_held_deleted; drop table bothends_effects; create index mine on bothends_audit (verb)""")
    assert [risk["what"] for risk in bothends.json("doctor", status=1)["risks"]] == [
        "bothends_effects is missing",
        "bothends_held was changed: expected trigger bothends_held_deleted",
        "bothends_outbox was changed: expected unique index (id, source)",
    ]


def test_drift_on_postgresql(bothends: Cli, postgresql: psycopg.Connection) -> None:
    postgresql.execute("create index on bothends.audit (verb)")
    assert rules(bothends) == []
    postgresql.execute("""set search_path = bothends; alter table inbox disable trigger inbox_commit;
        alter table outbox_1 set unlogged; alter sequence outbox_seq cache 50;
        alter table given_ids drop constraint given_ids_pkey; alter table audit alter verb type varchar(5)""")
    assert [risk["what"] for risk in bothends.json("doctor", status=1)["risks"]] == [
        "audit was changed: expected column verb text",
        "given_ids was changed: expected unique index (id, source)",
        "inbox was changed: expected trigger inbox_commit",
        "outbox_1 was changed: expected a logged table",
        "outbox_seq was changed: expected cache 1",
    ]


def test_settings_of_a_database(bothends: Cli, postgresql: psycopg.Connection) -> None:
    postgresql.execute(f"alter database {postgresql.info.dbname} set synchronous_commit = off")
    postgresql.execute(f"alter database {postgresql.info.dbname} set default_transaction_isolation = serializable")
    assert rules(bothends, status=1) == ["isolation", "synchronous-commit"]


@pytest.mark.needs("postgresql")
def test_a_server_with_a_standby_seen_by_a_role_that_only_reads(bothends: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    with servers() as folder:
        primary = Server(15, folder, "primary", fsync="off", full_page_writes="off")
        primary.up()
        monkeypatch.setenv("BOTHENDS_DATABASE_URL", primary.url)
        set_up(bothends)
        with psycopg.connect(primary.url, autocommit=True) as db:
            db.execute("select pg_create_physical_replication_slot('standby', true)")
            db.execute("create role reader login in role pg_read_all_data; create role web")
            db.execute("alter role web set synchronous_commit = off")
            standby = primary.copy("standby")
            standby.up()
            until(lambda: db.execute("select from pg_replication_slots where active").rowcount > 0)
        monkeypatch.setenv("BOTHENDS_DATABASE_URL", primary.url.replace("postgres@", "reader@"))
        assert rules(bothends, status=1) == ["asynchronous-standby", "fsync", "full-page-writes", "synchronous-commit"]
        monkeypatch.setenv("BOTHENDS_DATABASE_URL", standby.url)
        assert rules(bothends, status=1) == ["standby", "synchronous-commit"]


@pytest.mark.needs("pgbouncer")
@pytest.mark.parametrize(
    ("consumers", "setting", "handlers"), [(1, None, 4), (2, None, 8), (30, None, 8 + 29), (30, "8", 8), (1, "2", 2)]
)
def test_behind_a_pooler_it_says_what_a_worker_needs_in_both_modes(
    bothends: Cli, pg_database: str, monkeypatch: pytest.MonkeyPatch, pooled: Callable[..., str], consumers, setting, handlers
) -> None:
    more = f"for n in range({consumers - 1}): inventory.consumer(f'more{{n}}', owner='team').handle(OrderCreated)(deduct)"
    (bothends.folder / "shop.py").write_text(SHOP + more)
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", pg_database)
    set_up(bothends)
    if setting:
        monkeypatch.setenv("BOTHENDS_CONNECTIONS", setting)
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", pooled(pg_database, size=20))
    assert rules(bothends) == ["pooler"]
    fix = bothends.json("doctor")["risks"][0]["fix"]
    assert f"{handlers + 2} connections in transaction mode or {handlers + 8} in session mode for each worker" in fix
    assert "--ignore pooler" in fix


@pytest.mark.parametrize(
    ("settings", "found"),
    [
        (
            {"retention.ms": "3600000", "retention.bytes": "100000"},
            ["inbox-retention", "producer-clock", "replicas", "retention", "retention-bytes"],
        ),
        (
            {"cleanup.policy": "compact", "unclean.leader.election.enable": "true"},
            ["compaction", "replicas", "unclean-election"],
        ),
    ],
)
def test_settings_of_a_kafka_topic(
    bothends: Cli,
    project: Path,
    kafka_url: str,
    topic_prefix: str,
    monkeypatch: pytest.MonkeyPatch,
    settings: dict[str, str],
    found: list[str],
) -> None:
    topic = f"{topic_prefix}orders"
    (project / "shop.py").write_text(
        "from datetime import timedelta"
        + SHOP.replace("orders.events", topic).replace("owner=", "inbox_keep=timedelta(hours=1), owner=")
    )
    monkeypatch.setenv("BOTHENDS_BROKER_URL", kafka_url)
    admin = AdminClient({"bootstrap.servers": kafka_url.removeprefix("kafka://")})
    admin.create_topics([NewTopic(topic, 1, 1, config=settings)])[topic].result(HANG_S)
    until(lambda: admin.list_topics(topic, timeout=HANG_S).topics[topic].error is None)
    bothends("schema", "apply")
    assert rules(bothends, status=1) == found
    assert "retention" not in rules(bothends, "--outage", "1h", status=1)


@pytest.mark.parametrize(("in_sync", "found"), [("1", ["min-insync-replicas"]), ("2", [])])
def test_three_replicas_need_two_in_sync(in_sync: str, found: list[str]) -> None:
    assert [risk.rule for risk in topic_risks({"min.insync.replicas": in_sync, "cleanup.policy": "delete"}, 3)] == found


@pytest.mark.needs("redis")
def test_settings_of_redis(bothends: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    server = Redis(tmp_path, port)
    try:
        monkeypatch.setenv("BOTHENDS_BROKER_URL", server.url)
        set_up(bothends)
        assert rules(bothends) == ["fsync"]
        server.client.config_set("appendfsync", "always")
        assert rules(bothends) == []
        server.client.config_set("maxmemory-policy", "allkeys-lru")
        assert "eviction" in rules(bothends, status=1)
        server.client.config_set("maxmemory-policy", "noeviction")
        server.client.execute_command("ACL", "SETUSER", "default", "-config")
        assert bothends("doctor", "--strict").endswith("0 errors, 0 warnings, 1 unknown\n")
    finally:
        server.client.close()
        server.kill()


def test_rabbitmq_replicas_are_unknown(bothends: Cli, amqp_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOTHENDS_BROKER_URL", amqp_url)
    assert "unknown (replicas)" in bothends("doctor", status=1)


def test_an_hour_at_100_drains_in_half_an_hour_at_300(bothends: Cli) -> None:
    assert bothends.json("plan", "--rate", "100", "--outage", "1h", "--capacity", "300", "--within", "30m") == {
        "ok": True,
        "backlog": 360_000,
        "bytes": 360_000_000,
        "drain_s": 1_800,
        "needed_per_s": 300,
    }


@pytest.mark.parametrize(
    ("options", "status", "said"),
    [
        ("--capacity 100 --waiting 1", 1, "never drains"),
        ("--capacity 99", 1, "never drains"),
        ("--capacity 300 --outage 1h --within 10m", 1, "you need 700 events/s"),
        ("--capacity nan", 2, "events per second"),
        ("--capacity -1", 2, "events per second"),
        ("--outage 60", 2, "its unit"),
        ("--within 0s", 2, "more than 0"),
    ],
)
def test_plans_that_fail(bothends: Cli, options: str, status: int, said: str) -> None:
    assert said in bothends("plan", "--rate", "100", *options.split(), status=status) + bothends.err


def test_counts_of_dead_letters_that_a_restore_has_falsified(bothends: Cli, shelf: Shelf) -> None:
    set_up(bothends)
    shelf.letter()
    shelf.sql("update {s}.dead_counts set fingerprint = 'other'")
    [risk] = bothends.json("doctor", status=1)["risks"]
    for statement in risk["fix"].split("`")[1].split("; "):
        shelf.sql(statement)
    assert (risk["rule"], rules(bothends)) == ("dead-counts", [])


def test_a_consumer_of_avro_without_its_registry(
    bothends: Cli,
    project: Path,
    monkeypatch: pytest.MonkeyPatch,
    nobody: str,
) -> None:
    (project / "shop.py").write_text(SHOP.replace('key="order_id"', 'key="order_id", codec="avro"'))
    monkeypatch.delenv("BOTHENDS_REGISTRY_URL", raising=False)
    set_up(bothends)
    assert rules(bothends, status=1) == ["registry"]
    monkeypatch.setenv("BOTHENDS_REGISTRY_URL", f"http://me:hunter2@{nobody}")
    assert (rules(bothends, status=1), "hunter2" in bothends.out) == (["registry"], False)
