"""What is special about PostgreSQL as the broker: locks, retention, notifications, rights and URLs."""

from __future__ import annotations

import sys
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from types import ModuleType
from typing import Any

import psycopg
import pytest

from bothends import Service
from bothends.admin.console import console
from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.errors import Blame, ConfigError, PositionLost, PublishError
from bothends.stores import Store, open_store
from bothends.stores.postgresql.log_tables import PostgresqlBrokerClient
from bothends.testing.conformance.members import CollectingTestConsumer, log_of, numbered, publish, values
from tests.brokers.patience import LONG_S, returned
from tests.brokers.test_postgresql_conformance import of, sql, tables_of
from tests.conftest import fresh_database
from tests.stores.conftest import prepared
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")
APPEND = "call bothends_broker.append('{{{}}}', '{{1}}', '{{0}}', '{{null}}', '{{late}}', array['\\x90'::bytea], null)"
ASKED: list[None] = []


@pytest.fixture(scope="module")
def url(postgresql_url: str) -> Iterator[str]:
    with fresh_database(postgresql_url) as made:
        yield made


@pytest.fixture
def broker(url: str) -> Iterator[Any]:
    with closing(open_broker(url)) as opened:
        yield opened


@pytest.fixture
def topic(broker: Any) -> str:
    broker.create_topic(name := f"t{uuid.uuid4().hex}", 1)
    return name


@pytest.fixture
def records(broker: Any) -> Iterator[Any]:
    with closing(broker.open_records()) as opened:
        yield opened


def grow_older(url: str, topic: str, days: int) -> None:
    sql(
        url,
        "update bothends_broker.segments set closes_at = closes_at - make_interval(days => %s), expires_at = expires_at - "
        "make_interval(days => %s) where topic = (select id from bothends_broker.topics where name = %s)",
        days,
        days,
        topic,
    )


def test_the_first_topic_makes_the_tables_also_for_several_callers_at_once(pg_database: str) -> None:
    with closing(open_broker(pg_database)) as broker:
        broker.ping(HANG_S)
        assert (broker.topic("t").state, broker.lag("g", ["t"])) == ("missing", [])
        with pytest.raises(PublishError, match="bothends topics create"):
            broker.cluster_id()
        with closing(broker.open_records()) as records:  # type: ignore[attr-defined]
            assert records.append(numbered("t", 0, 1), HANG_S)[0].reason == "unknown_topic"

    def create(_: int) -> bool:
        with closing(open_broker(pg_database)) as one:
            return one.create_topic("t", 2)

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(create, range(4))) == [False, False, False, True]
    sql(pg_database, "update bothends_broker.meta set format = 2")
    with pytest.raises(ConfigError, match=r"format 2.*upgrade"):
        create(0)


@pytest.mark.slow
def test_services_with_databases_of_their_own_share_it(broker: Any, topic: str, groups_store: Store, tmp_path: Path) -> None:
    publish(broker, numbered(topic, 0, 3))
    for name, store in (("shop", groups_store), ("billing", open_store(prepared(f"sqlite:///{tmp_path}/billing.db")))):
        with closing(
            CollectingTestConsumer(broker.grouped(store), f"{name}.{topic}", topic, database=DatabaseId(name, name))
        ) as reader:
            assert values(reader.read(3)) == [b"0", b"1", b"2"]
    with pytest.raises(ConfigError, match="belongs to the database billing"):
        broker.grouped(groups_store).claim(f"billing.{topic}", DatabaseId("shop", "shop"))


def test_topics_that_share_a_table_keep_their_records_apart(broker: Any, url: str, topic: str) -> None:
    broker.create_topic(other := f"{topic}-other", 1)
    publish(broker, numbered(topic, 0, 2) + numbered(other, 10, 13))
    assert tables_of(url, topic) == tables_of(url, other)
    assert values(log_of(broker, topic)) == [b"0", b"1"], "records of another topic"
    broker.delete_topic(topic)
    assert values(log_of(broker, other)) == [b"10", b"11", b"12"]


