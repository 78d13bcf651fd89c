"""Finds the brokers' records with the keys to erase. The records link message ids to a key after its rows are gone, and show
what consumers have not read."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from bothends.admin.console import AdminSession
from bothends.base.codecs import erased
from bothends.base.codecs.cloudevents import is_name
from bothends.base.codecs.outbox_rows import unpack_debezium_record
from bothends.base.events import queue_of
from bothends.brokers.contract import Broker
from bothends.engine.repairs.topic_records import pages
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.features.erasure.broker_access import BrokerBlankingAccess
from bothends.features.erasure.calls import KeyTextSearch
from bothends.features.erasure.causes import CausationGraph, fingerprint
from bothends.features.erasure.result import TaskCallMentioningKey
from bothends.features.erasure.survey import (
    DecodedEventToErase,
    ErasableRecord,
    ErasureConsumerAndDatabase,
    KeysToErase,
    envelope_of,
    is_keyless,
)
from bothends.message import Record, RecordPosition
from bothends.service import Service
from bothends.stores.common.parked_messages import Name

_GROUP = "bothends-reader"
_OnMatch = Callable[[Record, Iterable[Name], bytes | None], None]


class _PageWithCauses(NamedTuple):
    """A range of offsets in one partition, with the fingerprints of the causes of its records."""

    partition: int
    begin: int
    end: int
    causes: array[int]


@dataclass(slots=True, eq=False)
class ErasureTopicSearch:
    """Searches one topic of one broker for the keys to erase. Each further ``read`` scans only the records that were added
    since."""

    console: AdminSession
    service: Service
    topic: str
    readers: Sequence[ErasureConsumerAndDatabase]
    access: BrokerBlankingAccess
    is_log: bool = False
    """Whether the topic could be scanned as a log. Queues cannot."""
    is_missing: bool = False
    is_cut: bool = False
    """Whether the topic has older records than those that were scanned."""
    error: str | None = None
    has_key: bool = False
    matches: dict[RecordPosition, ErasableRecord] = field(default_factory=dict)
    """The records with content to erase that have not been blanked."""
    first_offsets: dict[int, int] = field(default_factory=dict)
    """The offset of the oldest record in each partition."""
    topic_id: str = ""
    _pages_with_causes: list[_PageWithCauses] = field(default_factory=list)
    _arrivals: list[tuple[RecordPosition, DecodedEventToErase]] = field(default_factory=list)
    unread_calls: list[tuple[DecodedEventToErase, TaskCallMentioningKey]] = field(default_factory=list)
    """The calls of tasks that have a key in their arguments, and that consumers' positions have not passed."""
    _calls: list[tuple[RecordPosition, DecodedEventToErase, TaskCallMentioningKey]] = field(default_factory=list)
    _read_until: dict[int, int] = field(default_factory=dict)

    def read(
        self,
        target: KeysToErase,
        calls: KeyTextSearch,
        graph: CausationGraph,
        newest: int | None,
        on_match: _OnMatch,
        advance: Callable[[], object],
    ) -> None:
        """Scans the topic's new records, and adds their causes to ``graph``. Calls ``on_match`` for each record with a key to
        erase, passing the record, its (source, id) pairs, and the key that a consumer's format derives."""
        self.error = None
        with self._noting_errors():
            broker = self.console.answering_broker(self.service)
            if broker.features.positions and queue_of(self.topic) is None:
                self.is_missing = broker.topic(self.topic).state == "missing"
                for page in () if self.is_missing else self._new_pages(broker, newest):
                    self._read_page(page, target, calls, graph, on_match)
                    advance()
                self.is_log = True

    def read_caused(
        self, graph: CausationGraph, belongs: Callable[[Record, str], bool], on_match: _OnMatch, advance: Callable[[], object]
    ) -> None:
        """Reads those pages again that have events with an erased cause. Calls ``on_match`` for the records that ``belongs``
        accepts."""
        with self._noting_errors():
            for partition, begin, end, causes in self._pages_with_causes if self.error is None else ():
                if not any(map(graph.matters, causes)):
                    continue
                begin = max(begin, self.first_offsets.get(partition, 0))
                for page in pages(self.console.broker(self.service), self.topic, partition, begin, end):
                    for record in map(unpack_debezium_record, page):
                        name, cause = envelope_of(record)
                        if cause is not None and record.origin not in self.matches and belongs(record, name[1]):
                            on_match(record, self._note_match(record, name), None)
                advance()

    def unread(self) -> list[DecodedEventToErase]:
        """Returns the matching events that consumers have not read yet."""
        arrivals = []
        with self._noting_errors():
            arrivals = self._find_unread() if self.error is None else []
        return arrivals

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except (ConfigError, PositionLost, PublishError) as error:
            self.is_log = False
            self.error = str(error)

    def _new_pages(self, broker: Broker, newest: int | None) -> Iterable[list[Record]]:
        """Yields the pages of records that have not been scanned. With ``newest``, the first scan begins that many records
        before the end of each partition, or earlier if a consumer has unread records there."""
        lags = broker.lag(_GROUP, [self.topic])
        self.first_offsets = {lag.partition: lag.low for lag in lags}
        begins = {lag.partition: lag.back(lag.high, newest) if newest else lag.low for lag in lags}
        is_long = any(lag.partition not in self._read_until and begins[lag.partition] > lag.low for lag in lags)
        positions = self._read_positions(self.readers if is_long else ())
        for lag in lags:
            if lag.partition not in self._read_until:
                unread = [position for (_, partition), position in positions.items() if partition == lag.partition]
                self._read_until[lag.partition] = min([begins[lag.partition], *unread])
                self.is_cut |= self._read_until[lag.partition] > lag.low
            for page in pages(broker, self.topic, lag.partition, max(lag.low, self._read_until[lag.partition]), lag.high):
                yield page
                self._read_until[lag.partition] = page[-1].origin.offset + 1

    def _read_page(
        self, page: Sequence[Record], target: KeysToErase, calls: KeyTextSearch, graph: CausationGraph, on_match: _OnMatch
    ) -> None:
        causes = array("Q")
        for record in map(unpack_debezium_record, page):
            name, cause = envelope_of(record)
            if erased.is_blank(record):
                graph.note_erased_before(name[1])
                continue
            if target.keeps(record):
                continue
            if cause is not None:
                causes.append(fingerprint(cause))
                if is_keyless(record):
                    graph.link(cause, name[1])
            if target.has(record, name[1]):
                on_match(record, self._note_match(record, name), None)
            elif (key := self._derived_key(target, record)) is not None:
                on_match(record, self._note_match(record, name), key)
            elif (call := calls.in_record(record)) is not None:
                arrivals = (reader.arrival(record) for reader in self.readers)
                self._calls += [(record.origin, arrival, call) for arrival in arrivals if arrival]
        self.topic_id = page[0].log
        if causes:
            first, last = page[0].origin, page[-1].origin
            self._pages_with_causes.append(_PageWithCauses(first.partition, first.offset, last.offset + 1, causes))

    def _derived_key(self, target: KeysToErase, record: Record) -> bytes | None:
        """Returns a key to erase that the format of a consumer derives from a record, or None."""
        for reader in self.readers:
            if message := reader.declared.format and target.has_topic(record) and reader.envelope(record).message:
                key = message.id.encode() if message.key is None else message.key
                if key in target.keys:
                    return key
        return None

    def _note_match(self, record: Record, name: Name) -> tuple[Name, ...]:
        """Records a match, and returns its (source, id) pairs; a consumer's format may derive another one."""
        names = [name]
        for reader in self.readers:
            if reader.declared.format and (message := reader.envelope(record).message):
                names.append((message.source, message.id))
            if (arrival := reader.arrival(record)) is not None:
                names.append(arrival.name)
                self._arrivals.append((record.origin, arrival))
        valid = tuple(name for name in dict.fromkeys(names) if is_name(name[0]) and is_name(name[1]))
        self.matches[record.origin] = ErasableRecord(record.origin, record.log, valid)
        self.has_key = True
        return valid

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
