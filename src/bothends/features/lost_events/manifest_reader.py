"""Reads the manifests of one consumer's topics, stores them, and compares them with its inbox."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial

from bothends.base.codecs import manifests
from bothends.base.codecs.manifests import Page, PublishedEventsManifest
from bothends.brokers.contract import Broker, Partition, StartAt, Subscription, queues_for
from bothends.engine.worker.worker import Worker
from bothends.errors import BothendsError, PositionLost, PublishError
from bothends.features.lost_events import consumer_progress
from bothends.features.lost_events.inbox_comparison import LostEventDetector
from bothends.message import Record, RecordPosition
from bothends.stores import coverage, warnings
from bothends.stores.common.running import has_slow_run
from bothends.stores.connection import Connection
from bothends.stores.faults import is_refusal, sqlstate_of
from bothends.stores.lost_events import received_manifests
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs, outages

PENDING_MAX = 5_000
"""The maximum number of manifests that wait in a consumer's database. Further ones wait at the broker."""
_POLL_MAX = 20
_EVENTS_TOGETHER_MAX = 200
"""If the fetched manifests list at most this many events, they wait to be stored together with those of other consumers."""
_SLOW_S = 5.0
_REFUSED_S = 86_400.0
"""Seconds for which the warning about a record that is not a manifest is shown."""
_UNFIT = ("22", "54000")
"""SQLSTATEs for a value that cannot be stored. In an encoding other than UTF8, a name needs more bytes."""
_log = logs.get("worker")