@pytest.mark.slow
def test_appenders_of_the_same_topics_in_any_order_leave_no_gap_and_never_deadlock(broker: Any, url: str) -> None:
    topics = [f"t{uuid.uuid4().hex}" for _ in range(2)]
    for name in topics:
        broker.create_topic(name, 3)

    def append(who: int) -> None:
        with (
            closing(open_broker(f"{url}?options=-c%20default_transaction_isolation%3Dserializable")) as own,
            closing(own.open_records()) as records,
        ):  # type: ignore[attr-defined]
            for n in range(20):
                batch = [Outgoing(name, b"%d-%d" % (who, key), b"%d" % n, []) for name in topics for key in range(4)]
                assert until(lambda: _appended(records, batch[::-1] if who % 2 else batch))  # noqa: B023
                if who == 0 and n % 5 == 0:
                    grow_older(url, topics[0], 1)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(append, range(4)))
    assert len(tables_of(url, topics[0])) == 5
    for name in topics:
        found = log_of(broker, name)
        assert len(found) == sum(lag.high for lag in broker.lag("g", [name])) == 4 * 20 * 4
        for key in {record.key for record in found}:
            assert [int(record.value or b"") for record in found if record.key == key] == list(range(20))


def _appended(records: Any, batch: list[Outgoing]) -> bool:
    """False if a stalled machine has let the wait for a lock run out. A deadlock is another error."""
    try:
        return bool(records.append(batch, HANG_S) == {})
    except PublishError as error:
        if error.reason != "locked":
            raise
        return False


def test_a_client_that_stops_before_the_end_of_its_request_keeps_no_lock(broker: Any, url: str, topic: str) -> None:
    """An ordinary statement commits only when the client's Sync message arrives."""
    with closing(psycopg.connect(url, autocommit=True)) as frozen:
        frozen.pgconn.enter_pipeline_mode()
        frozen.pgconn.send_query_params(APPEND.format(topic).encode(), None)
        frozen.pgconn.send_flush_request()
        frozen.pgconn.flush()
        until(lambda: log_of(broker, topic))
        publish(broker, numbered(topic, 1, 2))
    assert values(log_of(broker, topic)) == [b"late", b"1"]


def test_an_append_is_durable_whatever_the_session_says(url: str, topic: str) -> None:
    [table] = tables_of(url, topic)
    sql(url, f"alter table {table} add check (current_setting('synchronous_commit') = 'on') not valid")
    with (
        closing(open_broker(f"{url}?options=-c%20synchronous_commit%3Doff")) as hasty,
        closing(hasty.open_records()) as records,
    ):  # type: ignore[attr-defined]
        assert records.append(numbered(topic, 0, 1), HANG_S) == {}


def test_a_warning_about_something_else_does_not_repeat_an_append(url: str, topic: str, records: Any) -> None:
    """A server that nears the wraparound of its transaction ids warns in every transaction."""
    [table] = tables_of(url, topic)
    sql(
        url,
        f"create function {topic}() returns trigger language plpgsql as $$ begin raise warning 'vacuum soon'; "
        f"return null; end $$; create trigger warns after insert on {table} execute function public.{topic}()",
    )
    assert records.append(numbered(topic, 0, 1), HANG_S) == {}


def test_a_long_transaction_hides_nothing_and_no_row_gets_a_second_version(url: str, topic: str, records: Any) -> None:
    versions = " union all ".join(
        f"select '{table}', ctid::text, xmin::text from bothends_broker.{table}"
        for table in ("meta", "owners", "topics", "partitions", "segments")
    )
    records.append(numbered(topic, 0, 1), HANG_S)
    with psycopg.connect(url) as long:
        long.execute("set transaction isolation level repeatable read; select pg_current_xact_id()")
        before = sql(url, versions)
        for n in range(1, 30):
            records.append(numbered(topic, n, n + 1), HANG_S)
            assert values(records.read(Partition(topic, 0), n, 10)) == [b"%d" % n]
        assert sql(url, versions) == before


def test_reading_needs_no_write(url: str, topic: str, records: Any) -> None:
    mine = DatabaseId("1", "shop")
    records.append(numbered(topic, 0, 3), HANG_S)
    records.owner(topic, mine)
    with (
        closing(open_broker(f"{url}?options=-c%20default_transaction_read_only%3Don")) as broker,
        closing(broker.open_records()) as reader,
    ):  # type: ignore[attr-defined]
        reader.version()
        assert len(reader.read(Partition(topic, 0), 0, 10, reader.topic(topic).id)) == 3
        assert reader.owner(topic, DatabaseId("2", "other")) == mine
        with pytest.raises(PublishError, match="read-only"):
            broker.ping(HANG_S)


