"""Keeps topics in a PostgreSQL database, which any number of hosts and services may share.

The URL is that of the database. ``?retention_days=7`` says how long records are kept, for topics that are created through this
URL (0: for ever). Groups are kept in the database of each consumer.
"""

from __future__ import annotations

import json
import time
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

import msgspec

from bothends.brokers.contract import DatabaseId, Lag, Outgoing, Partition
from bothends.brokers.database_listener import Listener
from bothends.brokers.database_readers import Readers
from bothends.brokers.log.broker import RecordsBroker, keep_s_of
from bothends.brokers.log.log import Topic
from bothends.brokers.log.quiet import Quiet
from bothends.brokers.log.refusing import refusals, refused_topics
from bothends.brokers.log.shared_poller import Page, Place, SharedPoller
from bothends.brokers.notes import read_note
from bothends.brokers.time_limit import time_left
from bothends.config.urls import mask, parts_of
from bothends.core.retention import Window
from bothends.core.risks import Risk
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.message import Headers, Record, position_of
from bothends.stores import open_store
from bothends.stores.log_tables import LEAP_MIN, Appended, LogPage, LogRow, LogTables, TopicUnusable
from bothends.stores.receipts import Fate, Receipt
from bothends.stores.rows import pack_headers, unpack_headers
from bothends.telemetry import logs

__all__ = ["DatabaseBroker", "DatabaseRecords"]

_log = logs.get("brokers")

_RETENTION = "retention_days"
_KEEP_MAX_S = 36_500 * 86_400
_TOGETHER, _TOGETHER_BYTES = 5_000, 8 * 1024 * 1024
"""Records and bytes of one transaction."""
_READ_MAX = 10_000
_NAMED = 8
"""Partitions that an error names."""
_EXPIRE_EVERY_S = 60.0


@dataclass(slots=True)
class Confirmed:
    """Remembers how far the server has confirmed records to this process, to tell whether a failover has lost any."""

    history: str = ""
    ends: dict[Partition, tuple[str, int]] = field(default_factory=dict)
    """The topic's id, and the offset behind the last confirmed record."""
    latest: Receipt | None = None
    shared_fates: set[bool] = field(default_factory=set)
    """For the outboxes that this process publishes: whether they are in the broker's database."""


