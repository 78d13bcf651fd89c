"""A consumer whose rows, records and positions are as ``deacb9c`` and the migration leave them."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from bothends.admin.status import consumer_status
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.core.content_hash import content_hash
from bothends.message import RecordPosition
from bothends.stores.inbox_types import NewInboxEntry
from bothends.stores.meta import carried_over_row
from tests.cli.conftest import bothends, project, shelf
from tests.engine.worker.conftest import Desk, _fast_time, _real_time, attentive, pg_store, sqlite_store, store
from tests.engine.worker.working import working
from tests.waiting import HANG_S, until

__all__ = ["_fast_time", "_real_time", "bothends", "pg_store", "project", "shelf", "sqlite_store", "store"]


def body(order):
    return json.dumps({"order": order}).encode()


def cloud_event(id):
    return [
        ("ce_specversion", b"1.0"),
        ("ce_id", id.encode()),
        ("ce_source", b"orders"),
        ("ce_type", b"order.placed"),
        ("ce_dataversion", b"2"),
    ]


def append(broker, topic, order, headers=(), value=None):
    publisher = broker.publisher("test")
    publisher.send(1, [Outgoing(topic, order.encode(), value or body(order), list(headers))])
    assert until(lambda: publisher.poll(HANG_S))[0].failures == {}
    publisher.close(HANG_S)


class Old(Desk):
    """The consumer ``stock``, which read ``topic`` and its retry topic. Each has one partition."""

    def __init__(self, store, broker, topic):
        super().__init__(store)
        self.broker, self.topic, self.retry = broker, topic, f"{topic}.retry"

    def migrated(self, *, position=0, retry_position=0, prefix=""):
        self.group, self.prefix = prefix + self.consumer.name, prefix
        topics = [self.topic, self.retry]
        self.number = self.run(
            self.store.inbox.register(name=self.group, service=self.service.name, owner="", start_at="latest", topics=topics)
        ).id
        self.change(
            "insert into {s}.meta (name, value) values (:name, :value)",
            name=carried_over_row(self.number),
            value=json.dumps(topics),
        )
        for topic, offset in zip(topics, (position, retry_position), strict=True):
            if offset is not None:
                self.broker.set_position(self.group, RecordPosition(topic, 0, offset))

    def change(self, text, **params):
        self.connection.execute(self.store.admin.change(text, **params))

    def rows(self, columns, table, order="1"):
        return self.sql(f"select {columns} from {self.table(table)} where consumer = :c order by {order}", c=self.number)

    def handled(self, source, id, order):
        self.connection.begin()
        entry = NewInboxEntry(source, id, content_hash(body(order)))
        admitted = self.run(self.store.inbox.admit(self.number, [entry], lock_timeout_ms=None, lease_s=HANG_S))
        self.run(self.store.inbox.check_commit(None, admitted.transaction, last=True))
        self.connection.commit()

    def publish(self, order, headers=(), value=None):
        append(self.broker, self.topic, order, headers, value)

    def forwarded(self, order, offset, headers=(), *, attempts=1, not_before=0.0, value=None):
        """The copy that a failed run of the topic's record at ``offset`` left in the retry topic."""
        append(
            self.broker,
            self.retry,
            order,
            [
                *headers,
                ("bothends-origin", f"{self.topic}:0:{offset}:1700000000000".encode()),
                ("bothends-attempts", str(attempts).encode()),
                ("bothends-not-before", f"{not_before:.3f}".encode()),
                ("bothends-error", b"OSError: away"),
            ],
            value,
        )

    def status(self):
        return next(one for one in self.run(consumer_status(self.store.admin)) if one["group"] == self.group)

    def is_read(self):
        return all(one.position == one.high for one in self.broker.lag(self.group, [self.topic]))

    @contextmanager
    def working(self):
        with working(self, self.broker, prefix=self.prefix) as worker:
            yield worker

    def work(self):
        """Runs a worker until nothing waits."""
        with self.working():
            until(lambda: self.is_read() and not self.rows("id", "parked"))

    def again(self):
        self.broker.set_position(self.group, RecordPosition(self.topic, 0, 0))
        self.work()


@pytest.fixture
def broker(request, tmp_path) -> Iterator:
    """The embedded broker, unless the test asks for ``both_brokers``."""
    kafka = getattr(request, "param", "") == "kafka"
    broker = open_broker(attentive(request.getfixturevalue("kafka_url")) if kafka else f"embedded:///{tmp_path}/events.db")
    yield broker
    broker.close()


both_brokers = pytest.mark.parametrize(
    ("store", "broker"),
    [("sqlite", "embedded"), pytest.param("postgresql", "kafka", marks=pytest.mark.needs("postgresql", "kafka"))],
    indirect=True,
)


@pytest.fixture
def old(store, broker, topic_prefix) -> Iterator[Old]:
    old = Old(store, broker, f"{topic_prefix}orders")
    for topic in (old.topic, old.retry):
        broker.create_topic(topic, 1)
    yield old
    for topic in broker.topic_ids([old.topic, old.retry]):
        broker.delete_topic(topic)
    old.close()