def test_old_records_go_by_whole_tables_and_a_backup_only_delays_that(pg_database: str) -> None:
    with closing(open_broker(pg_database)) as broker:
        broker.create_topic("t", 1)
        _expires_beside_a_backup(broker, pg_database, "t")


def _expires_beside_a_backup(broker: Any, url: str, topic: str) -> None:
    assert broker.window(topic)[1:] == (7 * 86_400, 86_400)
    publish(broker, numbered(topic, 0, 3))
    grow_older(url, topic, 7)
    publish(broker, numbered(topic, 3, 5))
    old, new = tables_of(url, topic)
    assert len(log_of(broker, topic)) == 5
    grow_older(url, topic, 1)
    with pytest.raises(PositionLost, match="0 to 2 were removed"):
        broker.read(topic, partition=0, offset=0, max_records=1)
    with psycopg.connect(url) as backup:
        backup.execute(f"lock table {old} in access share mode")
        publish(broker, numbered(topic, 5, 6))
        assert tables_of(url, topic)[:2] == [old, new]
    grow_older(url, topic, 8)
    broker.create_topic(other := f"{topic}-busy", 1)
    until(
        lambda: len(tables_of(url, topic)) == 1 and broker.lag("g", [topic])[0][3:5] == (6, 6),
        meanwhile=lambda: publish(broker, numbered(other, 0, 1)),
    )
    assert sql(url, f"select 1 from {old} where {of(topic)} union all select 1 from {new} where {of(topic)}") == []
    publish(broker, numbered(topic, 6, 7))
    assert [record.origin.offset for record in log_of(broker, topic)] == [6], "offsets go on in a topic that was empty"


