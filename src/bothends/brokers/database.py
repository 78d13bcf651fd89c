"""Keeps topics in a PostgreSQL database, which any number of hosts and services may share.

The URL is that of the database. ``?retention_days=7`` says how long records are kept, for topics that are created through this
URL (0: for ever). Groups are kept in the database of each consumer.
"""

import json
import time
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

import msgspec

from bothends.base.config.urls import mask, parts_of
from bothends.brokers.contract import DatabaseId, Lag, Outgoing, Partition
from bothends.brokers.database_listener import DatabaseBrokerReadPool, NewRecordListener
from bothends.brokers.log.broker import RecordsBroker, keep_s_of
from bothends.brokers.log.log import TopicMetadata, refusals, refused_topics
from bothends.brokers.log.shared_poller import CaughtUpPartitions, ReadPosition, RecordPage, SharedPoller
from bothends.brokers.notes import read_note
from bothends.brokers.time_limit import time_left
from bothends.core.retention import TopicRetention
from bothends.core.risks import ConfigurationRisk
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.message import Headers, Record, RecordPosition, position_of
from bothends.stores import open_store
from bothends.stores.log_tables import (
    LEAP_MIN,
    BrokerAppendResult,
    BrokerTableClient,
    BrokerTableRow,
    PartitionRecordPage,
    TopicUnusable,
)
from bothends.stores.receipts import BrokerPublishReceipt, Fate
from bothends.stores.rows import pack_headers, unpack_headers
from bothends.stores.together import read_together
from bothends.telemetry import logs

_log = logs.get("brokers")

_RETENTION = "retention_days"
_KEEP_MAX_S = 36_500 * 86_400
_TOGETHER, _TOGETHER_BYTES = 5_000, 8 * 1024 * 1024
"""The most records and bytes that one append transaction takes."""
_READ_MAX = 10_000
_NAMED = 8
"""The most partitions that an error message lists."""
_EXPIRE_EVERY_S = 60.0


@dataclass(slots=True)
class ConfirmedPublishOffsets:
    """Remembers up to which offsets the server has confirmed this process's appends, to detect records that a failover has
    lost."""

    history: str = ""
    ends: dict[Partition, tuple[str, int]] = field(default_factory=dict)
    """For each partition, the topic's id and the offset after the last confirmed record."""
    latest: BrokerPublishReceipt | None = None
    shared_fates: set[bool] = field(default_factory=set)
    """For each outbox that this process publishes, whether it is in the broker's database."""


