"""Keeps a log in a SQLite file that the processes of one machine share. There is no server to install or run.

``embedded:///events.log`` is relative to the working directory, ``embedded:////var/lib/shop/events.log`` absolute.
``?retention_days=7`` (the default) removes records that are older than seven days and that every group has read;
``retention_days=0`` keeps all for ever. A record that a group has not read stays, however old it is. In a topic that no group
has ever read, age alone decides, since it would grow for ever.

A commit has reached the disk (WAL, synchronous=FULL). While another process holds the write lock, or the disk is full, the log
counts as an unavailable broker, and no record is to blame.
"""

from __future__ import annotations

import contextlib
import os
import random
import sqlite3
import threading
import time
import uuid
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from typing import Any, Protocol
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from bothends.base.config.urls import mask
from bothends.base.system import sqlite_wal as wal
from bothends.base.system.processes import boot_clock
from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.brokers.embedded_formats import prepare
from bothends.brokers.log.broker import LogBroker, keep_s_of
from bothends.brokers.log.groups import SqlConsumerGroupStore
from bothends.brokers.log.log import LEASE_S, TopicMetadata, refusals
from bothends.brokers.time_limit import time_left
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, ConfigError, PositionLost, PublishError
from bothends.message import Headers, Record, RecordPosition
from bothends.stores.caller_transaction import SqliteExecutor
from bothends.stores.groups import sqlite_groups
from bothends.stores.steps import Steps, run
from bothends.telemetry import logs

_log = logs.get("brokers")

_EXPIRE_EVERY_S = 60.0
_WAIT_MIN_S = 0.002
_WAIT_MAX_S = 0.02
_UNWATCHED_S = 0.1
"""Seconds for which a group member waits for a commit on its own connection, after the watcher has woken it."""
_READ_BYTES_MAX = 8 * 1024 * 1024
TRIM_ROWS = 5_000
"""The most records that one transaction removes."""
PROBE_BYTES = 256 * 1024
# Random bytes, since SQLite does not write pages that do not change.
_PROBE = "insert into meta values ('probe', hex(randomblob(?))) on conflict (name) do update set value = excluded.value"
_NOTE_KEEP = "insert into meta values ('keep_s', ?1) on conflict (name) do update set value = ?1 where value <> ?1"
_OPEN_TIMEOUT_S = 2.0
_BLANK_TIMEOUT_S = 30.0
_ASK_EVERY_S = 0.01

Ends = Mapping[Partition, tuple[str, int]]
"""For each partition, the topic's id and the offset of the next record."""


