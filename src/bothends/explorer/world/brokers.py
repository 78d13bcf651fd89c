"""The broker of an exploration: the memory broker, whose calls pass through the recording."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.brokers.contract import Outgoing
from bothends.brokers.log.broker import LogBroker
from bothends.brokers.log.log import Records
from bothends.brokers.memory import MemoryLog
from bothends.codecs.cloudevents import from_record
from bothends.errors import Blame, PublishError, Undecodable
from bothends.explorer.world.boundaries import Fault, Kind
from bothends.explorer.world.recorder import Recording
from bothends.message import Record, RecordPosition

__all__ = ["ExploredBroker", "ExploredLog", "name_of"]

PAGE = 1_000


class ExploredLog(MemoryLog):
    """The broker's log for one run. Each run gets a new one."""

    def __init__(self, recording: Recording) -> None:
        super().__init__()
        self.recording = recording

    def copy(self, recording: Recording) -> ExploredLog:
        """Copies the records for another run, without consumer groups."""
        made = ExploredLog(recording)
        for name, topic in self._topics.items():
            made.create(name, len(topic.records))
            twin = made._topics[name]
            twin.records = [list(r) for r in topic.records]
            twin.low = list(topic.low)
            twin.turn = topic.turn
            twin.about = topic.about
        made._count, made._version = self._count, self._version
        return made

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        names = ", ".join(
            name_of(self.recording, Record(RecordPosition(r.topic, 0, 0), r.key, r.value, tuple(r.headers), 0)) for r in records
        )
        fault = self.recording.arrive(Kind.PUBLISH, names, durable=True)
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


def name_of(recording: Recording, record: Record) -> str:
    """Returns the name that reports use for the event in a record."""
    try:
        message = from_record(record)
    except Undecodable:
        return f"a record of {record.origin.topic}"
    return recording.name(message.source, message.id, message.type)


class ExploredBroker(LogBroker):
    def __init__(self, log: ExploredLog) -> None:
        super().__init__("memory://explored")
        self.log = log

    def open_records(self) -> Records:
        return self.log

    def cluster_id(self) -> str:
        return "explored"

    def records(self, topic: str) -> list[Record]:
        """Returns all records of a topic with one partition."""
        found: list[Record] = []
        while page := self.read(topic, partition=0, offset=len(found), max_records=PAGE):
            found += page
        return found