class DatabaseRecordLog:
    """Reads and writes the topics that are stored in PostgreSQL, for one thread at a time. Implements ``Records``,
    ``LooksUpMany``, ``Wakes`` and ``SupportsSharedPolling``.

    Appends use the object's own connection, ``tables``. Everything else borrows a connection from ``readers``. With ``writes``,
    ``ping`` also checks that the server accepts events.
    """

    def __init__(
        self,
        tables: BrokerTableClient,
        readers: DatabaseBrokerReadPool,
        listener: NewRecordListener,
        poller: SharedPoller,
        keep_s: float | None,
        confirmed: ConfirmedPublishOffsets,
        *,
        writes: bool,
    ) -> None:
        self._tables, self._readers, self._listener, self.poller = tables, readers, listener, poller
        self._keep_s, self._confirmed, self._writes = keep_s, confirmed, writes
        self._turn = 0
        self.quiet: CaughtUpPartitions | None = None
        """The partitions that were read to their end. It is set once this object serves a subscription."""
        self._expire_at = 0.0

    def _lent(self, timeout_s: float | None = None) -> AbstractContextManager[BrokerTableClient]:
        return self._readers.lent(self, timeout_s)

    def identity(self) -> str:
        with self._lent() as tables:
            return tables.identity()

    def ping(self, timeout_s: float) -> None:
        with self._lent(timeout_s) as tables:
            tables.ping(timeout_s, writes=self._writes)

    def risks(self) -> list[ConfigurationRisk]:
        with self._lent() as tables:
            return tables.risks()

    def topic(self, name: str) -> TopicMetadata | None:
        with self._lent() as tables:
            return TopicMetadata(*row) if (row := tables.topic(name)) else None

    def topics(self, names: Collection[str]) -> dict[str, TopicMetadata]:
        existing = self._listener.look(self, names)
        return {name: TopicMetadata(*existing[name][:3]) for name in names if name in existing}

    def create(self, topic: str, partitions: int) -> bool:
        """Creates the topic, and returns False if it exists already. An existing topic needs no write, so that workers also
        start on a server that accepts none."""
        with self._lent() as tables:
            try:
                tables.upgrade()
            except PublishError as error:
                if error.reason != "refused":
                    raise
                _log.error("refused", error=error, effect="the broker's tables are not upgraded", do="see `bothends doctor`")
            return tables.topic(topic) is None and tables.create(topic, partitions, self._keep_s)

    def delete(self, topic: str) -> None:
        with self._lent() as tables:
            tables.delete(topic)

    # Writing

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        # Only the sizes are checked here. A missing topic shows up as an error of the append below.
        if failures := refusals(records, lambda _: True):
            return failures
        if records:
            # Remove expired records before appending. On a full disk the append raises, so an expiry that came after it would
            # never run and free space.
            self._expire_if_due()
        try:
            # Each part is a transaction of its own. If a later part fails, the earlier ones stay in the log, but no record of
            # this call is reported as confirmed. Sending them again adds duplicates and loses nothing.
            for rows in self._split_into_transactions(records):
                self._note(self._tables.append(rows))
        except TopicUnusable as error:
            return refused_topics(records, {error.topic}, error)
        except PublishError as error:
            if error.reason != "no_tables":
                raise
            # The tables are created together with the first topic. Without them, every topic of the batch is missing.
            return refusals(records, lambda _: False)
        return {}

    def _split_into_transactions(self, records: Sequence[Outgoing]) -> Iterator[list[BrokerTableRow]]:
        rows: list[BrokerTableRow] = []
        size = 0
        for topic, key, value, headers in records:
            # Records without a key go to the partitions in turn. The others go by the hash of their key, so that
            # the records of one key stay in one partition, in order.
            if key is None:
                self._turn += 1
            rows.append(
                row := BrokerTableRow(topic, self._turn if key is None else zlib.crc32(key), key, value, pack_headers(headers))
            )
            size += len(key or b"") + len(value or b"") + len(row.headers)
            if len(rows) >= _TOGETHER or size >= _TOGETHER_BYTES:
                yield rows
                rows, size = [], 0
        if rows:
            yield rows

    def _note(self, appended: BrokerAppendResult) -> None:
        """Records the offsets that an append has confirmed. Raises ConfigError, once, if a failover has lost records that were
        confirmed earlier and that no outbox will publish again. A consumer that had not read them yet cannot notice the
        loss."""
        for topic in appended.leapt:
            _log.warning(
                "broker_failed_over", topic=topic, effect="the topic's latest records are lost if the standby was behind"
            )
        confirmed, lost = self._confirmed, []
        # The history changes with each failover or restore. The new server may lack records that the old one confirmed, so
        # check the remembered offsets before this append's offsets replace them.
        if confirmed.history != appended.history:
            lost = [
                f"{topic}[{number}]"
                for (topic, number), (log, end) in sorted(confirmed.ends.items())
                if _since_failover(self._tables, BrokerPublishReceipt(confirmed.history, topic, number, log, end)) == "lost"
            ]
            # Forget the old offsets before raising below. Otherwise every later append would report the same loss.
            confirmed.history, confirmed.ends = appended.history, {}
        confirmed.ends |= {Partition(topic, number): (log, end) for topic, number, log, end in appended.ends}
        confirmed.latest = BrokerPublishReceipt(appended.history, *appended.ends[-1])
        # An outbox in the broker's own database is rolled back together with the topics, and publishes the lost records again.
        # Any other outbox has them marked as published, so the operator must be told.
        if lost and confirmed.shared_fates != {True}:
            raise ConfigError(
                f"a failover or a restore of the broker has lost confirmed records of {len(lost)} partitions "
                f"({', '.join(lost[:_NAMED])}). Start this relay again. Unless the outbox is in the broker's database, publish "
                f"the latest events again. A synchronous standby prevents this"
            )

    def fate(self, receipt: BrokerPublishReceipt) -> Fate:
        with self._lent() as tables:
            return "no_failover" if receipt.history == tables.history() else _since_failover(tables, receipt)

    def _expire_if_due(self) -> None:
        if (now := time.monotonic()) < self._expire_at:
            return
        # Schedule the next expiry first, so that one that fails is not repeated with every append.
        self._expire_at = now + _EXPIRE_EVERY_S
        try:
            if _expire(self._tables):
                # More records have expired than one step removes, so the next append continues.
                self._expire_at = now
        except PublishError as error:  # publishing goes on; a purge meets the same error, and reports it
            _log.debug("old_records_kept", error=error)

    def expire(self) -> bool:
        """Removes some expired records. Returns whether more can be removed at once."""
        with self._lent() as tables:
            return _expire(tables)

    def trim(self, partition: Partition, before: int) -> None:
        with self._lent() as tables:
            tables.trim(*partition, before)

    # Reading

    def ends(self, topic: str) -> list[tuple[int, int]]:
        with self._lent() as tables:
            return tables.ends(topic)

    def leaps(self, topic: str) -> list[tuple[int, int, int]]:
        with self._lent() as tables:
            return tables.leaps(topic)

    def read(self, partition: Partition, offset: int, max_records: int, log: str | None = None) -> list[Record]:
        if (quiet := self.quiet) is not None:
            # An earlier read reached the end at this offset, and the listener has seen no append since. Skip the query.
            if quiet.ends.get(partition) == (log, offset):
                return []
            # Mark the read before sending the query. If a record is appended while the query runs, the listener removes the
            # mark, and ``read_to_end`` below does nothing. Otherwise the partition would count as caught up although the query
            # had missed that record.
            quiet.reading(partition)
        with self._lent() as tables:
            page = tables.read(*partition, offset, min(max_records, _READ_MAX))
        records, high = _page_of(partition, offset, log, page, has_rows=max_records > 0)
        if quiet is not None and log is not None and (records[-1].origin.offset + 1 if records else offset) == high:
            quiet.read_to_end(partition, log, high)
        return records

    def pages(self, wanted: Mapping[ReadPosition, int]) -> dict[ReadPosition, RecordPage | None]:
        try:
            with self._lent() as tables:
                read = tables.pages([(*partition, offset, count) for (partition, offset, _), count in wanted.items()])
        except TopicUnusable as error:
            # One unusable topic fails the whole statement. Only its partitions get None, which makes their subscriptions poll
            # separately and report the error. The other partitions are left out, and are read in the next round.
            return dict.fromkeys([place for place in wanted if place[0].topic == error.topic] or wanted)
        except Exception as error:  # Each subscription then polls separately and reports a lasting error.
            _log.debug("shared_read_failed", error=error)
            return dict.fromkeys(wanted)
        pages: dict[ReadPosition, RecordPage | None] = {}
        # ``read`` may be shorter than ``wanted``: the database leaves out the remaining pages once its answer is large.
        for place, page in zip(wanted, read, strict=False):
            try:
                pages[place] = _page_of(*place, page, has_rows=True)
            except PositionLost:
                # The subscription's own poll reads this partition again and handles the error there.
                pages[place] = None
        return pages

    def first_records(self, positions: Sequence[RecordPosition]) -> dict[RecordPosition, Record]:
        with self._lent() as tables:
            pages = tables.pages([(*position, 1) for position in positions])
        return {
            position: record
            for position, page in zip(positions, pages, strict=False)
            for record in _page_of(Partition(*position[:2]), position.offset, None, page, has_rows=True).records
        }

    def is_watching(self) -> bool:
        return self._listener.error is None

    def version(self) -> int:
        if self.quiet is None:
            self.quiet = self._listener.add()
        # A poll calls this before it reads its partitions. A notification that arrives during those reads sets the event again,
        # and ``wait`` returns at once. Clearing the event after the reads would lose that wake-up.
        self.quiet.news.clear()
        self._listener.check()
        # ``wait`` ignores the version, and waits for the listener's event instead.
        return 0

    def wait(self, version: int, timeout_s: float) -> None:
        if self.quiet is not None:
            self.quiet.news.wait(timeout_s)

    rest = wait

    def wake(self) -> None:
        if (quiet := self.quiet) is not None:
            quiet.news.set()

    # Erasing

    def inventory(self) -> tuple[list[str], dict[str, DatabaseId]]:
        with self._lent() as tables:
            topics, owners = tables.inventory()
        return topics, {group: _read_owner(group, owner) for group, owner in owners.items()}

    def blank(self, partition: Partition, topic_id: str, headers: Mapping[int, Headers]) -> None:
        with self._lent() as tables:
            tables.blank(topic_id, partition.number, {offset: pack_headers(replaced) for offset, replaced in headers.items()})

    # Names of groups

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        with self._lent() as tables:
            return _read_owner(group, tables.owner(group, json.dumps(database), adopt=adopt))

    def owners(self, groups: Mapping[str, DatabaseId]) -> dict[str, DatabaseId]:
        with self._lent() as tables:
            stored_owners = tables.owners({group: json.dumps(database) for group, database in groups.items()})
        return {group: _read_owner(group, owner) for group, owner in stored_owners.items()}

    def disown(self, group: str) -> None:
        with self._lent() as tables:
            tables.disown(group)

    def close(self) -> None:
        quiet, self.quiet = self.quiet, None
        if quiet is not None:
            self._listener.remove(quiet)
        self._readers.release(self)
        self._tables.close()


