"""Publishes to Redis 7 or Valkey. Each partition of a topic is a stream: ``orders:0``, ``orders:1``...

Offsets are the ids of the entries, ``0-1``, ``0-2``..., so they have no gaps. An entry holds ``body``, ``key`` and ``at`` (the
time in milliseconds), then the headers. The consumer groups of Redis do not keep the order of keys when a consumer dies, so
bothends keeps its groups in the consumer's database.

``redis://host:6379/?retention_days=7`` says how long records are kept, for topics that are created through this URL (0: for
ever). The other parameters are redis-py's.
"""

from __future__ import annotations

import json
import time
import uuid
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from urllib.parse import parse_qsl, urlencode

import redis
from redis.backoff import NoBackoff
from redis.exceptions import NoPermissionError
from redis.retry import Retry

from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.brokers.log.broker import RecordsBroker, keep_s_of
from bothends.brokers.log.log import Topic, since
from bothends.brokers.log.refusing import refusals, refused_topics
from bothends.brokers.time_limit import time_left
from bothends.config.urls import mask
from bothends.core.risks import Risk
from bothends.errors import Blame, ConfigError, PositionLost, PublishError
from bothends.message import Headers, Record, RecordPosition
from bothends.telemetry import logs

__all__ = ["RedisBroker", "RedisRecords"]

_log = logs.get("brokers")

ANSWER_S = 2.0
"""A server that does not answer within this time counts as away. Shorter than any lease."""
_TOPIC, _OWNERS, _ID, _PROBE = "bothends:topic:", "bothends:groups", "bothends:id", "bothends:probe"
_TRIMMED = "bothends:trimmed"
"""Hash with the offset behind the last expired entry of each stream."""
_TOGETHER = 5_000
"""Entries in one transaction. The server does nothing else while it runs one."""
_TOGETHER_BYTES = 8 * 1024 * 1024
_READ_BYTES = 1024 * 1024
"""Bytes that one read should return, so that also a slow network brings them in time."""
_EXPIRE_EVERY_S = 60.0
_LOOK_ALL_S = 1.0
"""Seconds between two reads of partitions that seem to have no new records."""
_SEQUENCE_BITS = 21
_TIMED = 1 << 50
"""Offsets from here on stand for ids that begin with a time: another program has added an entry with ``XADD ... *``."""
_ABSENT = b"none"
_FIRST_FIELDS = [[body, key, b"at"] for body in (b"body", _ABSENT) for key in (b"key", _ABSENT)]


def _id_of(offset: int) -> str:
    if offset < _TIMED:
        return f"0-{offset + 1}"
    return f"{offset >> _SEQUENCE_BITS}-{offset & ((1 << _SEQUENCE_BITS) - 1)}"


def _offset_of(id: bytes) -> int:
    time_ms, _, number = id.partition(b"-")
    return int(number) - 1 if time_ms == b"0" else (int(time_ms) << _SEQUENCE_BITS) + int(number)


def _entry(record: Outgoing, at: bytes) -> list[bytes]:
    """Returns the fields of an entry. Body, key and time are known by their position, so that a header may have any name, and
    several may have the same."""
    _, key, value, headers = record
    fields = [_ABSENT if value is None else b"body", value or b"", _ABSENT if key is None else b"key", key or b"", b"at", at]
    for name, data in headers:
        fields += (name.encode("utf-8", "surrogateescape"), data)
    return fields


def _record(partition: Partition, log: str, id: bytes, fields: list[bytes]) -> Record:
    origin = RecordPosition(*partition, _offset_of(id))
    pairs = list(zip(fields[::2], fields[1::2], strict=True))
    if fields[0:5:2] in _FIRST_FIELDS:
        (has_body, body), (has_key, key), (_, at_ms) = pairs[:3]
        return Record(origin, None if has_key == _ABSENT else key, None if has_body == _ABSENT else body, _headers(pairs[3:]),
                      int(at_ms), log)
    named = dict(pairs)
    return Record(origin, named.get(b"key"), named.get(b"body"), _headers([p for p in pairs if p[0] not in (b"key", b"body")]),
                  int(id.partition(b"-")[0]), log)


def _headers(pairs: Sequence[tuple[bytes, bytes]]) -> Headers:
    return [(name.decode("utf-8", "surrogateescape"), data) for name, data in pairs]


