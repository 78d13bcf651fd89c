"""The members of one process share their connections and statements, and none suffers from another's trouble."""

from __future__ import annotations

import threading
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Partition
from bothends.brokers.database import DatabaseRecordLog
from bothends.brokers.log.groups import SqlConsumerGroupStore
from bothends.brokers.log.log import ConsumerGroupMember
from bothends.brokers.time_limit import poll_limit
from bothends.errors import Blame, ConfigError, PublishError
from bothends.stores import open_store
from bothends.stores.groups import GroupRows
from bothends.stores.postgresql import log_tables
from bothends.stores.postgresql.connection import PostgresqlConnection
from bothends.stores.postgresql.log_tables import BrokerDatabaseConnection
from bothends.testing.conformance.members import CollectingTestConsumer, numbered, publish, values
from tests.brokers.patience import LONG_S, returned
from tests.brokers.test_postgresql_conformance import sql, tables_of
from tests.conftest import fresh_database
from tests.stores.conftest import prepared
from tests.suite.pgbouncer import on_each_session
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")
MINE = DatabaseId("1", "mine")
KINDS = {"with renewed as": "renewal", log_tables._TOPICS: "look", log_tables._OWNERS: "owners", "bothends_broker.read": "read"}
KINDS[log_tables._NEWS] = "news"


class Process(ExitStack):
    """Has one broker, as a worker's process does. ``sent`` gets the kind of each statement of any process."""

    def __init__(self, url: str, direct: str, sent: list[str]) -> None:
        super().__init__()
        self.url, self.sent, self.prefix = direct, sent, f"n{uuid.uuid4().hex}"
        self.broker: Any = self.enter_context(closing(open_broker(url))).grouped(open_store(url))
        self.readers: list[CollectingTestConsumer] = []

    def topic(self, partitions: int = 1) -> str:
        self.broker.create_topic(name := f"t{uuid.uuid4().hex}", partitions)
        return name

    def reader(self, topic: str, group: str | None = None) -> CollectingTestConsumer:
        group = group or f"{self.prefix}-{len(self.readers)}"
        self.readers.append(
            reader := self.enter_context(closing(CollectingTestConsumer(self.broker, group, topic, database=MINE)))
        )
        return reader

    def poll(self) -> None:
        for reader in self.readers:
            reader.poll(timeout_s=0.0)

    def until(self, what: Callable[[], object]) -> None:
        until(lambda: self.poll() or what())

    def beats(self, count: int) -> Counter[str]:
        """Polls during so many renewals and looks, and returns what was sent meanwhile."""
        before = len(self.sent)
        self.until(lambda: min(self.sent[before:].count(kind) for kind in ("renewal", "look")) >= count)
        return Counter(self.sent[before:])

    def settle(self) -> None:
        self.until(lambda: all(reader.held for reader in self.readers) and self.connections("listen%") == 1)
        until(lambda: self.beats(2).keys() <= {"renewal", "look", "owners"})

    def connections(self, query: str = "%") -> int:
        return sql(
            self.url,
            "select count(*) from pg_stat_activity where datname = current_database() "
            "and application_name like 'bothends %%' and query like %s",
            query,
        )[0][0]

    def seen(self, reader: CollectingTestConsumer) -> float:
        return sql(self.url, "select seen from bothends.group_members where token = %s", member_of(reader).token)[0][0]


def member_of(reader: Any) -> ConsumerGroupMember:
    return reader.subscription._member


@pytest.fixture(scope="module")
def url(postgresql_url: str) -> Iterator[str]:
    with fresh_database(postgresql_url) as made:
        yield prepared(made)


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    found: list[str] = []
    ask, execute = BrokerDatabaseConnection.ask, PostgresqlConnection.execute

    def note(text: str) -> None:
        found.append(next((kind for part, kind in KINDS.items() if part in text), text))

    monkeypatch.setattr(BrokerDatabaseConnection, "ask", lambda one, text, *rest: note(text) or ask(one, text, *rest))
    monkeypatch.setattr(PostgresqlConnection, "execute", lambda one, what: note(what.text) or execute(one, what))
    return found