class SqliteLogConnection:
    """Holds one connection to the embedded broker's SQLite file, for one thread at a time. The first use opens it."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._connection: sqlite3.Connection | None = None
        self._busy_ms = -1

    @contextlib.contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        with self._errors():
            yield self._open(_OPEN_TIMEOUT_S)

    @contextlib.contextmanager
    def writing(self, timeout_s: float | None = None) -> Iterator[sqlite3.Connection]:
        """Runs one transaction. Waits up to ``timeout_s`` for the write lock, by default ``_OPEN_TIMEOUT_S``."""
        with self._errors():
            connection = self._open(_OPEN_TIMEOUT_S if timeout_s is None else timeout_s)
            connection.execute("begin immediate")
            try:
                yield connection
                connection.execute("commit")
            except BaseException:
                if connection.in_transaction:
                    connection.execute("rollback")
                raise

    @contextlib.contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.DatabaseError as error:
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
                reason, text = (
                    "locked",
                    "another process holds the write lock; work resumes automatically when the lock is released",
                )
            elif code == sqlite3.SQLITE_FULL:
                reason, text = "disk_full", "the disk is full; free some space"
            elif code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                reason, text = "corrupt", "the file is damaged or is not a broker log; restore it or use another file"
            elif isinstance(error, sqlite3.OperationalError):
                reason, text = "unavailable", "check that the folder exists and is writable"
            else:
                raise
            raise PublishError(f"the log {self.path!r}: {error}; {text}", blame=Blame.BROKER, reason=reason) from error

    def _open(self, timeout_s: float) -> sqlite3.Connection:
        timeout_s = time_left(timeout_s)
        if self._connection is None:
            # Autocommit, since transactions begin with an explicit BEGIN. One thread may open the file and another one use it.
            connection = sqlite3.connect(
                self.path, timeout=timeout_s, isolation_level=None, check_same_thread=False, cached_statements=64
            )
            try:
                self._prepare(connection, timeout_s)
            except BaseException:
                connection.close()
                raise
            self._connection = connection
        busy_ms = int(timeout_s * 1000)
        if busy_ms != self._busy_ms:
            self._connection.execute(f"pragma busy_timeout = {busy_ms}")
            self._busy_ms = busy_ms
        return self._connection

    def _prepare(self, connection: sqlite3.Connection, timeout_s: float) -> None:
        wal.enter(connection, timeout_s)
        connection.execute("pragma synchronous = full")
        prepare(connection, self.path)

    def data_version(self) -> int:
        """Returns a number that changes when another connection has committed. Costs no I/O."""
        with self.reading() as connection:
            return int(connection.execute("pragma data_version").fetchone()[0])

    def close(self) -> None:
        connection, self._connection = self._connection, None
        self._busy_ms = -1
        if connection is not None:
            connection.close()


_NAMES_AS_BYTES = b"\xc1"
"""First byte of headers whose names are packed as bytes. MessagePack never uses this byte."""
_decode = msgspec.msgpack.Decoder(list[tuple[str, bytes]]).decode
_decode_bytes = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode
_encode = msgspec.msgpack.Encoder().encode


def _pack(headers: Headers) -> bytes:
    """Packs headers with their names as text. If a name is not UTF-8 (it has lone surrogates), all names are packed as their
    original bytes."""
    try:
        return _encode(headers)
    except UnicodeEncodeError:
        return _NAMES_AS_BYTES + _encode([(name.encode("utf-8", "surrogateescape"), data) for name, data in headers])


def _unpack(packed: bytes) -> Headers:
    if packed[:1] == _NAMES_AS_BYTES:
        return [(name.decode("utf-8", "surrogateescape"), data) for name, data in _decode_bytes(packed[1:])]
    return _decode(packed)


def _number_of(connection: sqlite3.Connection, topic: str) -> int:
    """Returns the number that the topic has in the tables; 0 if it does not exist."""
    row = connection.execute("select id from topics where name = ?", [topic]).fetchone()
    return 0 if row is None else int(row[0])


class SqliteRecordLog(SqlConsumerGroupStore):
    """Stores the embedded broker's records and consumer groups in a SQLite file. Implements ``Log`` and
    ``Wakes``. Each user (publisher, member, broker) has its own instance and connection."""

    def __init__(self, path: str, keep_s: float | None, watcher: EndOffsetWatcher) -> None:
        super().__init__(self, sqlite_groups())
        self._file = SqliteLogConnection(path)
        self._keep_s = keep_s
        self._expire_at = 0.0
        self._watcher, self._news = watcher, threading.Event()
        self._is_woken = False
        self._ended: dict[Partition, tuple[str, int]] = {}
        """The topic's id and the offset of each partition's latest read, since the last call of ``version``."""

    def identity(self) -> str:
        with self._file.reading() as connection:
            return str(connection.execute("select value from meta where name = 'id'").fetchone()[0])

    def ping(self, timeout_s: float) -> None:
        """Checks that the file can be written. It writes PROBE_BYTES, because a transaction still begins on a disk that has no
        space for a batch."""
        with self._file.writing(timeout_s) as connection:
            connection.execute(_PROBE, [PROBE_BYTES // 2])

    def topic(self, name: str) -> TopicMetadata | None:
        with self._file.reading() as connection:
            row = connection.execute("select log, partitions from topics where name = ?", [name]).fetchone()
            return None if row is None else TopicMetadata(*row)

    def create(self, topic: str, partitions: int) -> bool:
        with self._file.writing() as connection:
            inserted = connection.execute(
                "insert into topics (name, partitions, log) values (?, ?, ?) on conflict (name) do nothing",
                [topic, partitions, uuid.uuid4().hex],
            )
            if inserted.rowcount == 0:
                return False
            connection.executemany(
                "insert into partitions (topic, number) values (?, ?)",
                [(_number_of(connection, topic), number) for number in range(partitions)],
            )
            return True

    def delete(self, topic: str) -> None:
        with self._file.writing() as connection:
            number = _number_of(connection, topic)
            for table, column in (("records", "topic"), ("partitions", "topic"), ("topics", "id")):
                connection.execute(f"delete from {table} where {column} = ?", [number])

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        with self._file.writing(timeout_s) as connection:
            failures = refusals(records, lambda topic: _number_of(connection, topic))
            if not failures:
                self._append(connection, records)
        try:
            self._expire_if_due()
        except PublishError as error:  # the new records are appended; old ones can be removed later
            _log.debug("old_records_kept", error=error)
        return failures

    @staticmethod
    def _append(connection: sqlite3.Connection, records: Sequence[Outgoing]) -> None:
        now_ms = time.time_ns() // 1_000_000
        topics: dict[str, tuple[int, list[int]]] = {}
        rows = []
        for name, key, value, headers in records:
            id_and_ends = topics.get(name)
            if id_and_ends is None:
                number = _number_of(connection, name)
                highs = connection.execute("select high from partitions where topic = ? order by number", [number])
                id_and_ends = topics[name] = (number, [high for (high,) in highs])
            topic, ends = id_and_ends
            number = random.randrange(len(ends)) if key is None else zlib.crc32(key) % len(ends)
            rows.append((topic, number, ends[number], key, value, _pack(headers), now_ms))
            ends[number] += 1
        connection.executemany("insert into records values (?, ?, ?, ?, ?, ?, ?)", rows)
        connection.executemany(
            "update partitions set high = ? where topic = ? and number = ? and high <> ?",
            [(high, topic, number, high) for topic, ends in topics.values() for number, high in enumerate(ends)],
        )

    def ends(self, topic: str) -> list[tuple[int, int]]:
        with self._file.reading() as connection:
            return connection.execute(
                "select low, high from partitions join topics on id = topic where name = ? order by number", [topic]
            ).fetchall()

    def read(self, partition: Partition, offset: int, max_records: int, log: str | None = None) -> list[Record]:
        """Returns the partition's records from ``offset`` on: up to 8 MiB, and at least one if there is any."""
        name, number = partition
        with self._file.reading() as connection:
            ends = connection.execute(
                "select low, high, topic, log from partitions join topics on id = topic where name = ? and number = ? "
                "and log = coalesce(?, log)",
                [name, number, log],
            ).fetchone()
            if ends is None:
                return []
            low, high, topic, log = ends
            if not low <= offset <= high:
                raise PositionLost(name, number, position=offset, low=low, high=high)
            records: list[Record] = []
            self._ended[partition] = (log, offset)
            if offset == high or max_records < 1:
                return records
            size = 0
            cursor = connection.execute(
                "select offset, key, value, headers, at_ms from records where topic = ? and number = ? and offset >= ? "
                "order by offset limit ?",
                [topic, number, offset, max_records],
            )
            for at, key, value, packed, at_ms in cursor:
                records.append(Record(RecordPosition(name, number, at), key, value, _unpack(packed), at_ms, log))
                size += len(value or b"") + len(packed)
                if size >= _READ_BYTES_MAX:
                    break
            cursor.close()
            return records

    def all_ends(self) -> Ends:
        with self._file.reading() as connection:
            rows = connection.execute("select name, number, log, high from partitions join topics on id = topic")
            return {Partition(name, number): (log, high) for name, number, log, high in rows}

    def version(self) -> int:
        self._ended, self._is_woken = {}, False
        self._news.clear()
        return self._file.data_version()

    def wait(self, version: int, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        pause_s = _WAIT_MIN_S
        while (left := deadline - time.monotonic()) > 0 and self._file.data_version() == version:
            time.sleep(min(pause_s, left))
            pause_s = min(pause_s * 1.5, _WAIT_MAX_S)

    def rest(self, version: int, timeout_s: float) -> None:
        with self._watcher.watching(self._ended, self._news):
            has_news = self._news.wait(timeout_s)
        # A watcher that fails, or that finds a different file at the path, wakes this member every time. Wait on the member's
        # own connection too, so that it does not poll in a tight loop.
        if has_news and not self._is_woken:
            self.wait(version, min(timeout_s, _UNWATCHED_S))

    def wake(self) -> None:
        self._is_woken = True
        self._news.set()

    # Retention

    def trim(self, partition: Partition, before: int) -> None:
        more = True
        while more:
            with self._file.writing() as connection:
                more = self._trim(connection, _number_of(connection, partition.topic), partition.number, before)

    @staticmethod
    def _trim(connection: sqlite3.Connection, topic: int, number: int, before: int) -> bool:
        """Removes up to TRIM_ROWS of the records below ``before``. Returns whether there may be more."""
        connection.execute(
            "update partitions set low = max(low, min(?, high)) where topic = ? and number = ?", [before, topic, number]
        )
        deleted = connection.execute(
            "delete from records where topic = ?1 and number = ?2 and offset in (select offset from records "
            "where topic = ?1 and number = ?2 and offset < ?3 order by offset limit ?4)",
            [topic, number, before, TRIM_ROWS],
        )
        return deleted.rowcount == TRIM_ROWS

    def _expire_if_due(self) -> None:
        if (now := time.monotonic()) < self._expire_at:
            return
        with self._file.writing(0.0) as connection:
            connection.execute(_NOTE_KEEP, [str(self._keep_s or 0)])
            more = self._expire(connection)
        self._expire_at = now if more else now + _EXPIRE_EVERY_S

    def expire(self) -> bool:
        with self._file.writing() as connection:
            return self._expire(connection)

    def _expire(self, connection: sqlite3.Connection) -> bool:
        """Removes some of the records that are too old and that every group of their topic has read. Returns whether there may
        be more.

        The retention is that of the latest publisher, because other processes need not have it in their URL. If this URL's
        retention is longer, it applies instead, since it may have been raised.
        """
        keep_s = next((float(value) for (value,) in connection.execute("select value from meta where name = 'keep_s'")), 0)
        if not keep_s or not self._keep_s:
            return False
        before_ms, more = int((time.time() - max(keep_s, self._keep_s)) * 1000), False
        read_by_all = connection.execute(
            "select t.id, p.number, min(position) from bothends_group_positions p join topics t using (log) "
            "group by t.id, p.number union all select topic, number, high from partitions where topic not in "
            "(select id from topics join bothends_group_positions using (log))"
        ).fetchall()
        for topic, number, read_to in read_by_all:
            last = connection.execute(
                "select max(offset) from (select offset, at_ms from records where topic = ? and number = ? and offset < ? "
                "order by offset limit ?) where at_ms < ?",
                [topic, number, read_to, TRIM_ROWS, before_ms],
            ).fetchone()[0]
            if last is not None:
                more = self._trim(connection, topic, number, last + 1) or more
        return more

    # Erasing

    def inventory(self) -> tuple[list[str], dict[str, DatabaseId]]:
        with self._file.reading() as connection:
            topics = [name for (name,) in connection.execute("select name from topics")]
            return topics, {group: DatabaseId(*owner) for group, *owner in connection.execute("select * from owners")}

    def blank(self, partition: Partition, topic_id: str, headers: Mapping[int, Headers]) -> None:
        with self._file.writing(_BLANK_TIMEOUT_S) as connection:
            connection.execute("pragma secure_delete = on")
            connection.executemany(
                "update records set key = null, value = null, headers = ? "
                "where topic = (select id from topics where log = ?) and number = ? and offset = ?",
                [(_pack(replaced), topic_id, partition.number, offset) for offset, replaced in headers.items()],
            )
        with self._file.reading() as connection:
            connection.execute("pragma wal_checkpoint(truncate)")  # the write-ahead log has the old pages

    # Groups

    def _run[T](self, steps: Steps[T]) -> T:
        with self._file.writing() as connection:
            return run(steps, SqliteExecutor(connection))

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        with self._file.writing() as connection:
            connection.execute(f"insert or {'replace' if adopt else 'ignore'} into owners values (?, ?, ?)", [group, *database])
            return DatabaseId(*connection.execute("select database, place from owners where grp = ?", [group]).fetchone())

    def disown(self, group: str) -> None:
        with self._file.writing() as connection:
            connection.execute("delete from owners where grp = ?", [group])

    def abandoned(self) -> dict[str, int]:
        with self._file.reading() as connection:
            return dict(
                connection.execute(
                    "select group_name, sum(max(0, high - position)) as unread from bothends_group_positions p "
                    "join topics t using (log) join partitions e on e.topic = t.id and e.number = p.number "
                    "where group_name not in (select group_name from bothends_group_members where abs(? - seen) <= ?) "
                    "group by group_name having unread > 0 order by group_name",
                    [boot_clock(), LEASE_S],
                ).fetchall()
            )

    def close(self) -> None:
        self._file.close()


class EmbeddedBroker(LogBroker):
    """A broker that keeps its log in a SQLite file. Implements ``Broker``, ``BlanksRecords`` and ``ExpiresRecordsOnRequest``.
    The module's docstring describes the URL."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        parts = urlsplit(url)
        settings = dict(parse_qsl(parts.query)) | options
        self._path = unquote(parts.path.removeprefix("/"))
        if parts.netloc or not self._path or self._path.endswith("/"):
            raise ConfigError(f"the URL must be embedded:///path or embedded:////absolute/path, not {mask(url)!r}")
        self._keep_s = keep_s_of(settings, url)
        if settings:
            raise ConfigError(f"{mask(url)!r}: the only option is retention_days, not {', '.join(map(str, settings))}")
        self._watcher = EndOffsetWatcher(self.open_records)

    def open_records(self) -> SqliteRecordLog:
        return SqliteRecordLog(self._path, self._keep_s, self._watcher)

    def inventory(self) -> tuple[list[str], dict[str, DatabaseId]]:
        with closing(self.open_records()) as log:
            return log.inventory()

    def blank(self, partition: Partition, topic_id: str, headers: Mapping[int, Headers]) -> None:
        with closing(self.open_records()) as log:
            log.blank(partition, topic_id, headers)

    def keeps_read_s(self) -> float | None:
        return self._keep_s

    def expire(self, keep_going: Callable[[], bool]) -> None:
        if os.path.exists(self._path):
            with contextlib.closing(self.open_records()) as log:
                while log.expire() and keep_going():
                    pass


class _PollableLogEndOffsets(Protocol):
    def version(self) -> int: ...

    def all_ends(self) -> Ends: ...

    def close(self) -> None: ...


class EndOffsetWatcher:
    """Polls the embedded log's end offsets, and wakes the idle members whose partitions have changed. Its thread and connection
    exist only while a member is waiting.

    SQLite does not announce commits, so one thread polls for them. Each heartbeat is a commit too. If the members polled for
    themselves, all of them would read their partitions at every heartbeat of any member.
    """

    def __init__(self, open_log: Callable[[], _PollableLogEndOffsets]) -> None:
        self._open_log = open_log
        self._lock = threading.Lock()
        self._resting: dict[threading.Event, Ends] = {}
        self._runs = self._has_newcomer = False

    @contextmanager
    def watching(self, ends: Ends, news: threading.Event) -> Iterator[None]:
        """While the block runs, sets the event ``news`` as soon as a partition's end in the log differs from its value in
        ``ends``."""
        with self._lock:
            if not self._runs:
                threading.Thread(target=self._run, name="bothends-watcher", daemon=True, **empty_context()).start()
                self._runs = True
            self._resting[news], self._has_newcomer = ends, True
        try:
            yield
        finally:
            with self._lock:
                del self._resting[news]

    def _run(self) -> None:
        seen_version: int | None = None
        current_ends: Ends = {}
        with closing(self._open_log()) as log:
            while True:
                time.sleep(_ASK_EVERY_S)
                # List the waiting members before reading the log. If the ends were read first, a member could have read further
                # meanwhile, and would be woken for nothing.
                with self._lock:
                    resting, must_compare, self._has_newcomer = list(self._resting.items()), self._has_newcomer, False
                    if not resting:
                        self._runs = False
                        return
                try:
                    if (version := log.version()) != seen_version:
                        seen_version, current_ends, must_compare = version, log.all_ends(), True
                except Exception as error:
                    _log.debug(
                        "log_not_watched",
                        error=error,
                        effect="each consumer polls the broker's log itself, and reports its own errors",
                    )
                    seen_version, current_ends, must_compare = None, {}, True
                if must_compare:
                    for news, ends in resting:
                        if not ends.items() <= current_ends.items():
                            news.set()
