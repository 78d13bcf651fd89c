"""Keeps the records of topics in the streams of Redis."""

import json
import time
import uuid
import zlib
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import redis
from redis.exceptions import NoPermissionError

from bothends.base.config.urls import mask
from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.brokers.log.log import Partitions, Seconds, TopicMetadata, refusals, refused_topics
from bothends.brokers.notes import NoteId, identity_in, read_note
from bothends.brokers.redis.client import InterruptibleRedisRead, connect, errors, errors_of, info_of, server_ms
from bothends.brokers.redis.entries import (
    FOREIGN,
    RedisStreamInfo,
    RedisStreamTrimmer,
    StreamChangeDetector,
    added_ms,
    entry_of,
    has_offset,
    id_of,
    own_records,
    record_of,
    stream_of,
)
from bothends.brokers.time_limit import may_begin, poll_limit
from bothends.errors import Blame, ConfigError, PositionLost, PublishError
from bothends.message import Record
from bothends.telemetry import logs

_log = logs.get("brokers")

_TOPIC, _OWNERS, _ID, _PROBE = "bothends:topic:", "bothends:groups", "bothends:id", "bothends:probe"
_TOGETHER = 5_000
"""Entries in one transaction. The server does nothing else while it runs one."""
_TOGETHER_BYTES, _TOGETHER_BYTES_LEAST = 8 * 1024 * 1024, 512 * 1024
"""A server closes the connection of a client that needs more memory than it allows, which may be as little as 1 MB. So
transactions and pages get smaller after one has failed."""
_READ_BYTES = 1024 * 1024
"""Bytes that one read should return, so that also a slow network brings them in time."""
_EXPIRE_EVERY_S = 60.0
_LOOK_ALL_S = 1.0
"""Seconds between two reads of partitions that seem to have no new records."""
_BLOCK_S = 1.0
"""The longest that ``wait`` blocks at the server, in seconds. It is shorter than the timeout for an answer."""