def _read_owner(group: str, note: str) -> DatabaseId:
    return read_note(f"the owner of the group {group!r}", note, DatabaseId)


def _since_failover(tables: BrokerTableClient, receipt: BrokerPublishReceipt) -> Fate:
    """Returns whether the record of ``receipt`` has survived a failover. A deleted or recreated topic gives ``no_failover``."""
    page = tables.read(receipt.topic, receipt.partition, receipt.end, 0)
    if page is None or page.log != receipt.log:
        return "no_failover"
    # The first append after a failover jumps to a much higher offset. Before that append, a lost record lies beyond the
    # partition's end. After it, the record lies in the skipped range.
    return "lost" if receipt.end > page.high or page.follows < receipt.end < page.starts else "kept"


def _expire(tables: BrokerTableClient) -> bool:
    try:
        tables.upgrade()
    except PublishError as error:
        # The upgrade was refused, but old records must expire from the old tables too.
        if error.reason == "refused":
            tables.expire()
        raise
    return tables.expire()


def _headers(packed: bytes) -> Headers:
    """Unpacks a record's headers. If another program has packed them in its own format, returns the raw bytes as a single
    header, so that the record does not stop the consumer."""
    try:
        return unpack_headers(packed)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return [("unreadable-headers", packed)]


def _page_of(
    partition: Partition, offset: int, log: str | None, page: PartitionRecordPage | None, *, has_rows: bool
) -> RecordPage:
    """Turns the rows that were read from ``offset`` on into a page of records. Raises PositionLost if the partition does not
    have that offset. If the topic is gone, or its id is not ``log``, the page is empty and ends at ``offset``. ``has_rows``
    says whether the read asked for any records."""
    if page is None or log not in (None, page.log):
        return RecordPage([], offset)
    topic, number = partition
    if not page.low <= offset <= page.high:
        raise PositionLost(topic, number, position=offset, low=page.low, high=page.high)
    # Only subscriptions pass ``log``, and they must not skip a missing record unnoticed. Other readers get the rows that exist.
    rows = _contiguous_rows(partition, offset, page) if log is not None and has_rows else page.rows
    records = [
        Record(position_of((topic, number, at)), key, value, _headers(headers), at_ms, page.log)
        for at, at_ms, key, value, headers in rows
    ]
    return RecordPage(records, page.high)