@contextmanager
def _errors(url: str) -> Iterator[None]:
    try:
        yield
    except redis.OutOfMemoryError as error:
        raise PublishError(f"{mask(url)} has no memory left: raise maxmemory, or keep records for a shorter time",
                           blame=Blame.BROKER, reason="disk_full") from error
    except redis.RedisError as error:
        raise PublishError(f"{mask(url)}: {error}", blame=Blame.BROKER, reason="unavailable") from error


class _InTime:
    """Extends a connection of redis-py: connecting and each answer take at most the time that the poll has left."""

    _sock: Any
    socket_timeout: Any
    socket_connect_timeout: Any

    def _connect(self) -> Any:
        self.socket_connect_timeout = time_left(self.socket_timeout)
        return super()._connect()  # type: ignore[misc]

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        if self._sock is not None:
            self._sock.settimeout(time_left(self.socket_timeout))
        super().send_packed_command(command, check_health)  # type: ignore[misc]


def _connect(url: str, timeout_s: float) -> Any:
    """Returns a client, without any I/O yet."""
    # No retries: a repeated transaction would append its entries twice. No callbacks: dictionaries would lose repeated headers.
    client = redis.Redis.from_url(
        url, protocol=2, socket_timeout=timeout_s, socket_connect_timeout=timeout_s, retry=Retry(NoBackoff(), 0))
    client.response_callbacks.clear()
    pool = client.connection_pool
    pool.connection_class = type("InTime", (_InTime, pool.connection_class), {})
    return client


def _info(client: Any) -> dict[str, str]:
    return dict(line.split(":", 1) for line in client.execute_command("INFO").decode().splitlines() if ":" in line)


def _refusals(info: dict[str, str], persistent: bool) -> Iterator[Risk]:
    if int(info["redis_version"].partition(".")[0]) < 7:
        yield Risk("error", "version", f"it is version {info['redis_version']}", "version 7 is needed")
    if info.get("cluster_enabled") == "1":
        yield Risk("error", "cluster", "it is a cluster, whose transactions cannot span a topic's partitions",
                   "use one server with replicas")
    if (policy := info.get("maxmemory_policy", "noeviction")) != "noeviction":
        yield Risk("error", "eviction", f"it deletes streams when memory is short (maxmemory-policy is {policy})",
                   "run CONFIG SET maxmemory-policy noeviction, and write it into redis.conf")
    if persistent and info.get("aof_enabled") == "0":
        yield Risk("error", "persistence", "a restart would lose events (appendonly is no)",
                   "run CONFIG SET appendonly yes, and write it into redis.conf; where the provider keeps data safe by other "
                   "means, add ?persistence=unchecked to the URL")


def _warnings(client: Any, info: dict[str, str]) -> Iterator[Risk]:
    if 0 < 0.8 * int(info.get("maxmemory", 0)) < int(info["used_memory"]):
        yield Risk("warning", "memory", "more than 80 % of maxmemory is used, and a full server takes no events",
                   "raise maxmemory, or keep records for a shorter time")
    if int(info.get("connected_slaves", 0)):
        yield Risk("warning", "asynchronous-standby", "writes wait for no replica, so a failover can lose the latest events",
                   "restart a failed primary instead of promoting a replica")
    try:
        syncs = client.execute_command("CONFIG", "GET", "appendfsync")[1:]
    except redis.ResponseError:  # providers often forbid CONFIG
        syncs = []
    if not syncs or info.get("aof_enabled") != "1":
        yield Risk("unknown", "fsync", "it does not show when events reach the disk", "ask what a power failure can lose")
    elif syncs != [b"always"]:
        yield Risk("warning", "fsync", f"appendfsync is {syncs[0].decode()}, so a power failure can lose the latest events",
                   "set appendfsync always")