class DatabaseRecords:
    """Implements ``log.Records``, ``LooksUpMany``, ``Wakes`` and ``ReadsTogether``, for one thread at a time. It appends on
    ``tables``, which are its own, and borrows one of the ``readers`` for all else. With ``writes``, ``ping`` asks whether the
    server takes events."""

    def __init__(
        self,
        tables: LogTables,
        readers: Readers,
        listener: Listener,
        poller: SharedPoller,
        keep_s: float | None,
        confirmed: Confirmed,
        *,
        writes: bool,
    ) -> None:
        self._tables, self._readers, self._listener, self.poller = tables, readers, listener, poller
        self._keep_s, self._confirmed, self._writes = keep_s, confirmed, writes
        self._turn = 0
        self.quiet: Quiet | None = None
        """Is set once this object serves a subscription."""
        self._expire_at = 0.0

    def _lent(self, timeout_s: float | None = None) -> AbstractContextManager[LogTables]:
        return self._readers.lent(self, timeout_s)

    def identity(self) -> str:
        with self._lent() as tables:
            return tables.identity()

    def ping(self, timeout_s: float) -> None:
        with self._lent(timeout_s) as tables:
            tables.ping(timeout_s, writes=self._writes)

    def risks(self) -> list[Risk]:
        with self._lent() as tables:
            return tables.risks()

    def topic(self, name: str) -> Topic | None:
        with self._lent() as tables:
            return Topic(*found) if (found := tables.topic(name)) else None

    def topics(self, names: Collection[str]) -> dict[str, Topic]:
        found = self._listener.look(self, names)
        return {name: Topic(*found[name][:3]) for name in names if name in found}

    def create(self, topic: str, partitions: int) -> bool:
        """Needs no write if the topic exists, so that workers also start on a server that takes none."""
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
        if failures := refusals(records, lambda _: True):
            return failures
        if records:
            self._expire_if_due()  # first, since it makes room on a full disk
        try:
            for rows in self._in_parts(records):
                self._note(self._tables.append(rows))
        except TopicUnusable as error:
            return refused_topics(records, {error.topic}, error)
        except PublishError as error:
            if error.reason != "no_tables":
                raise
            return refusals(records, lambda _: False)
        return {}

    def _in_parts(self, records: Sequence[Outgoing]) -> Iterator[list[LogRow]]:
        rows: list[LogRow] = []
        size = 0
        for topic, key, value, headers in records:
            self._turn += key is None
            rows.append(row := LogRow(topic, self._turn if key is None else zlib.crc32(key), key, value, pack_headers(headers)))
            size += len(key or b"") + len(value or b"") + len(row.headers)
            if len(rows) >= _TOGETHER or size >= _TOGETHER_BYTES:
                yield rows
                rows, size = [], 0
        if rows:
            yield rows

    def _note(self, appended: Appended) -> None:
        """Raises ConfigError, once, if a failover has lost confirmed records that no outbox will publish again: a consumer that
        had not read them cannot know."""
        for topic in appended.leapt:
            _log.warning("broker_failed_over", topic=topic, effect="its latest records are lost if the standby was behind")
        confirmed, lost = self._confirmed, []
        if confirmed.history != appended.history:
            lost = [
                f"{topic}[{number}]"
                for (topic, number), (log, end) in sorted(confirmed.ends.items())
                if _since_failover(self._tables, Receipt(confirmed.history, topic, number, log, end)) == "lost"
            ]
            confirmed.history, confirmed.ends = appended.history, {}
        confirmed.ends |= {Partition(topic, number): (log, end) for topic, number, log, end in appended.ends}
        confirmed.latest = Receipt(appended.history, *appended.ends[-1])
        if lost and confirmed.shared_fates != {True}:
            raise ConfigError(
                f"a failover or a restore of the broker has lost confirmed records of {len(lost)} partitions "
                f"({', '.join(lost[:_NAMED])}). Start this relay again. Unless the outbox is in the broker's database, publish "
                f"the latest events again. A synchronous standby prevents this"
            )

    def fate(self, receipt: Receipt) -> Fate:
        with self._lent() as tables:
            return "no_failover" if receipt.history == tables.history() else _since_failover(tables, receipt)

    def _expire_if_due(self) -> None:
        if (now := time.monotonic()) < self._expire_at:
            return
        self._expire_at = now + _EXPIRE_EVERY_S
        try:
            if _expire(self._tables):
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
            if quiet.ends.get(partition) == (log, offset):
                return []
            quiet.reading(partition)
        with self._lent() as tables:
            page = tables.read(*partition, offset, min(max_records, _READ_MAX))
        records, high = _page_of(partition, offset, log, page, has_rows=max_records > 0)
        if quiet is not None and log is not None and (records[-1].origin.offset + 1 if records else offset) == high:
            quiet.read_to_end(partition, log, high)
        return records

    def pages(self, wanted: Mapping[Place, int]) -> dict[Place, Page | None]:
        try:
            with self._lent() as tables:
                read = tables.pages([(*partition, offset, count) for (partition, offset, _), count in wanted.items()])
        except TopicUnusable as error:
            return dict.fromkeys([place for place in wanted if place[0].topic == error.topic] or wanted)
        except Exception as error:  # each subscription reads alone next, and reports the error if it lasts
            _log.debug("shared_read_failed", error=error)
            return dict.fromkeys(wanted)
        found: dict[Place, Page | None] = {}
        for place, page in zip(wanted, read, strict=False):
            try:
                found[place] = _page_of(*place, page, has_rows=True)
            except PositionLost:
                found[place] = None
        return found

    def is_watching(self) -> bool:
        return self._listener.error is None

    def version(self) -> int:
        if self.quiet is None:
            self.quiet = self._listener.add()
        self.quiet.news.clear()
        self._listener.check()
        return 0  # ``wait`` knows from the listener whether something is new

    def wait(self, version: int, timeout_s: float) -> None:
        if self.quiet is not None:
            self.quiet.news.wait(timeout_s)

    rest = wait

    def wake(self) -> None:
        if (quiet := self.quiet) is not None:
            quiet.news.set()

    # Names of groups

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        with self._lent() as tables:
            return _read_owner(group, tables.owner(group, json.dumps(database), adopt=adopt))

    def owners(self, groups: Mapping[str, DatabaseId]) -> dict[str, DatabaseId]:
        with self._lent() as tables:
            found = tables.owners({group: json.dumps(database) for group, database in groups.items()})
        return {group: _read_owner(group, owner) for group, owner in found.items()}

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


def _since_failover(tables: LogTables, receipt: Receipt) -> Fate:
    page = tables.read(receipt.topic, receipt.partition, receipt.end, 0)
    if page is None or page.log != receipt.log:
        return "no_failover"
    return "lost" if receipt.end > page.high or page.follows < receipt.end < page.starts else "kept"


def _expire(tables: LogTables) -> bool:
    try:
        tables.upgrade()
    except PublishError as error:
        if error.reason == "refused":  # records expire from the earlier tables too
            tables.expire()
        raise
    return tables.expire()


def _headers(packed: bytes) -> Headers:
    """Headers that another program has packed in its own way arrive as one, so that they stop no consumer."""
    try:
        return unpack_headers(packed)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return [("unreadable-headers", packed)]


