"""What only the memory broker does: one process, no lease, a bounded number of records."""

import threading

import pytest

from bothends.brokers.contract import Outgoing
from bothends.brokers.memory import MemoryBroker
from bothends.errors import Blame, PublishError
from bothends.testing.conformance.members import CollectingTestConsumer, publish, reports_of
from tests.brokers.patience import LONG_S, returned
from tests.waiting import HANG_S, until


@pytest.fixture
def broker(topic_prefix: str) -> MemoryBroker:
    broker = MemoryBroker(f"memory://{topic_prefix}")
    broker.create_topic("t", 2)
    return broker


def numbered(start: int, stop: int) -> list[Outgoing]:
    return [Outgoing("t", b"k%d" % (n % 20), b"%d" % n, []) for n in range(start, stop)]


def test_the_log_outlives_its_brokers(broker: MemoryBroker) -> None:
    publish(broker, numbered(0, 10))
    broker.close()
    again = MemoryBroker(broker.url)
    assert sum(lag.high for lag in again.lag("g", ["t"])) == 10


def test_a_full_log_is_an_outage_until_it_is_trimmed(broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.memory.RECORDS_MAX", 30)
    publish(broker, numbered(0, 25))
    publisher = broker.publisher("p")
    publisher.send(0, numbered(25, 35))
    assert publisher.poll(0) == []
    assert publisher.pending() == 10
    for lag in broker.lag("g", ["t"]):
        broker.trim("t", partition=lag.partition, before=lag.high)
    assert reports_of(publisher, 1) == {0: {}}
    assert sum(lag.high - lag.low for lag in broker.lag("g", ["t"])) == 10
    broker.trim("t", partition=0, before=10**9)
    assert broker.lag("g", ["t"])[0].low == broker.lag("g", ["t"])[0].high


def test_deleting_a_topic_makes_room(broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.memory.RECORDS_MAX", 30)
    publish(broker, numbered(0, 30))
    broker.delete_topic("t")
    broker.create_topic("t", 1)
    publish(broker, numbered(0, 30))


def test_a_waiting_member_is_woken(broker: MemoryBroker) -> None:
    reader = CollectingTestConsumer(broker, "g", "t")
    reader.ready(2)
    reader.subscription._groups.beat_s = LONG_S  # nothing but a record ends its wait
    reader.subscription._beat_at = 0.0
    sender = threading.Timer(0.05, publish, [broker, numbered(0, 1)])
    sender.start()
    assert len(returned(lambda: reader.poll(10, LONG_S))) == 1
    sender.join(HANG_S)
    assert not sender.is_alive()
    reader.close()


def test_a_name_that_is_taken_over_fences_the_old_member(broker: MemoryBroker) -> None:
    publish(broker, numbered(0, 10))
    first = CollectingTestConsumer(broker, "g", "t", member="one")
    first.read(10)
    second = CollectingTestConsumer(broker, "g", "t", member="one")
    second.read(10)
    first.ack()
    with pytest.raises(PublishError) as refusal:
        first.poll()
    assert (refusal.value.blame, refusal.value.reason) == (Blame.BROKER, "fenced")
    first.close()
    assert sum(lag.position for lag in broker.lag("g", ["t"])) == 0
    second.ack()
    second.close()
    assert sum(lag.position for lag in broker.lag("g", ["t"])) == 10


def test_threads_share_a_group(broker: MemoryBroker) -> None:
    readers = [CollectingTestConsumer(broker, "g", "t") for _ in range(2)]
    enough = threading.Event()

    def work(reader: CollectingTestConsumer) -> None:
        while not enough.is_set():
            reader.poll(10, 0.01)
        reader.ack()
        reader.close()

    threads = [threading.Thread(target=work, args=[reader]) for reader in readers]
    for thread in threads:
        thread.start()
    for batch in range(20):
        publish(broker, numbered(batch * 10, batch * 10 + 10))
    until(lambda: len({r.origin for reader in readers for r in reader.records}) == 200)
    enough.set()
    for thread in threads:
        thread.join(HANG_S)
        assert not thread.is_alive()
    assert sum(lag.position for lag in broker.lag("g", ["t"])) == 200