class RedisRecordLog:
    """Reads and writes topics as Redis streams, for one thread at a time. Implements ``Records``, ``LooksUpMany`` and
    ``Wakes``. ``written`` has the topics that were appended to, and is shared by all instances of one broker. With
    ``writes``, ``ping`` also checks that the server accepts events."""

    def __init__(self, url: str, keep_s: float | None, *, persistent: bool, writes: bool, written: set[str]) -> None:
        self._url, self._keep_s, self._persistent = url, keep_s, persistent
        self._writes, self._topics_written = writes, written
        self._client = connect(url)
        self._removals = RedisStreamTrimmer(self._client)
        self._blocking = InterruptibleRedisRead(self._client.connection_pool)
        self._tails = StreamChangeDetector(self._client)
        self._counts: dict[Partition, tuple[str, int, int]] = {}
        """The topic's id, an offset, and how many entries the stream has ever had below it."""
        self._checked = False
        self._appended = False
        """Whether the latest ``append`` has succeeded."""
        self._timed: set[str] = set()
        """Streams whose ids begin with a time."""
        self._turn = 0
        self._ended: dict[Partition, int] = {}
        """Partitions without new records since the last call of ``version``, each with its end."""
        self._quiet: dict[Partition, int] = {}
        """Partitions that still had no new records when the server was last asked."""
        self._waited, self._look_all_at = False, 0.0
        self._page, self._together_bytes = 10, _TOGETHER_BYTES
        self._expire_at: dict[Partition, float] = {}
        self._written: Partition | None = None
        """The partition of the last record that was appended."""

    def _ask(self, *command: Any) -> Any:
        with errors(self._url):
            self._check()
            return self._client.execute_command(*command)

    def _check(self) -> None:
        """Raises ConfigError if the server's settings can lose events. After the check has passed once, it is skipped."""
        if self._checked:
            return
        for risk in errors_of(info_of(self._client), self._persistent):
            raise ConfigError(f"{mask(self._url)} cannot carry events: {risk.what}; {risk.fix}")
        self._checked = True

    def _try_transaction(self) -> None:
        """Raises if this user may not use MULTI and EXEC. Without this check, the server would run a transaction's commands one
        by one, and then report a failure."""
        with self._client.pipeline(transaction=False) as pipe:
            pipe.execute_command("MULTI").execute_command("EXEC").execute()

    def identity(self) -> str:
        if not (stored := self._ask("GET", _ID)):
            self._ask("SET", _ID, uuid.uuid4().hex, "NX")
        return identity_in(stored or self._ask("GET", _ID))

    def ping(self, timeout_s: float) -> None:
        """Checks that the server answers. For a relay it writes a value, because a replica or a server that is out of memory
        answers reads but accepts no events."""
        with errors(self._url), connect(self._url, timeout_s) as client:
            if not self._writes:
                client.execute_command("GET", _PROBE)
                return
            try:
                client.execute_command("SET", _PROBE, "")
            except redis.OutOfMemoryError:
                self._free_memory()
                client.execute_command("SET", _PROBE, "")

    def _free_memory(self) -> None:
        """Removes expired records of the topics that this process writes to. They may have no reader that would."""
        with poll_limit(0.0):
            for name in list(self._topics_written):
                for number in range(topic.partitions if (topic := self.topic(name)) else 0):
                    if may_begin():
                        self._expire_if_due(Partition(name, number))

    # Topics

    def topic(self, name: str) -> TopicMetadata | None:
        return _read_topic(name, self._ask("GET", _TOPIC + name))

    def topics(self, names: Collection[str]) -> dict[str, TopicMetadata]:
        texts = self._ask("MGET", *(_TOPIC + name for name in names)) if names else []
        return {name: topic for name, text in zip(names, texts, strict=True) if (topic := _read_topic(name, text))}

    def create(self, topic: str, partitions: int) -> bool:
        return self._make(topic, None, partitions, self._keep_s)

    def _make(self, name: str, instead_of: TopicMetadata | None, partitions: int, keep_s: float | None) -> bool:
        """Records the topic under a new id, and creates the streams that are missing. Returns False if another client was
        faster."""
        with errors(self._url), self._client.pipeline() as pipe:
            self._check()
            self._try_transaction()
            pipe.watch(_TOPIC + name)
            if _read_topic(name, pipe.execute_command("GET", _TOPIC + name)) != instead_of:
                return False
            key_types = {f"{name}:{number}": pipe.execute_command("TYPE", f"{name}:{number}") for number in range(partitions)}
            for stream, key_type in key_types.items():
                if key_type not in (b"none", b"stream"):
                    raise ConfigError(_taken(name, stream))
            self._removals.forget([stream for stream, key_type in key_types.items() if key_type == b"none"])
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

    def _recreate_topic(self, name: str, lost: TopicMetadata) -> None:
        """Gives the topic a new id after one of its streams was deleted by hand. Consumers then read it from its start and
        report the loss, instead of waiting for offsets that will belong to other records."""
        self._make(name, lost, lost.partitions, lost.keep_s)

    def delete(self, topic: str) -> None:
        metadata = self.topic(topic)
        streams = [f"{topic}:{number}" for number in range(metadata.partitions if metadata else 0)]
        self._ask("DEL", _TOPIC + topic, *(stream for stream in streams if self._ask("TYPE", stream) == b"stream"))
        with errors(self._url):
            self._removals.forget(streams)

    # Writing

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        names = sorted({record.topic for record in records})
        with errors(self._url):
            self._check()
            if not self._appended:
                self._try_transaction()
            self._appended = False
            self._topics_written.update(names)
            at = b"%d" % (server_ms(self._client) or time.time_ns() // 1_000_000)
            start = 0
            while start < len(records):
                stop = self._end_of_part(records, start)
                try:
                    if failures := self._append(records, start, stop, names, at):
                        return failures
                except redis.ConnectionError, redis.TimeoutError, redis.WatchError:
                    self._together_bytes = max(_TOGETHER_BYTES_LEAST, self._together_bytes // 4)
                    raise
                start = stop
        self._appended = True
        if self._written is not None:  # one partition at a time, so that no batch waits for all of them
            try:
                self._expire_if_due(self._written)
            except PublishError as error:  # the new records are appended; old ones can be removed later
                _log.debug("old_records_kept", error=error)
        return {}

    def _end_of_part(self, records: Sequence[Outgoing], start: int) -> int:
        """Returns the end index of the records, from ``start`` on, that fit into one transaction. Keys and headers count
        towards the size only after a failure has lowered the limit."""
        size, is_short, stop = 0, self._together_bytes < _TOGETHER_BYTES, min(len(records), start + _TOGETHER)
        for index in range(start, stop):
            _, key, value, headers = records[index]
            size += len(value or b"")
            if is_short:
                size += len(key or b"") + sum(len(name) + len(data) for name, data in headers)
            if size > self._together_bytes:
                return max(index, start + 1)
        return stop

    def _append(
        self, records: Sequence[Outgoing], start: int, stop: int, names: list[str], at: bytes
    ) -> dict[int, PublishError]:
        """Appends ``records[start:stop]`` in one transaction, and returns the errors by index. It appends all of them or none,
        even if the server runs out of memory midway."""
        with self._client.pipeline() as pipe:
            pipe.watch(*(_TOPIC + name for name in names))
            texts = pipe.execute_command("MGET", *(_TOPIC + name for name in names))
            topics = {name: topic for name, text in zip(names, texts, strict=True) if (topic := _read_topic(name, text))}
            if failures := refusals(records, topics.get):
                return failures
            pipe.multi()
            streams = []
            for record in records[start:stop]:
                name, key = record.topic, record.key
                if key is None:
                    self._turn += 1
                number = (self._turn if key is None else zlib.crc32(key)) % topics[name].partitions
                streams.append(stream := f"{name}:{number}")
                pipe.execute_command(
                    "XADD", stream, "NOMKSTREAM", "*" if stream in self._timed else "0-*", *entry_of(record, at)
                )
            try:
                answers = pipe.execute(raise_on_error=False)
            except NoPermissionError as error:
                return self._denied(records, names, error)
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
        self, answers: Sequence[Any], streams: Sequence[str], records: Sequence[Outgoing], topics: dict[str, TopicMetadata]
    ) -> None:
        """Raises if a stream refused its entries. It took none of them, so the caller may append all again."""
        refusal: Exception | None = None
        for answer, stream, record in zip(answers, streams, records, strict=True):
            if isinstance(answer, redis.ResponseError) and "equal or smaller" in str(answer):
                self._timed.add(stream)
                refusal = answer
            elif isinstance(answer, Exception):
                raise answer
            elif answer is None and record.topic in topics:
                self._recreate_topic(record.topic, topics.pop(record.topic))
                refusal = redis.ResponseError(f"the stream {stream} was deleted; the topic was created again")
        if refusal is not None:
            raise refusal

    def _denied(self, records: Sequence[Outgoing], names: list[str], error: Exception) -> dict[int, PublishError]:
        """Finds out which topics this user may not write to, after the whole transaction was refused."""
        denied = set()
        for name in names:
            try:
                self._client.execute_command("XTRIM", f"{name}:0", "MAXLEN", 1 << 62)  # writes nothing
            except NoPermissionError:
                denied.add(name)
        if not denied or "' command" in str(error):
            raise error
        refusal = PublishError(
            f"denied: this user may not write to {', '.join(sorted(denied))}; grant it with ACL SETUSER: "
            + " ".join(f"~{name}:*" for name in sorted(denied)),
            blame=Blame.TOPIC,
            reason="denied",
        )
        return refused_topics(records, denied, refusal)

    # Reading

    def ends(self, topic: str) -> list[tuple[int, int]]:
        metadata = self.topic(topic)
        streams = [f"{topic}:{number}" for number in range(metadata.partitions if metadata else 0)]
        with errors(self._url):
            return [
                (self._removals.low(stream, extent), extent.high) if (extent := self._removals.extent(stream)) else (0, 0)
                for stream in streams
            ]

    def _range(self, partition: Partition, offset: int, most: int) -> tuple[TopicMetadata | None, list[Record], bytes | None]:
        """Reads up to ``most`` entries from ``offset`` on. Returns the topic, the records, and the id of the entry that ended
        the read because it is too large for an offset, if any.

        The topic is read before and after the entries instead of in a transaction, because a server that is out of memory
        refuses every transaction.
        """
        with errors(self._url), self._client.pipeline(transaction=False) as pipe:
            self._check()
            pipe.execute_command("GET", _TOPIC + partition.topic)
            pipe.execute_command("XRANGE", stream_of(partition), id_of(offset), "+", "COUNT", most)
            pipe.execute_command("GET", _TOPIC + partition.topic)
            before, entries, after = pipe.execute()
        if before != after or (topic := _read_topic(partition.topic, after)) is None:
            return None, [], None
        records = own_records(partition, topic.id, entries)
        for id, fields in entries[len(records) :]:
            record = record_of(partition, topic.id, id, fields)
            if record.origin.offset >= FOREIGN - 1 and not has_offset(id):
                return topic, records, id
            records.append(record)
        return topic, records, None

    def read(self, partition: Partition, offset: int, max_records: int, log: str | None = None) -> list[Record]:
        if self._quiet.get(partition) == offset:
            self._ended[partition] = offset
            return []
        self._expire_if_due(partition)
        # Begins one record earlier: if that is still there, no record behind it was trimmed.
        try:
            topic, records, oversized_id = self._range(partition, offset - 1, min(max_records, self._page) + 1)
        except PublishError:
            self._page = max(1, min(max_records, self._page) // 8)
            raise
        if topic is None or log not in (None, topic.id):
            return []
        follows = bool(records) and records[0].origin.offset == offset - 1
        last = records.pop(0) if follows else None
        del records[max_records:]
        if oversized_id and not records:
            raise _too_large(partition, oversized_id)
        # If the offsets are contiguous, nothing was removed, and no further request is needed.
        if not (records[-1].origin.offset == offset + len(records) - 1 if records else follows):
            with errors(self._url):
                records = self._across_gaps(partition, topic, offset, records, follows=follows, member=log is not None)
        if records:
            if (count := self._count_below(partition, topic, offset)) is not None:
                self._counts[partition] = (topic.id, records[-1].origin.offset + 1, count + len(records))
            size = sum([len(record.value or b"") for record in records]) + 1
            self._page = max(1, min(1_000, _READ_BYTES * len(records) // size))
        else:
            self._ended[partition] = offset
            self._tails.note(partition, last)
        return records

    def _across_gaps(
        self, partition: Partition, topic: TopicMetadata, offset: int, records: list[Record], *, follows: bool, member: bool
    ) -> list[Record]:
        """Checks whether a gap in the offsets means that entries were removed. Returns the records that are safe to deliver, or
        raises PositionLost. ``follows`` says that the record before ``offset`` is still there. Only a ``member`` of a group
        stops at an entry that XDEL has removed."""
        stream = stream_of(partition)
        extent = self._removals.extent(stream)
        if extent is None:
            self._recreate_topic(partition.topic, topic)
            return []
        if not follows and not (records and records[0].origin.offset == offset):
            if offset <= extent.first and self._count_below(partition, topic, offset) == extent.removed:
                # Only entries that were already read are gone. Record that, so that the member that takes this partition over
                # does not report a loss.
                if member and offset:
                    self._removals.note(stream, offset, extent.removed)
            else:
                # A position before the first entry of a stream that has lost none is one in an earlier stream of that name.
                low = self._removals.low(stream, extent) if extent.removed else extent.first
                if not low <= offset <= extent.high:
                    raise PositionLost(*partition, position=offset, low=low, high=extent.high)
        if member and extent.deleted >= offset:
            records = [record for record in records if record.origin.offset < extent.deleted]
            if not records:
                raise _deleted(partition, offset, extent)
        elif (records[-1].origin.offset + 1 if records else offset) == extent.high:
            self._counts[partition] = (topic.id, offset, extent.added - len(records))
        return records

    def _count_below(self, partition: Partition, topic: TopicMetadata, offset: int) -> int | None:
        """Returns how many entries the stream has ever had below ``offset``, if that is known."""
        if (known := self._counts.get(partition)) and known[:2] == (topic.id, offset):
            return known[2]
        return offset if offset < FOREIGN else None

    def version(self) -> int:
        self._ended.clear()
        self._blocking.woken.clear()
        if time.monotonic() >= self._look_all_at:  # a stream may have been deleted, or cut short
            self._quiet = {}
            self._look_all_at = time.monotonic() + _LOOK_ALL_S
        elif self._quiet and not self._waited:
            self._ask_for_news(self._quiet)
        self._waited = False
        return 0  # ``wait`` knows from the offsets whether something is new

    def wait(self, version: int, timeout_s: float) -> None:
        if not self._ended:
            time.sleep(timeout_s)
            return
        self._ask_for_news(self._ended, "BLOCK", max(1, int(min(timeout_s, _BLOCK_S) * 1000)))
        self._waited = True

    def rest(self, version: int, timeout_s: float) -> None:
        if not self._ended:
            self._blocking.woken.wait(timeout_s)
            return
        self._quiet = {}
        with errors(self._url):
            news = self._blocking.ask(timeout_s, *_xread(self._ended, "BLOCK", max(1, int(timeout_s * 1000))))
            if news or self._blocking.woken.is_set():
                return
            now = time.monotonic()
            unchanged = self._tails.unchanged(
                partition for partition in self._ended if now < self._expire_at.get(partition, 0.0)
            )
        self._quiet = {partition: self._ended[partition] for partition in unchanged}
        self._waited, self._look_all_at = True, now + _LOOK_ALL_S

    def wake(self) -> None:
        self._blocking.wake()

    def _ask_for_news(self, ends: dict[Partition, int], *blocking: str | int) -> None:
        """Asks the server whether any of these partitions has a record after its end offset. If none has, marks all of them as
        caught up."""
        self._quiet = {}
        if not self._ask(*_xread(ends, *blocking)):
            self._quiet = dict(ends)

    # Retention

    def trim(self, partition: Partition, before: int) -> None:
        with errors(self._url):
            self._check()
            self._removals.trim(stream_of(partition), before)

    def _expire_if_due(self, partition: Partition) -> None:
        """Removes expired records. Readers call it too, so that no record is delivered long after its time."""
        now = time.monotonic()
        if now < self._expire_at.get(partition, 0.0):
            return
        self._expire_at[partition] = now + _EXPIRE_EVERY_S
        topic, oldest, _ = self._range(partition, -1, 1)
        if topic is None or not oldest:
            return
        with errors(self._url):
            if oldest[0].origin.offset >= FOREIGN:
                self._removals.count(stream_of(partition))
            if not topic.keep_s or (now_ms := server_ms(self._client)) is None:  # no client's clock decides a deletion
                return
            until_ms = now_ms - int(topic.keep_s * 1000)
            if added_ms(oldest[0]) < until_ms and (extent := self._removals.extent(stream_of(partition))):
                self.trim(partition, self._behind_expired(partition, extent, until_ms))

    def _behind_expired(self, partition: Partition, extent: RedisStreamInfo, until_ms: int) -> int:
        """Returns the offset after the last record that was added before ``until_ms``, by binary search. A record without a
        time expires only together with a later record."""
        low, high = extent.first, extent.high
        while low < high:
            middle = (low + high) // 2
            records = self._range(partition, middle, 1)[1]
            if records and 0 <= added_ms(records[0]) < until_ms:
                low = records[0].origin.offset + 1
            else:
                high = middle
        return low

    # Names of groups

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        if adopt or not (stored := self._ask("HGET", _OWNERS, group)):  # a server without memory refuses even HSETNX
            self._ask("HSET" if adopt else "HSETNX", _OWNERS, group, json.dumps(database))
            stored = self._ask("HGET", _OWNERS, group)
        return _read_owner(group, stored) if stored else database

    def owners(self, groups: Mapping[str, DatabaseId]) -> dict[str, DatabaseId]:
        with errors(self._url), self._client.pipeline(transaction=False) as pipe:
            for group in groups:
                pipe.execute_command("HGET", _OWNERS, group)  # a user's rights need not include HMGET
            return {group: _read_owner(group, stored) for group, stored in zip(groups, pipe.execute(), strict=True) if stored}

    def disown(self, group: str) -> None:
        self._ask("HDEL", _OWNERS, group)

    def close(self) -> None:
        self._client.close()


def _xread(ends: dict[Partition, int], *blocking: str | int) -> tuple[Any, ...]:
    """Returns the XREAD command that asks for one record after each partition's end offset."""
    return "XREAD", "COUNT", 1, *blocking, "STREAMS", *map(stream_of, ends), *(id_of(offset - 1) for offset in ends.values())


def _taken(topic: str, key: str) -> str:
    return (
        f"topic {topic!r} needs the key {key!r} for a stream, and another program keeps data there: give events a database "
        f"of their own, such as redis://host/1"
    )


def _too_large(partition: Partition, id: bytes) -> PublishError:
    return PublishError(
        f"stream {stream_of(partition)!r} cannot be read from the entry {id.decode()} on, since another program gave it an id "
        f"that is too large for an offset: have that program use XADD with the id *, copy the unread entries, delete the "
        f"stream, and add them again",
        blame=Blame.TOPIC,
        reason="storage",
    )


def _deleted(partition: Partition, offset: int, extent: RedisStreamInfo) -> PositionLost:
    topic, number = partition
    what = (
        f"another program has deleted the entry {id_of(extent.deleted)}, and maybe earlier ones, before this consumer read it "
        "(XDEL)"
    )
    resume = extent.deleted + 1
    return PositionLost(topic, number, position=offset, low=resume, high=extent.high, what=what, resume=resume)


def _read_owner(group: str, text: bytes) -> DatabaseId:
    return read_note(f"the field {group!r} of the hash {_OWNERS!r}", text, DatabaseId)


def _read_topic(name: str, text: bytes | None) -> TopicMetadata | None:
    if not text:
        return None
    id, partitions, keep_s = read_note(f"the key {_TOPIC + name!r}", text, tuple[NoteId, Partitions, Seconds])
    return TopicMetadata(id, partitions, keep_s or None)
