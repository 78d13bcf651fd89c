"""Offsets have gaps: PostgreSQL's leap after a failover or a restore, and Kafka's transactions take some for their markers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from typing import Any

import pytest
from confluent_kafka import Producer

from bothends.admin import resets, status
from bothends.admin.console import AdminDatabase
from bothends.admin.dead_letters import letters
from bothends.admin.lag import BrokerReading, _add_lag
from bothends.base.codecs import manifests
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing, Partition, StartAt
from bothends.engine.repairs.audit import AuditActor, consumer_row
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.engine.repairs.redrive import find_overtaken
from bothends.engine.repairs.topic_records import newest
from bothends.errors import ConfigError
from bothends.features.lost_events.consumer_progress import LogConsumerProgress
from bothends.message import RecordPosition
from bothends.stores import open_store
from bothends.testing.conformance.members import log_of, publish, values
from tests.admin.shelf import Shelf
from tests.brokers.test_postgresql_conformance import sql, tables_of
from tests.conftest import fresh_database
from tests.stores.conftest import prepared
from tests.waiting import HANG_S, until

TOPIC, GROUP = "orders.events", "inventory.stock"


def event(number: int) -> Outgoing:
    names = {"ce_specversion": "1.0", "ce_id": f"m{number}", "ce_source": "orders", "ce_type": "paid"}
    return Outgoing(TOPIC, b"k1", b"%d" % number, [(name, value.encode()) for name, value in names.items()])


@pytest.fixture(scope="module")
def url(postgresql_url: str) -> Iterator[str]:
    """Nine events, with a leap after the third and after the sixth."""
    with fresh_database(postgresql_url) as url:
        with closing(open_broker(prepared(url))) as broker:
            for topic in (TOPIC, manifests.topic_for(TOPIC)):
                broker.create_topic(topic, 1)
            for first in (0, 3, 6):
                publish(broker, [event(number) for number in range(first, first + 3)])
                sql(url, "update bothends_broker.segments set history = 'of another server'")
        yield url


@pytest.fixture
def leapt(url: str) -> Iterator[tuple[Shelf, Any]]:
    store = open_store(url)
    with closing(open_broker(url)) as broker, closing(store.connect()) as connection:
        shelf = Shelf(store, connection)
        shelf.consumer(GROUP)
        yield shelf, broker.grouped(store)


def stand_at(broker: Any, number: int) -> None:
    """Sets the position as a worker does that has finished the events before this one."""
    broker.set_position(GROUP, RecordPosition(TOPIC, 0, log_of(broker, TOPIC)[number - 1].origin.offset + 1))


def consumer_status(shelf: Shelf, broker: Any) -> dict[str, Any]:
    [consumer] = shelf.run(status.consumer_status(shelf.admin))
    consumer["long_runs"] = []
    _add_lag(consumer, BrokerReading(broker, [consumer]), [], patience_s=60)
    return consumer


@pytest.mark.slow
@pytest.mark.parametrize("done", [1, 3, 4, 6, 9])
def test_the_lag_counts_records(leapt: tuple[Shelf, Any], done: int) -> None:
    shelf, broker = leapt
    stand_at(broker, done)
    found = consumer_status(shelf, broker)
    assert (found["lag"], found["positions_lost"]) == (9 - done, [])


def test_a_position_in_records_that_a_failover_has_lost_is_reported_and_cannot_be_set(leapt: tuple[Shelf, Any]) -> None:
    shelf, broker = leapt
    broker.set_position(GROUP, RecordPosition(TOPIC, 0, 5))
    shelf.sql("update {s}.consumers set seen_at = {ago:age_s}", age_s=3_600.0)
    assert consumer_status(shelf, broker)["positions_lost"] == [f"{TOPIC}[0]"]
    with pytest.raises(ConfigError, match=r"no offset 4.* 3 "):
        resets.moves(broker, shelf.run(consumer_row(shelf.admin, GROUP)), [TOPIC], 4, 0)


@pytest.mark.slow
@pytest.mark.parametrize("most", [2, 5, 7, 100])
def test_the_newest_records_reach_back_over_leaps(leapt: tuple[Shelf, Any], most: int) -> None:
    found = [int(value or b"") for page in newest(leapt[1], TOPIC, most) for value in values(page)]
    assert found == [*range(9)][-most:]


def test_a_time_is_found_on_both_sides_of_a_leap(leapt: tuple[Shelf, Any]) -> None:
    _, broker = leapt
    days = "convert_from(value, 'UTF8')::int / 3"
    for table in set(tables_of(broker.url, TOPIC)):
        sql(broker.url, f"set session_replication_role = replica; update {table} set at_ms = {days} * 86400000")
    log = log_of(broker, TOPIC)
    for day in range(4):
        start = broker.starts([TOPIC], StartAt(datetime(1970, 1, 1 + day, tzinfo=UTC)))[Partition(TOPIC, 0)]
        assert sum(record.origin.offset < start for record in log) == 3 * day


def test_a_reset_over_a_leap_records_which_events_it_skips(leapt: tuple[Shelf, Any]) -> None:
    shelf, broker = leapt
    stand_at(broker, 2)
    database, row = AdminDatabase("inventory", shelf.store, shelf.connection), shelf.run(consumer_row(shelf.admin, GROUP))
    moves = resets.moves(broker, row, [TOPIC], StartAt("latest"), None)
    assert resets.effect(database, broker, row, None, moves).skipped == 7
    resets.reset(database, broker, row, moves, AuditActor("anna", ""), StartAt("latest"))
    assert shelf.sql("select id from {s}.dropped order by id") == [(f"m{number}",) for number in range(2, 9)]


def test_a_redrive_sees_what_was_handled_behind_a_leap(leapt: tuple[Shelf, Any]) -> None:
    shelf, broker = leapt
    shelf.letter("m2", b"k1", offset=2, inbox=None)
    stand_at(broker, 9)
    found = shelf.run(find_overtaken(shelf.admin, lambda _: broker, shelf.run(letters(shelf.admin, DeadLetterFilter()))))
    assert not found.unsure


def test_markers_and_aborted_records_of_kafka_count_for_nothing(kafka: Any, kafka_url: str, topic_prefix: str) -> None:
    kafka.create_topic(topic := f"{topic_prefix}markers", 1)
    producer = Producer({"bootstrap.servers": kafka_url.removeprefix("kafka://"), "transactional.id": topic})
    producer.init_transactions(HANG_S)
    for number in range(4):
        producer.begin_transaction()
        producer.produce(topic, b"%d" % number)
        producer.flush(HANG_S)
        (producer.commit_transaction if number < 3 else producer.abort_transaction)(HANG_S)
    del producer
    until(lambda: kafka.lag(topic, [topic])[0].high == 8)
    assert {value for page in newest(kafka, topic, 2) for value in values(page)} >= {b"1", b"2"}
    kafka.set_position(topic, RecordPosition(topic, 0, 5))
    assert LogConsumerProgress(kafka, topic, [topic], 0.0).caught_up_to(7, 0.0) == 7