@pytest.fixture
def process(url: str, sent: list[str]) -> Iterator[Process]:
    with Process(url, url, sent) as one:
        yield one


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 30])
def test_idle_members_have_three_connections_and_share_each_statement(
    process: Process, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    monkeypatch.setattr("bothends.brokers.database_listener._SURPLUS_S", 0.0)
    monkeypatch.setattr("bothends.brokers.database_listener._LOOK_ALL_S", LONG_S)
    monkeypatch.setattr("bothends.brokers.log.groups.OWNER_EVERY_S", 0.0)
    topics = [process.topic(2) for _ in range(min(count, 10))]
    for number in range(count):
        process.reader(topics[number % 10])
    process.settle()
    assert process.broker.lag("any", topics[:1]), "as a verifier asks"
    sizes: set[tuple[str, int]] = set()
    for kind, name in ((GroupRows, "renew"), (DatabaseRecordLog, "topics"), (DatabaseRecordLog, "owners")):
        plain = getattr(kind, name)
        monkeypatch.setattr(
            kind, name, lambda *given, f=plain, **named: sizes.add((f.__name__, len(given[1]))) or f(*given, **named)
        )
    assert process.beats(3).keys() == {"renewal", "look", "owners"}
    assert sizes == {("renew", count), ("topics", len(topics)), ("owners", count)}, "each statement serves all"
    monkeypatch.setattr(SqlConsumerGroupStore, "beat_s", LONG_S)
    before = len(process.sent)
    for _ in range(20):
        process.poll()
        process.readers[0].poll(timeout_s=0.01)
    assert len(process.sent) - before <= 3, "nothing but the rest of the last beat"
    until(lambda: process.connections() == 3)
    ours = [thread.name for thread in threading.enumerate() if thread.name.startswith("bothends-")]
    assert sorted(ours) == ["bothends-groups", "bothends-listener", "bothends-topics"]


def test_an_append_makes_only_the_readers_of_its_partition_read(process: Process) -> None:
    topic = process.topic()
    woken, _ = [process.reader(topic) for _ in range(2)], [process.reader(process.topic()) for _ in range(4)]
    process.settle()
    before = process.sent.count("read")
    publish(process.broker, numbered(topic, 0, 1))
    process.until(lambda: all(reader.records for reader in woken))
    process.beats(2)
    assert 2 <= process.sent.count("read") - before <= 4, "once for the notification, and at most once for a look"


def test_a_record_whose_notification_is_lost_is_read(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    reader, notifications, lost = process.reader(topic := process.topic()), BrokerDatabaseConnection.notifications, []
    monkeypatch.setattr(BrokerDatabaseConnection, "notifications", lambda *given: lost.extend(notifications(*given)) or [])
    process.settle()
    publish(process.broker, numbered(topic, 0, 1))
    until(lambda: lost)
    process.beats(3)
    process.poll()
    assert values(reader.records) == [b"0"], "the look at the ends has not woken it"


def test_a_notification_during_a_read_is_not_missed(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.database_listener._LOOK_ALL_S", LONG_S)
    topic, read = process.topic(), log_tables.PostgresqlBrokerClient.read
    records = process.enter_context(closing(process.broker.open_records()))
    records.quiet = quiet = records._listener.add()
    assert quiet.news.wait(HANG_S)

    def overtaken(*given: Any) -> Any:
        page = read(*given)
        publish(process.broker, numbered(topic, 0, 1))
        assert quiet.news.wait(HANG_S)
        return page

    asked = (Partition(topic, 0), 0, 10, records.topic(topic).id)
    records.version()
    with monkeypatch.context() as patch:
        patch.setattr(log_tables.PostgresqlBrokerClient, "read", overtaken)
        assert records.read(*asked) == []
    assert values(records.read(*asked)) == [b"0"]


@pytest.mark.slow
def test_a_topic_without_its_table_stops_no_other(pg_database: str, sent: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.database_listener._MOST", 1)
    with Process(prepared(pg_database), pg_database, sent) as process:
        with closing(open_broker(f"{pg_database}?retention_days=0")) as endless:
            endless.create_topic("broken", 1)
        process.reader("broken")
        healthy = process.reader(topic := process.topic())
        process.settle()
        sql(pg_database, f"drop table {tables_of(pg_database, 'broken')[0]}")
        process.beats(3)
        assert set(process.beats(2)) <= {"renewal", "look", "owners", "read"}, "no connection is opened again"
        seen = process.seen(healthy)
        publish(process.broker, numbered(topic, 0, 1))
        process.until(lambda: healthy.records and process.seen(healthy) > seen)


@pytest.mark.slow
@pytest.mark.parametrize("table", ["group_members", "group_positions"])
def test_a_locked_group_costs_no_other_its_lease(process: Process, url: str, table: str) -> None:
    topic = process.topic()
    locked, free = process.reader(topic), process.reader(topic)
    process.settle()
    with psycopg.connect(url) as operator:
        operator.execute(f"select from bothends.{table} where group_name = %s for update", [member_of(locked).group])
        publish(process.broker, numbered(topic, 0, 3))
        for reader in (locked, free):
            reader.ack(reader.read(3))
        process.until(lambda: process.broker.lag(member_of(free).group, [topic])[0].position == 3)
        seen = process.seen(free)
        process.beats(3)
        assert process.seen(free) > seen
    seen = process.seen(locked)
    process.until(lambda: process.broker.lag(member_of(locked).group, [topic])[0].position == 3 and process.seen(locked) > seen)


def test_a_slow_broker_costs_no_lease_and_one_that_is_away_does(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    reader, asked, answer, failed = process.reader(process.topic()), threading.Event(), threading.Event(), []
    process.settle()

    def topics(*_: object) -> None:
        asked.set()
        assert answer.wait(HANG_S)
        failed.append(None)
        raise PublishError("no answer", blame=Blame.BROKER, reason="unavailable")

    with monkeypatch.context() as patch:
        patch.setattr(DatabaseRecordLog, "topics", topics)
        assert asked.wait(HANG_S)
        for _ in range(2):
            until(lambda seen=process.seen(reader): process.seen(reader) > seen)  # noqa: B008
        answer.set()
        until(lambda: len(failed) > 3)
        before = process.sent.count("renewal")
        until(lambda: len(failed) > 12)
        assert process.sent.count("renewal") - before <= 1, "its partitions must go to a process that reaches the broker"
        seen = process.seen(reader)
    process.until(lambda: process.seen(reader) > seen)


def test_a_group_that_another_database_has_adopted_ends_its_member_alone(
    process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.log.groups.OWNER_EVERY_S", 0.0)
    topic = process.topic()
    adopted, other = process.reader(topic), process.reader(topic)
    process.settle()
    process.broker._records.owner(member_of(adopted).group, DatabaseId("2", "theirs"), adopt=True)
    with pytest.raises(ConfigError, match="belongs to the database theirs"):
        until(lambda: adopted.poll() is None)
    publish(process.broker, numbered(topic, 0, 1))
    assert values(other.read(1)) == [b"0"]


def test_a_member_without_partitions_asks_the_broker_nothing(process: Process, url: str, sent: list[str]) -> None:
    first = process.reader(topic := process.topic())
    process.settle()
    with Process(url, url, sent) as other:
        spare = other.reader(topic, member_of(first).group)
        until(lambda: other.beats(4).keys() <= {"renewal", "look", "owners"})
        first.close()
        spare.ready(1)


def test_thirty_that_borrow_at_once_are_served_in_order_on_two_connections(process: Process, url: str) -> None:
    topic, readers, served = process.topic(), process.broker._readers, []

    def borrow(number: int) -> None:
        with readers.lent(process) as tables:
            served.append(number)
            assert tables.topic(topic)

    process.callback(readers.release, process)
    with ThreadPoolExecutor(30) as pool, readers.lent(process), ExitStack() as second:
        second.enter_context(readers.lent(process))
        waiting = []
        for number in range(30):
            waiting.append(pool.submit(borrow, number))
            until(lambda: len(readers._waiting) == len(waiting))
        until(lambda: process.connections() == 2)
        second.close()
        assert [one.result(HANG_S) for one in waiting] == [None] * 30
    assert served == list(range(30))


def test_only_a_poll_is_quick_to_open_the_second_reader(process: Process) -> None:
    readers = process.broker._readers
    process.callback(readers.release, process)
    with readers.lent(process) as first:
        with pytest.raises(PublishError, match="no answer in time"), readers.lent(process, 0.1):
            pass
        assert readers._all == {first}
        with poll_limit(HANG_S), readers.lent(process) as second:
            assert second is not first


def test_the_wait_for_a_reader_ends_with_the_poll(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.time_limit.POLL_S", 0.05)
    readers = process.broker._readers

    def ask() -> None:
        with poll_limit(0.0):
            process.broker.topic("any")

    process.callback(readers.release, process)
    with readers.lent(process) as first:
        first.open()
        with readers.lent(process), pytest.raises(PublishError, match="no answer in time"):
            returned(ask)
    assert process.broker.topic("any").state == "missing"


@pytest.mark.slow
@pytest.mark.parametrize("limit", [2, 3], ids=["without a listener", "without a second reader"])
def test_a_refused_connection_is_no_outage(
    process: Process, url: str, sent: list[str], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    caplog.set_level("INFO", "bothends")
    monkeypatch.setattr("bothends.brokers.database_listener._SECOND_AFTER_S", LONG_S)  # until the listener has asked
    topic, role = process.topic(), f"role_{uuid.uuid4().hex}"
    sql(url, f"create role {role} login connection limit {limit} in role pg_read_all_data, pg_write_all_data")
    process.callback(sql, url, f"drop role {role}")
    with Process(url.replace("postgres@", f"{role}@"), url, sent) as limited, ThreadPoolExecutor(1) as pool:
        assert limited.broker.lag("any", [topic])
        reader = limited.reader(topic)
        reader.ready(1)
        limited.until(lambda: caplog.records or limited.connections("listen%"))
        monkeypatch.setattr("bothends.brokers.database_listener._SECOND_AFTER_S", 0.001)
        with limited.broker._readers.lent(limited.broker._records):
            asked = pool.submit(limited.broker.topic, topic)
            until(lambda: any(record.event == "broker_reader_refused" for record in caplog.records))
        assert asked.result(HANG_S).state == "ok"
        publish(process.broker, numbered(topic, 0, 1))
        assert values(reader.read(1)) == [b"0"]
    assert [record.event for record in caplog.records] == ["broker_listener_refused", "broker_reader_refused"][limit - 2 :]


def test_in_an_outage_one_thread_tries_for_all(url: str, nowhere: str, monkeypatch: pytest.MonkeyPatch) -> None:
    trying, connect = list[str](), BrokerDatabaseConnection.__init__
    monkeypatch.setattr(
        BrokerDatabaseConnection, "__init__", lambda *given: trying.append(threading.current_thread().name) or connect(*given)
    )
    with closing(open_broker(f"postgresql://shop@{nowhere}/shop")) as broker, ExitStack() as stack:
        readers = [
            stack.enter_context(closing(CollectingTestConsumer(broker.grouped(open_store(url)), f"g{n}", "t")))
            for n in range(30)
        ]
        until(lambda: [reader.poll(timeout_s=0.0) for reader in readers] and trying.count("bothends-listener") > 3)
        assert set(trying) <= {"bothends-listener", "bothends-topics"}


@pytest.mark.slow
@pytest.mark.needs("pgbouncer")
@pytest.mark.parametrize("mode", ["transaction", "session"])
def test_behind_a_pooler_members_poll_the_ends_and_leave_nothing_in_a_session(
    url: str, sent: list[str], pooled: Callable[..., str], mode: str
) -> None:
    through = pooled(url, size=6, mode=mode)
    with Process(through, url, sent) as process:
        topic = process.topic()
        readers = [process.reader(topic) for _ in range(3)]
        process.until(lambda: all(reader.held for reader in readers))
        until(lambda: process.beats(6).keys() - {"owners"} == {"renewal", "look", "news"})
        publish(process.broker, numbered(topic, 0, 1))
        for reader in readers:
            reader.ack(reader.read(1))
    state = (
        "select array(select pg_listening_channels()), array(select name from pg_prepared_statements), "
        "current_setting('lock_timeout')"
    )
    assert on_each_session(through, 6, state) == [([], [], "0")] * 6


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["a record", "the caller", "another member"])
def test_a_member_rests_until_it_is_needed(process: Process, cause: str) -> None:
    reader, needed, asked = process.reader(topic := process.topic(2)), threading.Event(), threading.Event()
    subscription: Any = reader.subscription
    process.settle()

    def is_needed() -> bool:
        if threading.current_thread().name == "bothends-idle-waker":
            asked.set()
        return needed.is_set()

    def rests() -> bool:
        reader.poll(timeout_s=0.0)
        return bool(subscription.rest(LONG_S, is_needed) and asked.is_set())

    with ThreadPoolExecutor(1) as pool:
        resting = pool.submit(until, rests)
        assert asked.wait(HANG_S)
        if cause == "a record":
            publish(process.broker, numbered(topic, 0, 1))
        elif cause == "the caller":
            needed.set()
        else:
            process.reader(topic, member_of(reader).group).poll()
        assert resting.result(HANG_S)


def test_a_member_does_not_rest_before_its_positions_are_stored(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.log.subscription.STORE_EVERY_S", LONG_S)
    reader = process.reader(topic := process.topic())
    publish(process.broker, numbered(topic, 0, 1))
    reader.ack(reader.read(1))
    assert reader.poll(timeout_s=0.0) == []
    assert not reader.subscription.rest(0.0, bool)  # type: ignore[attr-defined]
