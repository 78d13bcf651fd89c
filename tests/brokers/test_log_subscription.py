"""What members of groups do alike on every broker whose groups we keep."""

from pathlib import Path

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.memory import MemoryLog
from bothends.errors import Blame, PublishError
from bothends.message import Record
from bothends.testing.conformance.members import CollectingTestConsumer, publish

pytestmark = pytest.mark.usefixtures("patient")


@pytest.mark.parametrize("kind", ["memory", "embedded"])
def test_a_missing_topic_is_one_warning_that_says_what_to_do(
    kind: str, tmp_path: Path, topic_prefix: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However often the member looks for it."""
    caplog.set_level("INFO", "bothends")
    monkeypatch.setattr("bothends.brokers.embedded.SqliteRecordLog.beat_s", 0.0)
    monkeypatch.setattr("bothends.brokers.memory.MemoryLog.beat_s", 0.0)
    broker = open_broker(f"memory://{topic_prefix}" if kind == "memory" else f"embedded:///{tmp_path}/events.log")
    broker.create_topic("there", 1)
    reader = CollectingTestConsumer(broker, "g", "there", "later")
    reader.ready(1)
    for _ in range(3):
        reader.poll(timeout_s=0)
    broker.create_topic("later", 1)
    publish(broker, [Outgoing("later", b"k", b"", [])])
    reader.read(1)
    reader.close()
    broker.close()
    told = [(r.levelname, r.event, r.consumer, r.topic, r.do) for r in caplog.records]  # type: ignore[attr-defined]
    assert told == [("WARNING", "topic_unavailable", "g", "later", "bothends topics create")]


def test_a_topic_that_cannot_be_read_keeps_no_other_from_being_read(topic_prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    read = MemoryLog.read

    def refuse(log: MemoryLog, partition: Partition, offset: int, most: int, id: str | None = None) -> list[Record]:
        if partition.topic == "denied":
            raise PublishError("no right to read", blame=Blame.TOPIC, reason="denied")
        return read(log, partition, offset, most, id)

    monkeypatch.setattr(MemoryLog, "read", refuse)
    broker = open_broker(f"memory://{topic_prefix}")
    for topic in ("denied", "free"):
        broker.create_topic(topic, 1)
        publish(broker, [Outgoing(topic, b"k", b"%d" % number, []) for number in range(3)])
    reader = CollectingTestConsumer(broker, "g", "denied", "free")
    assert [record.value for record in reader.read(3)] == [b"0", b"1", b"2"]
    reader.close()
    broker.close()