def _contiguous_rows(
    partition: Partition, offset: int, page: PartitionRecordPage
) -> list[tuple[int, int, bytes | None, bytes | None, bytes]]:
    """Returns the rows that follow ``offset`` without a gap. Raises PositionLost if the very next record is missing."""
    topic, number = partition
    # Offsets jump from ``follows`` to ``starts`` after a failover. A position between the two means that this consumer has read
    # records on the old server that the new one never got.
    if page.follows < offset < page.starts:
        resume, what = (
            page.follows,
            f"a failover or a restore has lost the records from {page.follows} onward, which this consumer had already read",
        )
    else:
        first = max(offset, page.starts)
        # Deliver only the rows before the first gap. The next read then begins at the gap, and reports it below.
        rows = [row for index, row in enumerate(page.rows) if row[0] == first + index]
        if rows or offset == page.high:
            return rows
        resume = page.rows[0][0] if page.rows else page.stops
        what = f"another program has deleted the records {first} to {resume - 1} before this consumer read them"
    raise PositionLost(topic, number, position=offset, low=page.low, high=page.high, what=what, resume=resume)


class DatabaseBroker(RecordsBroker):
    """A broker that keeps its topics in PostgreSQL. Implements ``Broker``, ``ExpiresRecordsOnRequest``, ``ReportsManyLags``,
    ``ReadsManyRecords``, ``BlanksRecords`` and ``BrokerWithFailoverCheck``. The module's docstring describes the URL.

    All users of one broker object, and of the copies that ``grouped`` returns, share its listener, its read connections and its
    poller.
    """

    _may_share_database = True

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        query = parts_of(url)[3]
        pairs = [pair.partition("=") for pair in query.split("&")]  # not decoded: libpq takes no + for a space
        settings = {name: value for name, _, value in pairs if name == _RETENTION} | options
        self._keep_s = keep_s_of(settings, url)
        if (self._keep_s or 0) > _KEEP_MAX_S:
            raise ConfigError(f"{mask(url)}: {_RETENTION} must be at most 36500; 0 keeps records forever")
        if settings:
            raise ConfigError(f"{mask(url)} has no option {min(settings)!r}; write libpq's parameters into the URL")
        libpq_query = "&".join("".join(pair) for pair in pairs if pair[0] != _RETENTION)
        self._database = open_store((url.removesuffix(query) + libpq_query).removesuffix("?"))
        self._confirmed = ConfirmedPublishOffsets()
        self._open_tables = partial(self._database.log_tables, time_left)
        self._readers = DatabaseBrokerReadPool(self._open_tables, self._database.url)
        self._listener = NewRecordListener(self._open_tables, self._readers)
        self._poller = SharedPoller()

    def open_records(self) -> DatabaseRecordLog:
        shared = (self._readers, self._listener, self._poller)
        return DatabaseRecordLog(self._open_tables(), *shared, self._keep_s, self._confirmed, writes=self._store is None)

    def add_outbox(self, database_url: str) -> bool:
        self._confirmed.shared_fates.add(shares_fate := database_url == self._database.url)
        return not shares_fate

    def receipt(self) -> BrokerPublishReceipt | None:
        return self._confirmed.latest

    def fate(self, receipt: BrokerPublishReceipt) -> Fate:
        with self._using:
            return cast(DatabaseRecordLog, self._records).fate(receipt)

    def lag(self, group: str, topics: Sequence[str]) -> list[Lag]:
        return self.lags({group: topics})[group]

    def lags(self, topics_by_group: Mapping[str, Sequence[str]]) -> dict[str, list[Lag]]:
        names = dict.fromkeys(topic for topics in topics_by_group.values() for topic in topics)
        with self._using:
            records = cast(DatabaseRecordLog, self._records)
            logs = {name: metadata.id for name in names if (metadata := records.topic(name))}
            # Read the positions before the ends, or a position could lie beyond the end of its partition.
            positions = self._read_positions(list(topics_by_group)) if names else {}
            ends = {name: records.ends(name) for name in names}
            leaps = {name: records.leaps(name) for name in names if any(high - low >= LEAP_MIN for low, high in ends[name])}

        def lag_of(group: str, topic: str, number: int, low: int, high: int) -> Lag:
            # A failover may have added a gap between the two queries. Such a gap lies beyond ``high``, so it is left out.
            gaps = tuple(leap[1:] for leap in leaps.get(topic, ()) if leap[0] == number and leap[2] < high)
            return Lag(topic, number, positions.get((group, logs.get(topic), number), -1), low, high, gaps=gaps)

        return {
            group: [
                lag_of(group, topic, number, *end) for topic in dict.fromkeys(topics) for number, end in enumerate(ends[topic])
            ]
            for group, topics in topics_by_group.items()
        }

    def _read_positions(self, groups: Sequence[str]) -> dict[tuple[str, str | None, int], int]:
        """Returns the stored positions of these groups, by group, topic id and partition."""
        if self._store is None:
            return {}
        members = self._members()
        stored = members.connection.run(read_together(self._store.admin, list(map(members.rows.positions, groups))))
        return {(group, row.log, row.number): row.position for group, rows in zip(groups, stored, strict=True) for row in rows}

    def first_records(self, positions: Sequence[RecordPosition]) -> dict[RecordPosition, Record]:
        with self._using:
            return cast(DatabaseRecordLog, self._records).first_records(positions) if positions else {}

    def inventory(self) -> tuple[list[str], dict[str, DatabaseId]]:
        with self._using:
            return cast(DatabaseRecordLog, self._records).inventory()

    def blank(self, partition: Partition, topic_id: str, headers: Mapping[int, Headers]) -> None:
        with self._using:
            cast(DatabaseRecordLog, self._records).blank(partition, topic_id, headers)

    def expire(self, keep_going: Callable[[], bool]) -> None:
        with closing(self.open_records()) as records:
            while records.expire() and keep_going():
                pass

    def window(self, topic: str) -> TopicRetention:
        keep_s = super().window(topic).keep_s
        return TopicRetention(topic, keep_s, (keep_s or 0.0) / 7)  # a segment takes records for a seventh of the retention

    def risks(self, topic: str | None = None) -> list[ConfigurationRisk]:
        if topic:
            return []
        with closing(self.open_records()) as records:
            return records.risks()

    def close(self) -> None:
        super().close()
        self._readers.close()