@pytest.fixture
def listening(records: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Records whose listener has begun, and looks at no end by itself."""
    monkeypatch.setattr("bothends.brokers.database_listener._LOOK_ALL_S", LONG_S)
    records.quiet = quiet = records._listener.add()
    assert quiet.news.wait(HANG_S)
    return records


def test_a_notification_ends_the_wait(broker: Any, topic: str, listening: Any) -> None:
    place, log = Partition(topic, 0), listening.topic(topic).id
    version = listening.version()
    assert listening.read(place, 0, 10, log) == []
    publish(broker, numbered(topic, 0, 1))
    returned(lambda: listening.wait(version, LONG_S))
    listening.version()
    assert values(listening.read(place, 0, 10, log)) == [b"0"]


def test_what_is_appended_while_the_connection_is_lost_is_read(
    broker: Any, url: str, topic: str, listening: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The listener has looked at the ends since the loss, and the record comes before it listens again."""
    place, log, listen = Partition(topic, 0), listening.topic(topic).id, PostgresqlBrokerClient.listen
    listening.version()
    assert listening.read(place, 0, 10, log) == []
    monkeypatch.setattr("bothends.brokers.database_listener._POLL_S", 0.0)
    monkeypatch.setattr(PostgresqlBrokerClient, "listen", lambda one: publish(broker, numbered(topic, 0, 1)) or listen(one))
    sql(
        url,
        "select pg_terminate_backend(pid, 60000) from pg_stat_activity "
        "where datname = current_database() and query = 'listen bothends_broker'",
    )
    returned(lambda: listening.wait(0, LONG_S))
    listening.version()
    assert values(listening.read(place, 0, 10, log)) == [b"0"]


def test_a_kept_console_notices_nothing_of_connections_that_were_cut_while_idle(
    pg_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = ModuleType("kept_console")
    module.shop = shop = Service("shop", database=prepared(pg_database), broker=pg_database)
    monkeypatch.setitem(sys.modules, module.__name__, module)
    with console(module.__name__) as kept:
        kept.broker(shop).create_topic("t", 1)
        for cut in ("bothends broker", "bothends %"):
            before = kept.answering_broker(shop).lag("group", ["t"])
            assert sql(
                pg_database,
                "select pg_terminate_backend(pid, 60000) from pg_stat_activity "
                "where datname = current_database() and application_name like %s",
                cut,
            )
            kept.renew()
            assert kept.database(shop).connection.usable()
            assert kept.answering_broker(shop).lag("group", ["t"]) == before


@pytest.mark.needs("pgbouncer")
def test_behind_a_pooler_the_broker_polls_and_leaves_no_listener(
    url: str, topic: str, monkeypatch: pytest.MonkeyPatch, pooled: Callable[..., str]
) -> None:
    monkeypatch.setattr("bothends.brokers.database_listener._LOOK_ALL_S", LONG_S)
    broker: Any = open_broker(through := pooled(url, size=1))
    with closing(broker.open_records()) as records:
        place, log = Partition(topic, 0), records.topic(topic).id
        for n in range(3):
            records.version()
            assert records.read(place, n, 10, log) == []
            publish(broker, numbered(topic, n, n + 1))
            returned(lambda: records.wait(0, LONG_S))
            records.version()
            assert values(records.read(place, n, 10, log)) == [b"%d" % n]
        assert sql(through, "select pg_listening_channels()") == []


def test_a_poll_for_news_names_an_append_until_it_has_ended(broker: Any, url: str, topic: str) -> None:
    def news() -> set[tuple[str, int]]:
        nonlocal mark
        mark, found = tables.news_since(mark)
        return found

    mark = None
    with closing(broker._open_tables()) as tables, psycopg.connect(url) as slow:
        assert news() == set()
        slow.execute("select bothends_broker.append_locked(array[%s], '{1}', '{0}', '{null}', '{late}', '{none}')", [topic])
        broker.create_topic(other := f"{topic}.other", 1)
        publish(broker, numbered(other, 0, 1))
        assert [news(), news()] == [{(topic, 0), (other, 0)}, {(topic, 0)}]
        slow.commit()
        assert [news(), news()] == [{(topic, 0)}, set()]


def test_another_program_cannot_remove_records_unnoticed(broker: Any, url: str, topic: str, records: Any) -> None:
    records.append(numbered(topic, 0, 5), HANG_S)
    [table], place, log = tables_of(url, topic), Partition(topic, 0), records.topic(topic).id
    for statement in (f"truncate {table}", f"delete from {table}", f"update {table} set key = null"):
        with pytest.raises(psycopg.errors.RaiseException, match="cannot be changed"):
            sql(url, statement)
    sql(url, f'drop trigger unchanged on {table}; delete from {table} where {of(topic)} and "offset" = 2')
    assert values(records.read(place, 0, 10, log)) == [b"0", b"1"]
    with pytest.raises(PositionLost, match=r"records 2 to 2 .* --to 3"):
        records.read(place, 2, 10, log)
    sql(url, f"drop table {table}")
    refusal = records.append(numbered(topic, 5, 6), HANG_S)[0]
    assert (refusal.blame, refusal.reason) == (Blame.TOPIC, "storage")
    with pytest.raises(PublishError, match="was dropped"):
        records.read(place, 3, 10, log)
    sql(url, str(refusal).split("`")[1])
    assert broker.create_topic(topic, 1)


def test_large_records_are_written_and_read_in_parts(topic: str, records: Any) -> None:
    bodies = [bytes([n]) * 1_000_000 for n in range(10)]
    assert records.append([Outgoing(topic, b"k", body, []) for body in bodies], HANG_S) == {}
    first = records.read(Partition(topic, 0), 0, 100)
    assert len(first) == 5
    assert values(first + records.read(Partition(topic, 0), 5, 100)) == bodies


def test_a_server_that_does_not_answer_is_given_up(url: str, topic: str, records: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    with psycopg.connect(url) as other:
        other.execute("lock table bothends_broker.topics")
        monkeypatch.setattr("bothends.stores.postgresql.log_tables.ANSWER_S", 0.05)
        with pytest.raises(PublishError, match="no answer"):
            returned(lambda: records.topic(topic))


def test_usage_on_the_schema_is_the_only_right(url: str, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.database_listener._LOOK_ALL_S", LONG_S)
    monkeypatch.setattr(PostgresqlBrokerClient, "listen", lambda _: False)  # as behind a pooler
    role = f"role_{uuid.uuid4().hex}"
    sql(url, f"create role {role} login")
    try:
        with closing(open_broker(url.replace("postgres@", f"{role}@"))) as broker:
            with pytest.raises(PublishError, match="grant usage on schema bothends_broker") as refusal:
                broker.topic(topic)
            assert refusal.value.reason == "denied"
            sql(url, f"grant usage on schema bothends_broker to {role}")
            assert broker.create_topic(role, 1)
            with closing(broker.open_records()) as records:
                records.version()
                assert records.read(Partition(role, 0), 0, 10, records.topic(role).id) == []
                publish(broker, numbered(role, 0, 1))
                returned(lambda: records.wait(0, LONG_S))
            grow_older(url, role, 9)
            publish(broker, numbered(role, 1, 2))
            assert (values(log_of(broker, role)), len(tables_of(url, role))) == ([b"1"], 1)
            assert {risk.rule for risk in broker.risks()} <= {"broker-fsync"}
            broker.delete_topic(role)
    finally:
        sql(url, f"drop owned by {role}; drop role {role}")


def test_a_role_that_may_read_everything_is_kept_out_as_the_guide_says(pg_database: str) -> None:
    role = f"role_{uuid.uuid4().hex}"
    sql(pg_database, f"create role {role} login in role pg_read_all_data")
    try:
        with (
            closing(open_broker(pg_database)) as owner,
            closing(open_broker(pg_database.replace("postgres@", f"{role}@"))) as its,
        ):
            owner.create_topic("t", 1)
            assert its.create_topic("u", 1), "it has USAGE on every schema"
            sql(pg_database, "revoke execute on all routines in schema bothends_broker from public")
            with pytest.raises(PublishError, match="grant execute on all routines in schema bothends_broker"):
                its.delete_topic("t")
            sql(pg_database, f"grant execute on all routines in schema bothends_broker to {role}")
            publish(its, numbered("t", 0, 1))
            assert values(log_of(its, "t")) == [b"0"]
    finally:
        sql(pg_database, f"drop owned by {role}; drop role {role}")


def test_a_role_without_other_rights_fills_a_schema_that_it_owns(pg_database: str) -> None:
    role = f"role_{uuid.uuid4().hex}"
    sql(pg_database, f"create role {role} login")
    try:
        with closing(open_broker(pg_database.replace("postgres@", f"{role}@"))) as broker:
            with pytest.raises(PublishError, match="may create this schema"):
                broker.create_topic("t", 1)
            sql(pg_database, f"create schema bothends_broker authorization {role}")
            assert broker.create_topic("t", 1)
            publish(broker, numbered("t", 0, 1))
            assert values(log_of(broker, "t")) == [b"0"]
    finally:
        sql(pg_database, f"drop owned by {role} cascade; drop role {role}")


def password() -> str:
    ASKED.append(None)
    return "unused"


def test_the_url_of_an_application_works(url: str) -> None:
    with closing(open_broker(url)) as broker:  # creating the broker's tables takes further connections
        broker.create_topic("first", 1)
    ASKED.clear()
    given = (
        url.replace("postgresql://", "postgresql+asyncpg://") + "?ssl=prefer&retention_days=0"
        f"&options=-c%20search_path%3Dshop%20-c%20TimeZone%3DAsia/Tokyo&password_from={__name__}:password"
    )
    with closing(open_broker(given)) as broker:
        assert broker.create_topic("endless", 1)
        publish(broker, numbered("endless", 0, 1))
        assert (broker.window("endless").keep_s, values(log_of(broker, "endless"))) == (None, [b"0"])
    assert len(ASKED) == 2


@pytest.mark.parametrize("query", ["retention_days=soon", "retention_days=-1", "retention_days=1e9", "colour=red"])
def test_a_wrong_option_is_named(nowhere: str, query: str) -> None:
    with pytest.raises(ConfigError, match=query.partition("=")[0]) as refusal:
        open_broker(f"postgresql://shop:hunter2@{nowhere}/shop?{query}").ping(HANG_S)
    assert "hunter2" not in str(refusal.value)
