"""One thread polls many subscriptions of PostgreSQL's broker with one statement, and leaves all trouble to their own polls."""

from __future__ import annotations

import threading
from contextlib import closing
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing, Partition
from bothends.errors import PositionLost
from bothends.stores.groups import GroupRows
from bothends.stores.postgresql.log_tables import BrokerDatabaseConnection
from bothends.testing.conformance.members import CollectingTestConsumer, numbered, publish, values
from tests.brokers.patience import LONG_S
from tests.brokers.test_many_members import Process, member_of, process, sent, url  # noqa: F401
from tests.brokers.test_postgresql_conformance import sql, tables_of
from tests.stores.conftest import prepared
from tests.waiting import HANG_S, until

# ruff: noqa: F811

pytestmark = [pytest.mark.usefixtures("patient"), pytest.mark.slow]


class Watched:
    """Does for the settled readers of a process what a worker's reader thread does."""

    def __init__(self, process: Process) -> None:
        self.readers: list[Any] = process.readers
        process.settle()
        process.until(lambda: all(reader.subscription.poller() for reader in self.readers))
        [self.poller] = {reader.subscription.poller() for reader in self.readers}
        self.news = {reader: threading.Event() for reader in self.readers}
        for reader, news in self.news.items():
            self.poller.watch(reader.subscription, news.set)

    def wait(self) -> None:
        assert all(news.wait(HANG_S) for news in self.news.values())

    def poll(self, room: int = 100) -> list[int]:
        """Returns how many records each reader has got."""
        for news in self.news.values():
            news.clear()
        found = self.poller.poll({reader.subscription: room for reader in self.readers})
        for reader in self.readers:
            reader.records += found[reader.subscription]
        return [len(found[reader.subscription]) for reader in self.readers]


def test_one_statement_reads_for_all_and_one_stores_their_positions(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    topics = [process.topic(), process.topic()]
    readers = [process.reader(topic) for topic in topics * 2]
    watched, stores, store_all = Watched(process), [], GroupRows.store_all
    monkeypatch.setattr(GroupRows, "store_all", lambda rows, *given: stores.append(len(given[0])) or store_all(rows, *given))
    monkeypatch.setattr(
        "bothends.brokers.log.groups.SqlConsumerGroupStore.beat_s", LONG_S
    )  # a heartbeat would store positions too
    before = process.sent.count("read")
    assert watched.poll() == [0] * 4
    publish(process.broker, numbered(topics[0], 0, 3) + numbered(topics[1], 0, 1))
    watched.wait()
    assert watched.poll(0) == [0] * 4
    assert watched.poll(2) == [2, 1, 2, 1]
    assert process.sent.count("read") - before == 1
    assert readers[0].records[0] is readers[2].records[0], "it is read once"
    assert watched.news[readers[0]].is_set(), "a record is left"
    readers[2].subscription.pause([Partition(topics[0], 0)])
    assert watched.poll() == [1, 0, 0, 0]
    assert values(readers[0].records) == [b"0", b"1", b"2"]
    for reader in readers:
        reader.ack()
    watched.poll(0)
    asked = [(member_of(reader).group, member_of(reader).topics) for reader in readers]
    until(lambda: [process.broker.lag(*one)[0].position for one in asked] == [3, 1, 2, 1])
    assert stores == [4]


def test_a_lost_notification_and_a_new_member_are_noticed(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    reader, notifications = process.reader(topic := process.topic(2)), BrokerDatabaseConnection.notifications
    monkeypatch.setattr(BrokerDatabaseConnection, "notifications", lambda *given: notifications(*given) * 0)
    watched = Watched(process)
    publish(process.broker, numbered(topic, 0, 1))
    watched.wait()
    assert watched.poll() == [1]
    with closing(CollectingTestConsumer(process.broker, member_of(reader).group, topic)) as other:
        other.poll()
        until(lambda: watched.readers[0].subscription.poller() is None)
        assert reader.taken == [], "only its own poll revokes"


def test_backlogs_take_turns_behind_those_that_are_caught_up(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.stores.postgresql.log_tables._READ_BYTES", 1_000)
    first, second, calm = topics = [process.topic() for _ in range(3)]
    for topic in topics:
        process.reader(topic)
    watched = Watched(process)
    publish(process.broker, [Outgoing(topic, b"k", bytes(1_000), []) for topic in (first, second) * 4])
    assert all(watched.news[reader].wait(HANG_S) for reader in process.readers[:2])
    assert [watched.poll() for _ in range(4)] == [[1, 0, 0], [0, 1, 0]] * 2, "each record fills a statement"
    with monkeypatch.context() as patch:
        patch.setattr("bothends.stores.postgresql.log_tables._READ_BYTES", 1_000_000)
        patch.setattr("bothends.brokers.log.shared_poller._RECORDS_MAX", 1)
        assert watched.poll() == [1, 0, 0]
    publish(process.broker, numbered(calm, 0, 1))
    watched.wait()
    assert watched.poll() == [0, 1, 1]


def test_a_bad_topic_and_a_gap_are_left_to_the_polls_of_their_subscriptions(pg_database: str, sent: list[str]) -> None:
    with Process(prepared(pg_database), pg_database, sent) as process:
        with closing(open_broker(f"{pg_database}?retention_days=0")) as endless:
            endless.create_topic("broken", 1)
        topics = ["broken", process.topic(), process.topic()]
        broken, trimmed, _ = [process.reader(topic) for topic in topics]
        watched = Watched(process)
        publish(process.broker, [record for topic in topics for record in numbered(topic, 0, 2)])
        watched.wait()
        process.broker.trim(topics[1], partition=0, before=1)
        sql(pg_database, f"drop table {tables_of(pg_database, 'broken')[0]}")
        assert watched.poll() == [0, 0, 0]
        watched.wait()
        assert watched.poll() == [0, 0, 2]
        assert broken.poll(timeout_s=0.0) == []
        with pytest.raises(PositionLost):
            trimmed.poll(timeout_s=0.0)
        assert broken.poll(0, 0.0) == trimmed.poll(0, 0.0) == [], "a poll that reads nothing proves nothing"
        assert [reader.subscription.poller() for reader in watched.readers] == [None, None, watched.poller]
