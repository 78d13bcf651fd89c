"""Finds the brokers' records with the keys to erase. The records link message ids to a key after its rows are gone, and show
what consumers have not read."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field

from bothends.admin.console import AdminSession
from bothends.base.codecs.outbox_rows import unpack_debezium_record
from bothends.base.events import queue_of
from bothends.brokers.contract import Broker
from bothends.engine.repairs.topic_records import pages
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.features.erasure.calls import TaskCallErasureSearch
from bothends.features.erasure.survey import (
    DecodedEventToErase,
    ErasureConsumerAndDatabase,
    KeysToErase,
    TaskCallMentioningKey,
    name_of,
)
from bothends.message import Record, RecordPosition
from bothends.service import Service
from bothends.stores.common.parked_messages import Name

_GROUP = "bothends-reader"


@dataclass(slots=True, eq=False)
class ErasureTopicSearch:
    """Searches one topic of one broker for the keys to erase. Each further ``read`` scans only the records that were added
    since."""

    console: AdminSession
    service: Service
    topic: str
    readers: Sequence[ErasureConsumerAndDatabase]
    is_log: bool = False
    """Whether the topic could be scanned as a log. Queues cannot."""
    is_missing: bool = False
    is_cut: bool = False
    """Whether the topic has older records than those that were scanned."""
    error: str | None = None
    has_key: bool = False
    _arrivals: list[tuple[RecordPosition, DecodedEventToErase]] = field(default_factory=list)
    unread_calls: list[tuple[DecodedEventToErase, TaskCallMentioningKey]] = field(default_factory=list)
    """The calls of tasks that have a key in their arguments, and that consumers' positions have not passed."""
    _calls: list[tuple[RecordPosition, DecodedEventToErase, TaskCallMentioningKey]] = field(default_factory=list)
    _read_until: dict[int, int] = field(default_factory=dict)

    def read(
        self,
        target: KeysToErase,
        calls: TaskCallErasureSearch,
        newest: int,
        on_match: Callable[[Record, Iterable[Name], bytes | None], None],
        advance: Callable[[], object],
    ) -> list[DecodedEventToErase]:
        """Scans the topic's new records. Calls ``on_match`` for each record with a key to erase, passing the record, its
        (source, id) pairs, and the key that a consumer's format derives. Returns the matching events that consumers have not
        read yet."""
        try:
            broker = self.console.answering_broker(self.service)
            if broker.features.positions and queue_of(self.topic) is None:
                self.is_missing = broker.topic(self.topic).state == "missing"
                for page in () if self.is_missing else self._new_pages(broker, newest):
                    for record in page:
                        plain = unpack_debezium_record(record)
                        names, key = self._note_record(target, plain)
                        if names:
                            on_match(record, names, key)
                        elif (call := calls.in_record(plain)) is not None:
                            arrivals = (reader.arrival(plain) for reader in self.readers)
                            self._calls += [(record.origin, arrival, call) for arrival in arrivals if arrival]
                    advance()
                self.is_log = True
            self.error = None
            return self._find_unread()
        except (ConfigError, PositionLost, PublishError) as error:
            self.is_log = False
            self.error = str(error)
            return []

    def _new_pages(self, broker: Broker, newest: int) -> Iterable[list[Record]]:
        """Yields the pages of records that have not been scanned. The first scan begins ``newest`` records before the end of
        each partition, or earlier if a consumer has unread records there."""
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

    def _note_record(self, target: KeysToErase, record: Record) -> tuple[Collection[Name], bytes | None]:
        """Returns the (source, id) pairs of a record with a key to erase, or none for any other record. Also returns the key if
        a consumer's format derives it; a format may also derive another id."""
        name = name_of(record)
        is_match = target.has(record, name[1])
        names = {name} if is_match else set()
        key = None
        for reader in self.readers:
            if not is_match:
                message = reader.declared.format and target.has_topic(record) and reader.envelope(record).message
                if not message:
                    continue
                message_key = message.id.encode() if message.key is None else message.key
                if message_key not in target.keys:
                    continue
                key = message_key
                names.add((message.source, message.id))
            if (arrival := reader.arrival(record)) is not None:
                names.add(arrival.name)
                self._arrivals.append((record.origin, arrival))
        self.has_key |= bool(names)
        return names, key

    def _read_positions(
        self, readers: Iterable[ErasureConsumerAndDatabase]
    ) -> dict[tuple[ErasureConsumerAndDatabase, int], int]:
        """Returns the next offset of each consumer in each partition; -1 if it has stored none."""
        return {
            (reader, lag.partition): lag.position
            for reader in readers
            for lag in self.console.broker(reader.declared.service).lag(reader.row.group, [self.topic])
        }

    def _find_unread(self) -> list[DecodedEventToErase]:
        readers = {arrival.reader for _, arrival in self._arrivals} | {arrival.reader for _, arrival, _ in self._calls}
        positions = self._read_positions(readers)

        def is_unread(origin: RecordPosition, arrival: DecodedEventToErase) -> bool:
            return origin.offset >= positions.get((arrival.reader, origin.partition), -1)

        self.unread_calls = [(arrival, call) for origin, arrival, call in self._calls if is_unread(origin, arrival)]
        return [arrival for origin, arrival in self._arrivals if is_unread(origin, arrival)]
