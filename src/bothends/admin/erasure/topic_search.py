"""Finds the records of keys at the brokers. They tie ids to a key after its rows are gone, and show what is unread."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field

from bothends.admin.console import Console
from bothends.admin.erasure.calls import CallSearch
from bothends.admin.erasure.survey import Arrival, Reader, Target, TaskCall, name_of
from bothends.brokers.contract import Broker
from bothends.codecs.debezium import unpacked
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.events import queue_of
from bothends.message import Record, RecordPosition
from bothends.repairs.topic_records import pages
from bothends.service import Service
from bothends.stores.common.parked_messages import Name

__all__ = ["TopicSearch"]

_GROUP = "bothends-reader"


@dataclass(slots=True, eq=False)
class TopicSearch:
    """Reads one topic of one broker. Each further ``read`` takes only the records that have come since."""

    console: Console
    service: Service
    topic: str
    readers: Sequence[Reader]
    is_log: bool = False
    """Whether it could be read. Queues cannot."""
    is_missing: bool = False
    is_cut: bool = False
    """Whether it has older records than those that were read."""
    error: str | None = None
    has_key: bool = False
    _arrivals: list[tuple[RecordPosition, Arrival]] = field(default_factory=list)
    unread_calls: list[tuple[Arrival, TaskCall]] = field(default_factory=list)
    """The calls of tasks that have a key in their arguments, and that consumers' positions have not passed."""
    _calls: list[tuple[RecordPosition, Arrival, TaskCall]] = field(default_factory=list)
    _read_until: dict[int, int] = field(default_factory=dict)

    def read(
        self,
        target: Target,
        calls: CallSearch,
        newest: int,
        found: Callable[[Record, Iterable[Name], bytes | None], None],
        advance: Callable[[], object],
    ) -> list[Arrival]:
        """Calls ``found`` with each new record of a key, its names, and the key that a consumer's format gives it.
        Returns what consumers' positions have not passed."""
        try:
            broker = self.console.answering_broker(self.service)
            if broker.features.positions and queue_of(self.topic) is None:
                self.is_missing = broker.topic(self.topic).state == "missing"
                for page in () if self.is_missing else self._new_pages(broker, newest):
                    for record in page:
                        plain = unpacked(record)
                        names, key = self._note_record(target, plain)
                        if names:
                            found(record, names, key)
                        elif (call := calls.in_record(plain)) is not None:
                            self._calls += [(record.origin, it, call) for one in self.readers if (it := one.arrival(plain))]
                    advance()
                self.is_log = True
            self.error = None
            return self._find_unread()
        except (ConfigError, PositionLost, PublishError) as error:
            self.is_log = False
            self.error = str(error)
            return []

    def _new_pages(self, broker: Broker, newest: int) -> Iterable[list[Record]]:
        """Begins ``newest`` records before the end, or earlier if a consumer has yet to read those."""
        lags = broker.lag(_GROUP, [self.topic])
        is_long = any(lag.partition not in self._read_until and lag.back(lag.high, newest) > lag.low for lag in lags)
        positions = self._read_positions(self.readers if is_long else ())
        for lag in lags:
            if lag.partition not in self._read_until:
                unread = [position for (_, partition), position in positions.items() if partition == lag.partition]
                self._read_until[lag.partition] = min([lag.back(lag.high, newest), *unread])
                self.is_cut |= self._read_until[lag.partition] > lag.low
            for page in pages(broker, self.topic, lag.partition, max(lag.low, self._read_until[lag.partition]), lag.high):
                yield page
                self._read_until[lag.partition] = page[-1].origin.offset + 1

    def _note_record(self, target: Target, record: Record) -> tuple[Collection[Name], bytes | None]:
        """Returns the names of a record of a key, and none of any other. A consumer's format may give it a key and an id."""
        name = name_of(record)
        is_ours = target.has(record, name[1])
        names = {name} if is_ours else set()
        key = None
        for reader in self.readers:
            if not is_ours:
                message = reader.declared.format and target.has_topic(record) and reader.envelope(record).message
                if not message or (its := message.id.encode() if message.key is None else message.key) not in target.keys:
                    continue
                key = its
                names.add((message.source, message.id))
            if (arrival := reader.arrival(record)) is not None:
                names.add(arrival.name)
                self._arrivals.append((record.origin, arrival))
        self.has_key |= bool(names)
        return names, key

    def _read_positions(self, readers: Iterable[Reader]) -> dict[tuple[Reader, int], int]:
        """Returns the next offset of each consumer in each partition; -1 if it has stored none."""
        return {
            (reader, lag.partition): lag.position
            for reader in readers
            for lag in self.console.broker(reader.declared.service).lag(reader.row.group, [self.topic])
        }

    def _find_unread(self) -> list[Arrival]:
        positions = self._read_positions({one.reader for _, one in self._arrivals} | {one.reader for _, one, _ in self._calls})

        def is_unread(origin: RecordPosition, arrival: Arrival) -> bool:
            return origin.offset >= positions.get((arrival.reader, origin.partition), -1)

        self.unread_calls = [(one, call) for origin, one, call in self._calls if is_unread(origin, one)]
        return [one for origin, one in self._arrivals if is_unread(origin, one)]