def _page_of(partition: Partition, offset: int, log: str | None, page: LogPage | None, *, has_rows: bool) -> Page:
    """Checks what was read from ``offset`` on, and raises PositionLost. A topic that is gone, or has another id than ``log``,
    ends at ``offset``. ``has_rows`` says whether any record was asked for."""
    if page is None or log not in (None, page.log):
        return Page([], offset)
    topic, number = partition
    if not page.low <= offset <= page.high:
        raise PositionLost(topic, number, position=offset, low=page.low, high=page.high)
    rows = _unbroken(partition, offset, page) if log is not None and has_rows else page.rows
    records = [
        Record(position_of((topic, number, at)), key, value, _headers(headers), at_ms, page.log)
        for at, at_ms, key, value, headers in rows
    ]
    return Page(records, page.high)


def _unbroken(partition: Partition, offset: int, page: LogPage) -> list[tuple[int, int, bytes | None, bytes | None, bytes]]:
    """Returns the rows that follow ``offset`` without a gap. Raises PositionLost if the very next record is missing."""
    topic, number = partition
    if page.follows < offset < page.starts:
        resume, what = page.follows, f"a failover or a restore has lost the records from {page.follows} on, which were read"
    else:
        first = max(offset, page.starts)
        rows = [row for index, row in enumerate(page.rows) if row[0] == first + index]
        if rows or offset == page.high:
            return rows
        resume = page.rows[0][0] if page.rows else page.stops
        what = f"another program has deleted the records {first} to {resume - 1} before this consumer read them"
    raise PositionLost(
        topic,
        number,
        position=offset,
        low=page.low,
        high=page.high,
        what=(f"{what}. Go on with: bothends consumers reset CONSUMER --topic {topic} --partition {number} --to {resume}"),
    )


class DatabaseBroker(RecordsBroker):
    """Implements ``Broker``, ``Expires`` and ``GivesReceipts`` for PostgreSQL. The module's text describes the URL. All
    users of one object, and of those that ``grouped`` returns, share its listener, its readers and its poller."""

    _may_share_database = True

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        query = parts_of(url)[3]
        pairs = [pair.partition("=") for pair in query.split("&")]  # not decoded: libpq takes no + for a space
        given = {name: value for name, _, value in pairs if name == _RETENTION} | options
        self._keep_s = keep_s_of(given, url)
        if (self._keep_s or 0) > _KEEP_MAX_S:
            raise ConfigError(f"{mask(url)}: {_RETENTION} is at most 36500; 0 keeps records for ever")
        if given:
            raise ConfigError(f"{mask(url)} has no option {min(given)!r}; write libpq's parameters into the URL")
        kept = "&".join("".join(pair) for pair in pairs if pair[0] != _RETENTION)
        self._database = open_store((url.removesuffix(query) + kept).removesuffix("?"))
        self._confirmed = Confirmed()
        self._open_tables = partial(self._database.log_tables, time_left)
        self._readers = Readers(self._open_tables, self._database.url)
        self._listener = Listener(self._open_tables, self._readers)
        self._poller = SharedPoller()

    def open_records(self) -> DatabaseRecords:
        shared = (self._readers, self._listener, self._poller)
        return DatabaseRecords(self._open_tables(), *shared, self._keep_s, self._confirmed, writes=self._store is None)

    def add_outbox(self, database_url: str) -> bool:
        self._confirmed.shared_fates.add(shares_fate := database_url == self._database.url)
        return not shares_fate

    def receipt(self) -> Receipt | None:
        return self._confirmed.latest

    def fate(self, receipt: Receipt) -> Fate:
        with self._using:
            return cast(DatabaseRecords, self._records).fate(receipt)

    def lag(self, group: str, topics: Sequence[str]) -> list[Lag]:
        with self._using:
            found = super().lag(group, topics)
            wide = {lag.topic for lag in found if lag.high - lag.low >= LEAP_MIN}
            leaps = [(topic, *leap) for topic in wide for leap in cast(DatabaseRecords, self._records).leaps(topic)]
        # A leap behind ``high`` has come since that was read.
        return [
            lag._replace(gaps=tuple(leap[2:] for leap in leaps if leap[:2] == lag[:2] and leap[3] < lag.high)) for lag in found
        ]

    def expire(self, keep_going: Callable[[], bool]) -> None:
        with closing(self.open_records()) as records:
            while records.expire() and keep_going():
                pass

    def window(self, topic: str) -> Window:
        keep_s = super().window(topic).keep_s
        return Window(topic, keep_s, (keep_s or 0.0) / 7)  # a segment takes records for a seventh of the retention

    def risks(self, topic: str | None = None) -> list[Risk]:
        if topic:
            return []
        with closing(self.open_records()) as records:
            return records.risks()

    def close(self) -> None:
        super().close()
        self._readers.close()
