"""Migrates a consumer from the legacy release ``deacb9c``, before its worker reads anything.

That release could publish a failed message to ``<topic>.retry``, which left no inbox row. Each record that the consumer's group
has not read there is parked as the original record, with its attempts and its due time. After that the retry topic is not
needed.

Each step is a transaction that locks the consumer's migration note, so any number of workers may migrate at once, and may be
killed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from bothends.brokers.contract import Broker, Lag
from bothends.core.consuming import KeyBlockReason, fingerprint_of_reason
from bothends.core.error_texts import ERROR_MAX, plain
from bothends.core.retry import DELAY_MAX_S
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, read_envelope
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.topic_records import pages
from bothends.engine.worker.hooks import LegacyMessageIdScheme
from bothends.errors import PositionLost
from bothends.message import Record, RecordPosition
from bothends.service import Consumer
from bothends.service.first_release import as_carried
from bothends.stores import Store, carried_over
from bothends.stores.carried_over import RETRY, MigratedConsumerState, carried, id_name
from bothends.stores.connection import Connection
from bothends.stores.consumers import StoredConsumer
from bothends.stores.inbox_types import NewInboxEntry
from bothends.stores.rows import BlockedKey, OrderingKey, ParkedOrDeadMessage
from bothends.stores.steps import StepFunctionRunner, Steps, run
from bothends.stores.transactions import in_transaction
from bothends.telemetry import logs

_HEADERS = ("bothends-attempts", "bothends-not-before", "bothends-error", "bothends-origin")
_ATTEMPTS, _NOT_BEFORE, _ERROR, _ORIGIN = _HEADERS
_NUMBER = re.compile(rb"[0-9]{1,12}(\.[0-9]{1,6})?")
_POSITION = re.compile(rb"(.+):([0-9]{1,9}):([0-9]{1,18}):(-1|[0-9]{1,18})")
"""Topic, partition, offset and timestamp."""
_ATTEMPTS_MAX = 1_000_000_000
_ELSEWHERE_MAX = 100
_SILENT_S = 60.0
"""Seconds after which the database ends the transaction of a frozen worker."""
_CopyAndOriginal = tuple[Delivery, Delivery]
_log = logs.get("worker")


class LegacyConsumerUpgrade:
    """Migrates the consumer ``row`` from the legacy release ``deacb9c``, by parking the unread messages of its retry topics.
    ``group`` is its full name in the code. ``read`` runs the first query, by default on ``connection``."""

    def __init__(
        self,
        consumer: Consumer,
        group: str,
        row: StoredConsumer,
        store: Store,
        connection: Connection,
        broker: Broker,
        read: StepFunctionRunner | None = None,
    ) -> None:
        self._consumer = consumer
        self._group = group
        self._row = row
        self._inbox = store.inbox
        self._admin = store.admin
        self._connection = connection
        self._broker = broker
        reading = carried(self._admin, row)
        self.note = run(reading, connection) if read is None else read(reading)
        """The stored state of the migration. None if the consumer does not come from the legacy release."""

    def inherited(self) -> LegacyMessageIdScheme | None:
        if self.note is None:
            return None
        return LegacyMessageIdScheme(as_carried(self._consumer, self.note), partial(id_name, self.note), self.note.as_then)

    def steps(self) -> Iterator[None]:
        """Runs the remaining migration steps, and yields between them. Raises PositionLost if unread records may be gone."""
        if self.note is None or self.note.done:
            return
        note = self._change_note(self._confirm_naming)
        self._consumer = as_carried(self._consumer, note)
        if note.topic_ids is None:
            note = self._record_topic_ids(note)
        if note.topic_ids is None:
            return
        for topic in self._list_retry_topics(note):
            yield from self._take_over_topic(topic, note)
        self._update_note(lambda note: replace(note, done=True))

    def _change_note(self, change: Callable[[MigratedConsumerState], Steps[MigratedConsumerState]]) -> MigratedConsumerState:
        """Applies ``change`` to the stored migration note in a transaction, unless another worker has finished the migration.
        Returns the resulting note."""

        def steps() -> Steps[MigratedConsumerState]:
            admitted = yield from self._inbox.admit(self._row.id, (), lock_timeout_ms=None, lease_s=_SILENT_S)
            note = yield from carried(self._admin, self._row, lock=True)
            assert note is not None
            if not note.done:
                note = yield from change(note)
                yield from carried_over.keep(self._admin, self._row.id, note)
            yield from self._inbox.check_commit(None, admitted.transaction, last=True)
            return note

        self.note = in_transaction(self._connection, steps)
        return self.note

    def _update_note(self, change: Callable[[MigratedConsumerState], MigratedConsumerState]) -> MigratedConsumerState:
        """Like ``_change_note``, for a change that needs no SQL."""

        def steps(note: MigratedConsumerState) -> Steps[MigratedConsumerState]:
            yield from ()
            return change(note)

        return self._change_note(steps)

    # How messages are named

    def _confirm_naming(self, note: MigratedConsumerState) -> Steps[MigratedConsumerState]:
        if note.started:
            return note
        yield from carried_over.shorten_keys(self._admin, self._row.id)
        name = self._consumer.name if self._group == note.group else note.name
        return replace(note, started=True, name=name, foreign=(yield from self._had_format(note)))

    def _had_format(self, note: MigratedConsumerState) -> Steps[bool]:
        """Returns whether the consumer already had its ``format`` in the legacy release. Returns False if it has none, or if
        its latest message shows that the format is new."""
        if (format := self._consumer.format) is None:
            return False
        source = yield from carried_over.latest_source(self._admin, self._row.id)
        return source is None or source in (format.source, *(f"topic:{topic}" for topic in note.topics))

    def _record_topic_ids(self, note: MigratedConsumerState) -> MigratedConsumerState:
        """Stores the broker's ids of the consumer's topics in the migration note. If the broker has none of the topics, only
        remembers that broker: a worker that was given the wrong broker must not determine the ids."""
        broker = self._broker.cluster_id()
        if broker in note.elsewhere:
            return note
        if not (ids := self._broker.topic_ids(note.topics)):
            return self._update_note(lambda note: replace(note, elsewhere=(*note.elsewhere, broker)[-_ELSEWHERE_MAX:]))
        lags = self._broker.lag(note.group, [topic for topic in self._consumer.topics if topic in ids])
        if self._row.handled and lags and all(lag.position < 0 for lag in lags):
            raise PositionLost(lags[0].topic, lags[0].partition, position=-1, low=lags[0].low, high=lags[0].high)
        return self._update_note(lambda note: replace(note, topic_ids=ids) if note.topic_ids is None else note)

    # Retry topics

    def _list_retry_topics(self, note: MigratedConsumerState) -> list[str]:
        """Returns the retry topics to migrate, except those that the consumer declares, since it reads them anyway."""
        return [topic for topic in note.retry_topics() if topic not in self._consumer.topics]

    def _take_over_topic(self, topic: str, note: MigratedConsumerState) -> Iterator[None]:
        if not self._broker.topic_ids([topic]):
            _log.warning("retry_topic_missing", consumer=self._group, topic=topic, effect="retries that waited there are lost")
            self._change_note(partial(self._audit_lost_topic, topic))
            return
        lags = self._broker.lag(note.group, [topic])
        begins = [_find_first_unread(lag, note) for lag in lags]
        if self._consumer.format is not None and self._consumer.inbox:
            # Record the names from all partitions before parking anything, since a later copy of an unread record may already
            # have been handled.
            for lag in lags:
                for page in pages(self._broker, topic, lag.partition, lag.low, lag.high):
                    self._change_note(partial(self._record_first_names, [self._decode_retry(record) for record in page]))
                    yield
        for lag, begin in zip(lags, begins, strict=True):
            for page in pages(self._broker, topic, lag.partition, begin, lag.high):
                self._change_note(partial(self._park_page, [self._decode_retry(record) for record in page]))
                yield
        _log.info("retry_topic_taken_over", consumer=self._group, topic=topic, effect="this consumer does not need it any more")

    def _audit_lost_topic(self, topic: str, note: MigratedConsumerState) -> Steps[MigratedConsumerState]:
        actor = AuditActor("worker", "the topic was deleted before its retries were taken over")
        yield from audit(self._admin, actor, "lost a retry topic", self._group, {"topic": topic})
        return note

    def _decode_retry(self, record: Record) -> _CopyAndOriginal:
        """Decodes a record of a retry topic twice: as the retry copy, and as the original that failed. A ``format`` may give
        them different ids and sources, since these can depend on the topic."""
        record = replace(record, log="")
        return read_envelope(self._consumer, record), read_envelope(self._consumer, _restore_original(record))

    def _record_first_names(
        self, page: Sequence[_CopyAndOriginal], note: MigratedConsumerState
    ) -> Steps[MigratedConsumerState]:
        """Adds inbox rows under the original source and id of messages that the inbox knows only by those of a retry copy, so
        that no other copy runs."""
        known = yield from self._inbox.known(self._row.id, [copy.name for copy, _ in page])
        yield from self._admit_messages([first for copy, first in page if copy.name in known])
        return note

    def _admit_messages(self, deliveries: Sequence[Delivery]) -> Steps[set[tuple[str, str]]]:
        entries = {
            delivery.name: NewInboxEntry(*delivery.name, delivery.hash)
            for delivery in reversed(deliveries)
            if delivery.decoded is DecodeStatus.RUN
        }
        admitted = yield from self._inbox.admit(self._row.id, list(entries.values()), lock_timeout_ms=None, lease_s=_SILENT_S)
        return set(admitted.fresh)

    def _park_page(self, page: Sequence[_CopyAndOriginal], note: MigratedConsumerState) -> Steps[MigratedConsumerState]:
        topic, partition, last = page[-1][0].record.origin
        begin = note.positions.get(place := f"{topic}:{partition}", 0)
        page = [
            (copy, first)
            for copy, first in page
            if copy.record.origin.offset >= begin and first.decoded is not DecodeStatus.IGNORE
        ]
        if self._consumer.inbox:
            page = yield from self._admit_unknown(page)
        # A run of the copy may have called an external system. Those calls are recorded under the copy's source and id, so such
        # a message keeps them.
        called = yield from carried_over.with_effects(self._admin, self._row.id, [copy.name for copy, _ in page])
        page = [(copy, copy if copy.name in called and copy.name != first.name else first) for copy, first in page]
        if self._consumer.inbox:
            yield from self._admit_messages([delivery for _, delivery in page])
        now_s = (yield from self._inbox.consumed(self._row.id, 0)).now_s
        messages = [_make_parked_message(delivery, copy.record) for copy, delivery in page]
        delays = dict[OrderingKey, float]()
        for message, (copy, _) in zip(messages, page, strict=True):
            delay_s = min(_read_number(copy.record, _NOT_BEFORE) - now_s, DELAY_MAX_S)
            delays[message.queue] = max(delay_s, delays.get(message.queue, 0.0))
        # Lock the blocked keys, so that none is released meanwhile.
        yield from self._inbox.blocked(self._row.id, sorted(delays))
        blocked = [BlockedKey(key, KeyBlockReason.RETRYING.value, delay_s) for key, delay_s in delays.items()]
        yield from self._inbox.park(self._row.id, messages, blocked)
        return replace(note, positions=note.positions | {place: max(begin, last + 1)})

    def _admit_unknown(self, page: Sequence[_CopyAndOriginal]) -> Steps[list[_CopyAndOriginal]]:
        """Adds the messages to the inbox, and returns those that it did not have. A message whose id the inbox has with other
        content becomes a dead letter."""
        fresh = yield from self._admit_messages([first for _, first in page])
        known = yield from self._inbox.known(self._row.id, [first.name for _, first in page])
        unknown = []
        for copy, first in page:
            if first.message is None or first.name in fresh:
                fresh.discard(first.name)
                unknown.append((copy, first))
            elif first.name in known and known[first.name].hash != first.hash:
                fingerprint = fingerprint_of_reason("conflict", first.message.type)
                error = "the inbox has this id with different content"
                letter = first.to_stored(reason="conflict", error=error, fingerprint=fingerprint)
                yield from self._inbox.dead_letter(self._row.id, self._consumer.owner or "", [letter])
        return unknown


def _find_first_unread(lag: Lag, note: MigratedConsumerState) -> int:
    """Returns the first offset of a retry topic's partition that was neither read nor migrated. Raises PositionLost if the
    broker no longer has it."""
    begin = max(lag.position, note.positions.get(f"{lag.topic}:{lag.partition}", -1))
    if begin >= 0 and not lag.low <= begin <= lag.high:
        error = PositionLost(lag.topic, lag.partition, position=begin, low=lag.low, high=lag.high)
        error.args = (f"{error}; for this retry topic of an earlier release add --topic {lag.topic}",)
        raise error
    return max(begin, lag.low)


def _restore_original(copy: Record) -> Record:
    """Returns the original record of which ``copy`` is a retry, or ``copy`` itself if its headers name no original."""
    topic = copy.origin.topic.removesuffix(RETRY)
    match = _POSITION.fullmatch(dict(copy.headers).get(_ORIGIN, b""))
    if match is None or match[1] != topic.encode():
        return copy
    headers = [header for header in copy.headers if header[0] not in _HEADERS]
    return Record(RecordPosition(topic, int(match[2]), int(match[3])), copy.key, copy.value, headers, int(match[4]))


def _read_number(record: Record, header: str) -> float:
    value = dict(record.headers).get(header, b"")
    return float(value) if _NUMBER.fullmatch(value) else 0.0


def _make_parked_message(delivery: Delivery, copy: Record) -> ParkedOrDeadMessage:
    """Returns the message to park, with the attempts and the error from its retry ``copy``. A message that cannot be decoded is
    parked under its log position, and becomes a dead letter at its retry."""
    error = plain(delivery.hide(dict(copy.headers).get(_ERROR, b"").decode(errors="replace"))[:ERROR_MAX])[:ERROR_MAX]
    stored = delivery.to_stored(reason="handler_error", error=error, fingerprint="")
    if delivery.message is None:
        stored = stored._replace(queue=stored.queue._replace(key="/".join(map(str, delivery.record.origin)).encode()))
    return stored._replace(attempts=int(min(_read_number(copy, _ATTEMPTS), _ATTEMPTS_MAX)))
