"""The broker of an exploration: the memory broker, whose calls pass through the recording."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.base.codecs.cloudevents import from_record
from bothends.brokers.contract import Outgoing
from bothends.brokers.log.broker import LogBroker
from bothends.brokers.log.log import Records
from bothends.brokers.memory import MemoryLog
from bothends.errors import Blame, PublishError, Undecodable
from bothends.explorer.world.boundaries import Fault, FaultPointKind
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.message import Record, RecordPosition

PAGE = 1_000


class FaultyBrokerLog(MemoryLog):
    """The in-memory broker log of one run. It records each publish, and injects the fault that is planned there."""

    def __init__(self, recording: FaultInjectingRunRecorder) -> None:
        super().__init__()
        self.recording = recording

    def copy(self, recording: FaultInjectingRunRecorder) -> FaultyBrokerLog:
        """Returns a copy of this log for another run, with the records but without consumer groups."""
        log = FaultyBrokerLog(recording)
        for name, topic in self._topics.items():
            log.create(name, len(topic.records))
            copied_topic = log._topics[name]
            copied_topic.records = [list(r) for r in topic.records]
            copied_topic.low = list(topic.low)
            copied_topic.turn = topic.turn
            copied_topic.about = topic.about
        log._count, log._version = self._count, self._version
        return log

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        unplaced = (Record(RecordPosition(r.topic, 0, 0), r.key, r.value, tuple(r.headers), 0) for r in records)
        names = ", ".join(name_of(self.recording, record) for record in unplaced)
        fault = self.recording.arrive(FaultPointKind.PUBLISH, names, durable=True)
        if fault is Fault.FAILS:  # the client gives up and reports it
            return dict.fromkeys(range(len(records)), _unreachable())
        failures = super().append(records, timeout_s)
        if fault is Fault.CRASH_AFTER:
            self.recording.die()
        if fault is Fault.HAPPENED:
            raise _unreachable()
        if fault is Fault.DUPLICATE:
            super().append(records, timeout_s)
        return failures

    def topics(self) -> list[str]:
        return list(self._topics)


def _unreachable() -> PublishError:
    return PublishError(
        "the broker's answer does not come (made by the crash explorer)", blame=Blame.BROKER, reason="unreachable"
    )


def name_of(recording: FaultInjectingRunRecorder, record: Record) -> str:
    """Returns the name that reports use for the event in a record."""
    try:
        message = from_record(record)
    except Undecodable:
        return f"a record of {record.origin.topic}"
    return recording.name(message.source, message.id, message.type)


class FaultyBroker(LogBroker):
    def __init__(self, log: FaultyBrokerLog) -> None:
        super().__init__("memory://explored")
        self.log = log

    def open_records(self) -> Records:
        return self.log

    def cluster_id(self) -> str:
        return "explored"

    def records(self, topic: str) -> list[Record]:
        """Returns all records of a topic with one partition."""
        records: list[Record] = []
        while page := self.read(topic, partition=0, offset=len(records), max_records=PAGE):
            records += page
        return records