class RedisRecords:
    """Implements ``log.Records``, for one thread at a time."""

    def __init__(self, url: str, keep_s: float | None, *, persistent: bool) -> None:
        self._url, self._keep_s, self._persistent = url, keep_s, persistent
        self._client = _connect(url, ANSWER_S)
        self._checked = False
        self._timed: set[str] = set()
        """Streams whose ids begin with a time."""
        self._turn = 0
        self._ended: dict[Partition, int] = {}
        """Partitions without new records since the last call of ``version``, each with its end."""
        self._quiet: dict[Partition, int] = {}
        """Partitions that still had no new records when ``wait`` returned."""
        self._waited, self._look_all_at = False, 0.0
        self._page = 10
        self._expire_at: dict[Partition, float] = {}
        self._written: Partition | None = None
        """The partition of the last record that was appended."""

    def _ask(self, *command: Any) -> Any:
        with _errors(self._url):
            self._check()
            return self._client.execute_command(*command)

    def _check(self) -> None:
        """Refuses, before its first use, a server that can lose events."""
        if self._checked:
            return
        for risk in _refusals(_info(self._client), self._persistent):
            raise ConfigError(f"{mask(self._url)} cannot carry events: {risk.what}; {risk.fix}")
        self._checked = True

    def identity(self) -> str:
        self._ask("SET", _ID, uuid.uuid4().hex, "NX")
        return str(self._ask("GET", _ID).decode())

    def ping(self, timeout_s: float) -> None:
        """Writes a value, since a server without memory and a replica both answer reads but take no events."""
        client = _connect(self._url, timeout_s)
        try:
            with _errors(self._url):
                client.execute_command("SET", _PROBE, "")
        finally:
            client.close()

    # Topics

    def topic(self, name: str) -> Topic | None:
        return _read_topic(self._ask("GET", _TOPIC + name))

    def create(self, topic: str, partitions: int) -> bool:
        return self._make(topic, None, partitions, self._keep_s)

    def _make(self, name: str, instead_of: Topic | None, partitions: int, keep_s: float | None) -> bool:
        """Records the topic under a new id, and creates the streams that are missing. Returns False if another client was
        faster."""
        with _errors(self._url), self._client.pipeline() as pipe:
            self._check()
            pipe.watch(_TOPIC + name)
            if _read_topic(pipe.execute_command("GET", _TOPIC + name)) != instead_of:
                return False
            for number in range(partitions):
                if pipe.execute_command("TYPE", f"{name}:{number}") not in (b"none", b"stream"):
                    raise ConfigError(_taken(name, f"{name}:{number}"))
            pipe.multi()
            pipe.execute_command("SET", _TOPIC + name, json.dumps([uuid.uuid4().hex, partitions, keep_s or 0.0]))
            for number in range(partitions):  # there is no other command for an empty stream
                pipe.execute_command("XGROUP", "CREATE", f"{name}:{number}", _PROBE, "0", "MKSTREAM")
                pipe.execute_command("XGROUP", "DESTROY", f"{name}:{number}", _PROBE)
            try:
                pipe.execute()
            except redis.WatchError:
                return False
            return True

    def _heal(self, name: str, lost: Topic) -> None:
        """Gives the topic a new id after one of its streams was deleted by hand. Consumers then read it from its start and
        report the loss, instead of waiting for offsets that will belong to other records."""
        self._make(name, lost, lost.partitions, lost.keep_s)

    def delete(self, topic: str) -> None:
        found = self.topic(topic)
        streams = [f"{topic}:{number}" for number in range(found.partitions if found else 0)]
        self._ask("DEL", _TOPIC + topic, *(stream for stream in streams if self._ask("TYPE", stream) == b"stream"))
        if streams:
            self._ask("HDEL", _TRIMMED, *streams)

    # Writing

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        names = sorted({record.topic for record in records})
        with _errors(self._url):
            self._check()
            at = b"%d" % (time.time_ns() // 1_000_000)
            start = 0
            while start < len(records):
                stop, size = start, 0
                while stop < len(records) and stop - start < _TOGETHER and size < _TOGETHER_BYTES:
                    size += len(records[stop].value or b"")
                    stop += 1
                if failures := self._append(records, start, stop, names, at):
                    return failures
                start = stop
        if self._written is not None:  # one partition at a time, so that no batch waits for all of them
            try:
                self._expire_if_due(self._written)
            except PublishError as error:  # the new records are appended; old ones can be removed later
                _log.debug("old_records_kept", error=error)
        return {}

    def _append(
        self, records: Sequence[Outgoing], start: int, stop: int, names: list[str], at: bytes
    ) -> dict[int, PublishError]:
        """Appends all records or none, also when the server's memory runs out in the middle."""
        with self._client.pipeline() as pipe:
            pipe.watch(*(_TOPIC + name for name in names))
            found = pipe.execute_command("MGET", *(_TOPIC + name for name in names))
            topics = {name: topic for name, text in zip(names, found, strict=True) if (topic := _read_topic(text))}
            if failures := refusals(records, topics.get):
                return failures
            pipe.multi()
            streams = []
            for record in records[start:stop]:
                name, key = record.topic, record.key
                self._turn += key is None
                number = (self._turn if key is None else zlib.crc32(key)) % topics[name].partitions
                streams.append(stream := f"{name}:{number}")
                pipe.execute_command("XADD", stream, "NOMKSTREAM", "*" if stream in self._timed else "0-*", *_entry(record, at))
            try:
                answers = pipe.execute(raise_on_error=False)
            except NoPermissionError as error:
                return self._denied(records, names, topics, error)
        try:
            self._check_answers(answers, streams, records[start:stop], topics)
        except redis.ResponseError as error:
            if "WRONGTYPE" not in str(error):
                raise
            taken = next(index for index, answer in enumerate(answers) if answer is error)
            named = records[start + taken].topic
            refusal = PublishError(_taken(named, streams[taken]), blame=Blame.TOPIC, reason="storage")
            return refused_topics(records, {named}, refusal)
        self._written = Partition(name, number)
        return {}

    def _check_answers(
        self, answers: Sequence[Any], streams: Sequence[str], records: Sequence[Outgoing], topics: dict[str, Topic]
    ) -> None:
        """Raises if a stream refused its entries. It took none of them, so the caller may append all again."""
        wrong: Exception | None = None
        for answer, stream, record in zip(answers, streams, records, strict=True):
            if isinstance(answer, redis.ResponseError) and "equal or smaller" in str(answer):
                self._timed.add(stream)
                wrong = answer
            elif isinstance(answer, Exception):
                raise answer
            elif answer is None and record.topic in topics:
                self._heal(record.topic, topics.pop(record.topic))
                wrong = redis.ResponseError(f"the stream {stream} was deleted; the topic was created again")
        if wrong is not None:
            raise wrong

    def _denied(
        self, records: Sequence[Outgoing], names: list[str], topics: dict[str, Topic], error: Exception
    ) -> dict[int, PublishError]:
        """Finds out which topics this user may not write to, after the whole transaction was refused."""
        denied = set()
        for name in names:
            try:
                self._client.execute_command("XTRIM", f"{name}:0", "MAXLEN", 1 << 62)  # writes nothing
            except NoPermissionError:
                denied.add(name)
        if not denied:
            raise error
        refusal = PublishError(f"this user may not write to {', '.join(sorted(denied))}: {error}", blame=Blame.TOPIC,
                               reason="denied")
        return refused_topics(records, denied, refusal)

    # Reading

    def _ends(self, partition: Partition) -> tuple[int, int] | None:
        """Returns the first offset and the end of a partition, or None if its stream is gone."""
        try:
            answer = self._client.execute_command("XINFO", "STREAM", f"{partition.topic}:{partition.number}")
        except redis.ResponseError as error:
            if "no such key" in str(error):
                return None
            raise
        found = dict(zip(answer[::2], answer[1::2], strict=True))
        high, first = _offset_of(found[b"last-generated-id"]) + 1, found[b"first-entry"]
        low = _offset_of(first[0]) if first else high
        if first and low >= _TIMED:  # timed ids leave gaps before it, which are no losses
            low = int(self._client.execute_command("HGET", _TRIMMED, f"{partition.topic}:{partition.number}") or 0)
        return low, high

    def ends(self, topic: str) -> list[tuple[int, int]]:
        found = self.topic(topic)
        with _errors(self._url):
            return [self._ends(Partition(topic, number)) or (0, 0) for number in range(found.partitions if found else 0)]

    def _range(self, partition: Partition, offset: int, most: int) -> tuple[Topic | None, list[Record]]:
        """Returns the topic, and its records from ``offset`` on, both as of the same moment."""
        topic, number = partition
        with _errors(self._url), self._client.pipeline() as pipe:
            self._check()
            pipe.execute_command("GET", _TOPIC + topic)
            pipe.execute_command("XRANGE", f"{topic}:{number}", _id_of(offset), "+", "COUNT", most)
            text, entries = pipe.execute()
        found = _read_topic(text)
        return found, [_record(partition, found.id, id, fields) for id, fields in entries] if found else []

    def read(self, partition: Partition, offset: int, max_records: int, log: str | None = None) -> list[Record]:
        if self._quiet.get(partition) == offset:
            self._ended[partition] = offset
            return []
        self._expire_if_due(partition)
        # Begins one record earlier: if that is still there, no record before ``offset`` was removed or lost.
        topic, records = self._range(partition, offset - 1, min(max_records, self._page) + 1)
        if topic is None or log not in (None, topic.id):
            return []
        if records and records[0].origin.offset == offset - 1:
            del records[0]
        elif not records or records[0].origin.offset != offset:
            with _errors(self._url):
                ends = self._ends(partition)
            if ends is None:
                self._heal(partition.topic, topic)
                return []
            if not ends[0] <= offset <= ends[1]:
                raise PositionLost(*partition, position=offset, low=ends[0], high=ends[1])
        if records:
            size = sum(len(record.value or b"") for record in records) + 1
            self._page = max(1, min(1_000, _READ_BYTES * len(records) // size))
        else:
            self._ended[partition] = offset
        return records[:max_records]

    def version(self) -> int:
        self._ended.clear()
        if not self._waited or time.monotonic() >= self._look_all_at:  # a stream may have been deleted, or cut short
            self._quiet = {}
            self._look_all_at = time.monotonic() + _LOOK_ALL_S
        self._waited = False
        return 0  # ``wait`` knows from the offsets whether something is new

    def wait(self, version: int, timeout_s: float) -> None:
        if not self._ended:
            time.sleep(timeout_s)
            return
        streams = [f"{topic}:{number}" for topic, number in self._ended]
        found = self._ask("XREAD", "COUNT", 1, "BLOCK", max(1, int(min(timeout_s, ANSWER_S / 2) * 1000)), "STREAMS", *streams,
                          *(_id_of(offset - 1) for offset in self._ended.values()))
        self._quiet, self._waited = {} if found else dict(self._ended), True

    # Retention

    def trim(self, partition: Partition, before: int) -> None:
        stream = f"{partition.topic}:{partition.number}"
        if last := self._ask("XREVRANGE", stream, _id_of(before - 1), "-", "COUNT", 1):
            self._ask("HSET", _TRIMMED, stream, _offset_of(last[0][0]) + 1)
            self._ask("XTRIM", stream, "MINID", _id_of(before))

    def _expire_if_due(self, partition: Partition) -> None:
        """Removes expired records. Readers call it too, so that no record is delivered long after its time."""
        now = time.monotonic()
        if now < self._expire_at.get(partition, 0.0):
            return
        self._expire_at[partition] = now + _EXPIRE_EVERY_S
        topic, oldest = self._range(partition, -1, 1)
        if topic is None or not topic.keep_s or not oldest:
            return
        until_ms = int((time.time() - topic.keep_s) * 1000)
        if oldest[0].timestamp_ms < until_ms:
            self.trim(partition, since(self, partition, *self.ends(partition.topic)[partition.number], until_ms))

    # Names of groups

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        self._ask("HSET" if adopt else "HSETNX", _OWNERS, group, json.dumps(database))
        return DatabaseId(*json.loads(self._ask("HGET", _OWNERS, group) or json.dumps(database)))

    def disown(self, group: str) -> None:
        self._ask("HDEL", _OWNERS, group)

    def close(self) -> None:
        self._client.close()


def _taken(topic: str, key: str) -> str:
    return (f"topic {topic!r} needs the key {key!r} for a stream, and another program keeps data there: give events a database "
            f"of their own, such as redis://host/1")


def _read_topic(text: bytes | None) -> Topic | None:
    if not text:
        return None
    id, partitions, keep_s = json.loads(text)
    return Topic(id, partitions, keep_s or None)


class RedisBroker(RecordsBroker):
    """Implements ``contract.Broker`` for Redis. The module's text describes the URL."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        address, _, query = url.partition("?")
        given = dict(parse_qsl(query)) | options
        self._keep_s, persistence = keep_s_of(given, url), given.pop("persistence", "checked")
        if persistence not in ("checked", "unchecked"):
            raise ConfigError(f"{mask(url)}: persistence is checked or unchecked")
        self._persistent = persistence == "checked"
        self._address = f"{address}?{urlencode(given)}" if given else address
        try:
            _connect(self._address, ANSWER_S).connection_pool.make_connection()  # its error names an unknown option
        except (ValueError, TypeError) as error:
            raise ConfigError(f"{mask(url)} is no URL that redis-py can use: {error}") from error

    def open_records(self) -> RedisRecords:
        return RedisRecords(self._address, self._keep_s, persistent=self._persistent)

    def risks(self, topic: str | None = None) -> list[Risk]:
        if topic:
            return []
        with _errors(self.url), _connect(self._address, ANSWER_S) as client:
            info = _info(client)
            return [*_refusals(info, self._persistent), *_warnings(client, info)]