class EventManifestReader:
    """Receives and stores the manifests of one consumer's topics, and compares them with its inbox. Only the verifier's thread
    may use it. With ``create``, the verifier creates the queues for the manifests."""

    def __init__(self, worker: Worker, *, create: bool) -> None:
        self._worker = worker
        self._consumer = worker.consumer
        self._store = worker.store
        self.name = worker.group
        self.creates = create
        self.listed_by = {
            manifests.topic_for(topic): topic for topic in self._consumer.topics if manifests.has_manifests(topic)
        }
        """Maps each manifest topic to the consumer's topic whose events it lists."""
        self.consumer_id = 0
        self.group = ""
        self.look_at = self.wait_s = 0.0
        self.has_looked = False
        self.found: set[str] = set()
        """The manifest topics for which the consumer had a queue at the last check."""
        self.serves = False
        self.topics: list[str] = []
        """The manifest topics to which this reader has subscribed."""
        self.has_open = False
        """Whether the database may hold manifests that still need to be compared."""
        self.is_full = self.is_checked = False
        self.fetched: list[Record] = []
        """Records that were fetched, but are not yet stored or acknowledged."""
        self._subscription: Subscription | None = None
        self._assigned: set[Partition] = set()
        self._comparison: LostEventDetector  # set in ``begin``
        self._connection: Connection  # set in ``compare``
        self._young_since = self._round_at = 0.0
        self._idle_count = self._events_together_max = 0
        self._warned_at = -outages.AGAIN_S

    def schedule_look(self, wait_s: float, now: float | None = None) -> None:
        self.wait_s = wait_s
        self.look_at = (now or time.monotonic()) + wait_s

    def is_registered(self) -> bool:
        """Returns whether the worker has registered its consumer. On the first success, copies the consumer's id and group from
        the registration."""
        if not self.group and (registration := self._worker.active_registration) is not None:
            self.consumer_id = registration.row.id
            self.group = registration.row.group
            self.has_open = registration.has_unverified_events
        return bool(self.group)

    @property
    def is_assigned(self) -> bool:
        return bool(self._assigned)

    def listed_topics(self) -> list[str]:
        return [self.listed_by[topic] for topic in self.topics]

    def begin(self, broker: Broker, topics: list[str], *, young_s: float, reported_s: float, quiet_s: float) -> None:
        """Subscribes to these manifest topics in place of the previous ones, and starts comparing. Without topics, the reader
        stays active until all stored manifests are settled."""
        self.close()
        self.serves = self.has_open = True
        self._young_since = time.monotonic() - young_s
        self._round_at = 0.0
        listed = list(self.listed_by.values())
        progress: consumer_progress.ConsumerCatchUpProgress
        if (queues := queues_for(broker, listed[0])) is None:
            progress = consumer_progress.LogConsumerProgress(broker, self.group, listed, reported_s)
        else:
            progress = consumer_progress.QueueConsumerCatchUpProgress(queues, self.group, listed, self._keeps_up, quiet_s)
        # On queues, only a comparison shows that events are still arriving. So no manifest with events may take the shortcut
        # that skips it.
        self._events_together_max = _EVENTS_TOGETHER_MAX if progress.has_positions else 0
        self._comparison = LostEventDetector(self._consumer, self.consumer_id, self.name, self._store, progress)
        if topics:
            self._subscription = broker.subscribe(
                manifests.group_for(self.group), topics, start=StartAt(), assigned=self._on_assigned, revoked=self._on_revoked
            )
            self.topics = topics

    def _on_assigned(self, partitions: Sequence[Partition]) -> None:
        self._assigned.update(partitions)
        self.has_open = True
        self.is_checked = False

    def _on_revoked(self, partitions: Sequence[Partition], lost: bool) -> None:
        self._assigned.difference_update(partitions)
        self.fetched = [record for record in self.fetched if Partition(*record.origin[:2]) in self._assigned]

    def close(self) -> None:
        """Closes the subscription, and deactivates the reader. The broker delivers unacknowledged manifests again. Never
        raises."""
        subscription, self._subscription = self._subscription, None
        try:
            if subscription is not None:
                subscription.close()
        except Exception as error:
            _log.debug("subscription_not_closed", error=error)
        self.serves = False
        self.is_full = False
        self.topics = []
        self.fetched = []
        self._assigned = set()

    def note_failure(self, error: Exception) -> None:
        """Logs an error and closes the reader. Warns only if manifests are known to exist, since applications without them need
        no permission to ask for them."""
        if self.serves and is_refusal(error):
            server = self._worker.broker if isinstance(error, PublishError) else self._store
            outages.lost(server.url, f"{self.name} manifests", error, refused=True)
        elif self.serves and time.monotonic() - self._warned_at >= outages.AGAIN_S:
            self._warned_at = time.monotonic()
            _log.warning(
                "not_verified",
                consumer=self.name,
                error=error,
                effect="the comparison is tried again",
                exc_info=None if isinstance(error, BothendsError) else error,
            )
        else:
            _log.debug("manifests_not_read", consumer=self.name, error=error)
        self.close()

    # Comparing

    def must_compare(self) -> bool:
        return self.has_open and time.monotonic() >= self._round_at and (self.is_assigned or not self.topics)

    def compare(self, connection: Connection, round_s: float) -> None:
        """Runs one round of comparing manifests with the inbox. A last round runs after all manifests are settled, which resets
        the comparison's back-off."""
        self._connection, now, admin = connection, time.monotonic(), self._store.admin
        self.has_open = run(coverage.has_unverified_events(admin, self.consumer_id), connection)
        self._round_at = now if self._comparison.compare_round(connection, now) else time.monotonic() + round_s
        self.is_full = self.has_open and run(received_manifests.pending(admin, self.consumer_id), connection)[0] >= PENDING_MAX
        if not self.has_open and not self.topics:
            self.close()

    def _keeps_up(self, complete: bool) -> bool:
        """Returns whether the consumer keeps up with its queues: this worker was idle since the last call or the newest
        manifest is ``complete``, and there is no outage or slow run. A slow handler in another worker holds back messages that
        this one never sees. With priority topics ``complete`` is ignored, since new events can arrive before older ones."""
        complete = complete and not self._consumer.reads_bands
        before, self._idle_count = self._idle_count, self._worker.idle_loop_count
        if (before == self._idle_count and not complete) or outages.lasting([self.name, self.group], 0.0):
            return False
        slow = has_slow_run(self._store.admin, self.consumer_id, slow_s=_SLOW_S, limit_s=self._consumer.timeout_s + _SLOW_S)
        return not run(slow, self._connection)

    # Receiving

    def poll(self, timeout_s: float) -> None:
        subscription = self._subscription
        assert subscription is not None
        if self.is_full:
            subscription.pause(list(self._assigned))
        else:
            subscription.resume(list(self._assigned))
        try:
            records = subscription.poll(_POLL_MAX, timeout_s)
        except PositionLost as lost:  # the next manifest's number shows which are gone
            self.fetched = [record for record in self.fetched if record.origin[:2] != (lost.topic, lost.partition)]
            subscription.rewind(RecordPosition(lost.topic, lost.partition, lost.low))
        else:
            self.fetched += records

    def small_manifests(self) -> list[tuple[PublishedEventsManifest, list[Page]]] | None:
        """Returns the fetched manifests, decoded, if they are few, list few events, and none was resent. Otherwise returns
        None."""
        try:
            decoded = [self._decode_manifest(record) for record in self.fetched]
        except ValueError:
            return None
        is_small = (
            len(decoded) < _POLL_MAX and sum(manifests.count_of(pages) for _, pages in decoded) <= self._events_together_max
        )
        return decoded if is_small and not any(manifest.again for manifest, _ in decoded) else None

    def complete_manifests(self, connection: Connection) -> list[PublishedEventsManifest] | None:
        """Returns the fetched manifests if they are small and all their events are in the inbox, and otherwise None. Such
        manifests leave nothing to compare, so they can be stored like manifests without events."""
        if (small := self.small_manifests()) is None:
            return None
        try:
            for manifest, pages in small:
                ids = [id for _, by_type in pages for type_ids in by_type.values() for id in type_ids]
                lookup = received_manifests.absent(self._store.admin, self.consumer_id, manifest.source, ids)
                if ids and len(run(lookup, connection)) > 0:
                    return None
        except Exception as error:
            if not (sqlstate_of(error) or "").startswith(_UNFIT):
                raise
            return None  # ``receive`` skips the record, and warns
        return [manifest for manifest, _ in small]

    def receive(self, connection: Connection) -> None:
        small = self.small_manifests()
        self.has_open = self.has_open or small is None or any(pages for _, pages in small)
        self._store_records(connection, self.fetched)
        self.acknowledge()

    def acknowledge(self) -> None:
        records, self.fetched = self.fetched, []
        assert self._subscription is not None
        self._subscription.ack([record.origin for record in records])

    def _store_records(self, connection: Connection, records: Sequence[Record]) -> None:
        """Stores the manifests among the records. A manifest whose values the database refuses is skipped with a warning, like
        a record that is not a manifest."""
        try:
            in_transaction(connection, partial(self._store_manifests, records))
        except Exception as error:
            if not (sqlstate_of(error) or "").startswith(_UNFIT):
                raise
            if len(records) == 1:
                run(self._skip_record(records[0], f"the database cannot store it ({type(error).__name__})"), connection)
            else:
                for record in records:
                    self._store_records(connection, [record])

    def _decode_manifest(self, record: Record) -> tuple[PublishedEventsManifest, list[Page]]:
        manifest, pages = manifests.decode(record.value)
        if manifest.topic != self.listed_by[record.origin.topic]:
            raise ValueError("it is about another topic")
        return manifest, pages

    def _store_manifests(self, records: Sequence[Record]) -> Steps[None]:
        received = []
        unreadable = []
        for record in records:
            try:
                received.append(self._decode_manifest(record))
            except ValueError as error:
                unreadable.append((record, str(error)))
        yield from self._store.admin.lock(received_manifests.lock_of(self.consumer_id))
        young_s = time.monotonic() - self._young_since
        yield from received_manifests.receive(self._store.admin, self.consumer_id, received, young_s=young_s)
        for record, why in unreadable:
            yield from self._skip_record(record, why)

    def _skip_record(self, record: Record, why: str) -> Steps[None]:
        (topic, partition, offset), name = record.origin, self.name
        _log.warning("manifest_unreadable", consumer=name, topic=topic, offset=offset, error=why, effect="it is skipped")
        warning = HealthProblem(
            "manifest_unreadable",
            f"the record {topic}:{partition}:{offset} is not a valid manifest, and was skipped: {why}",
            "find out which program writes to that topic; events that only this record lists are not verified",
        )
        yield from warnings.note(self._store.admin, name, warning, _REFUSED_S)
