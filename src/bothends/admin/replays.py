"""Makes a replayable consumer handle its events again: ``consumers reset --again`` (ADR 83).

No transaction covers both the inbox and the positions at the broker. The consumer is therefore paused from the first change to
the last, and cannot be resumed in between. Every step can be repeated, so the same command finishes an interrupted one.
"""

import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

from bothends.admin import resets
from bothends.admin.console import AdminDatabase
from bothends.admin.consumer_reader import reader_of
from bothends.admin.replay_losses import Name, find_gone
from bothends.admin.resets import OffsetResetPreview, PartitionOffsetChange
from bothends.brokers.contract import Broker, KeepsUnreadRecords, StartAt
from bothends.core import consequences
from bothends.core.display import amount
from bothends.core.times import rfc3339
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.topic_records import has_unread, pages
from bothends.errors import ConfigError
from bothends.message import Record, RecordPosition
from bothends.service import Consumer
from bothends.stores import coverage
from bothends.stores.consumers import StoredConsumer
from bothends.stores.contract import AdminSteps
from bothends.stores.erasure import erased_ids
from bothends.stores.operations import consumer_rows, purge_rows, replay_rows
from bothends.stores.operations.replay_rows import EditedEvent, StoredReplay
from bothends.stores.steps import Steps

_VERSIONS_AT_ONCE = 5_000
_BEFORE_START = 10_000
"""How many records before the start of a replay are searched, in each partition, for events that were published twice."""


class _ReplayedPage(NamedTuple):
    """One page of the records that a replay reads."""

    deliveries: list[Delivery]
    handled: list[Delivery]
    """Those that have a handler, and are meant for this consumer."""
    runnable: list[Name]
    """The events of ``handled`` that have no inbox row, or one that the replay deletes."""


class ReplayRisks(NamedTuple):
    """How the result of a replay can differ from that of a first run."""

    gone: int
    """The number of handled events that the broker no longer has, at least."""
    warnings: list[str]


def unfinished(admin: AdminSteps, consumer: StoredConsumer) -> Steps[str | None]:
    """Returns the command that finishes the consumer's interrupted replay, or None if there is no such replay."""
    replay = yield from replay_rows.latest(admin, consumer.id)
    return _command(consumer, replay.to) if replay is not None and replay.command else None


def refuse_if_unfinished(admin: AdminSteps, consumer: StoredConsumer) -> Steps[None]:
    """Raises OperatorCommandRefused while a replay is half prepared. Runs in the transaction that resumes the consumer."""
    if (replay := (yield from replay_rows.lock(admin, consumer.id))) is not None and replay.command:
        raise _unfinished_error(consumer, replay)


def abandon(admin: AdminSteps, consumer: StoredConsumer, actor: AuditActor) -> Steps[None]:
    """Gives up an interrupted replay. The consumer stays paused. Runs in the caller's transaction."""
    if (replay := (yield from replay_rows.lock(admin, consumer.id))) is not None and replay.command:
        yield from replay_rows.write(admin, consumer.id, replay._replace(command=""))
        yield from audit(admin, actor, "consumers reset", consumer.name, {"abandoned": replay.to})


def _command(consumer: StoredConsumer, to: str) -> str:
    return f"`bothends consumers reset {consumer.name} --to {to} --again`"


def _unfinished_error(consumer: StoredConsumer, replay: StoredReplay) -> OperatorCommandRefused:
    return OperatorCommandRefused(
        f"a reset of {consumer.name} with --again has not finished, so the consumer would handle only some events again; stop "
        f"its workers and run {_command(consumer, replay.to)}, or abandon the replay with a reset without --again"
    )


class ConsumerReplay:
    """One ``consumers reset --again``. Creating it changes nothing, and raises ConfigError or OperatorCommandRefused if the
    replay would not have the result of a first run."""

    def __init__(
        self, database: AdminDatabase, broker: Broker, consumer: StoredConsumer, declared: Consumer | None, to: StartAt | int
    ) -> None:
        if declared is None or not declared.replayable:
            raise OperatorCommandRefused(
                f"{consumer.name} is not declared with replayable=True, so handling its events again could repeat external "
                "calls and emitted events; if its handlers only write to the database, deploy it with that option first"
            )
        if not broker.features.positions:
            raise ConfigError(
                "this broker has queues, which keep no handled events, so nothing can be replayed; rebuild the data from its "
                "source, or publish the events again with new ids"
            )
        if isinstance(to, int) or to.at == "latest":
            raise ConfigError("--again replays every event from a time on; use --to earliest, or a time with a time zone")
        if declared.sequenced and to.at != "earliest":
            raise OperatorCommandRefused(
                f"{consumer.name} handles events with sequence=, and the versions that it had reached at that time are not "
                "stored; use --to earliest"
            )
        self._database = database
        self._admin = database.store.admin
        self._broker = broker
        self._consumer = consumer
        self._reader = database.ask(reader_of(self._admin, declared, consumer))
        self._declared = self._reader.consumer
        self._erased = database.ask(erased_ids.names_in(self._admin, self._declared.topics))
        self._start = to
        self._since = to.at if isinstance(to.at, datetime) else None
        self._to = "earliest" if self._since is None else self._since.astimezone(UTC).isoformat().replace("+00:00", "Z")
        self._id = uuid.uuid4().hex
        self.is_half_done = False
        """Whether ``run`` has made changes, and has neither finished nor been superseded."""
        self.partitions = self._read_partitions()
        """Every partition, with the offset from which it is replayed."""
        database.ask(self._check_database())

    def risks(self, advance: Callable[[int], object]) -> ReplayRisks:
        """Searches the broker for the events that the consumer has handled, and calls ``advance`` with each number of records
        that it has read. Raises OperatorCommandRefused if a replay of all events would lack one."""
        covered = self._database.ask(coverage.answered(self._admin, self._consumer.id))
        since_s = 0.0 if self._since is None else max(0.0, self._since.timestamp())
        most = resets.LOOKED_AT_MAX
        handled = self._database.ask(replay_rows.oldest_processed(self._admin, self._consumer.id, since_s, most))

        def names_in(records: list[Record]) -> list[Name]:
            advance(len(records))
            return [delivery.name for delivery in self._decode(records)]

        # Read the partitions after the inbox, because workers may be running.
        gone = find_gone(
            self._broker, self._read_partitions(), [name for name in handled if name not in self._erased], names_in
        )
        if gone and self._since is None:
            raise OperatorCommandRefused(
                f"the broker no longer has {amount(len(gone), 'event')} that {self._consumer.name} has handled, such as "
                f"{gone[0][1]!r}, so a replay would be incomplete: a topic was compacted, recreated, or removed from the "
                "consumer; rebuild the data from its source, or give a time as --to to replay only the remaining events"
            )
        warnings = []
        unproven = "bothends cannot tell whether the broker still has every event: "
        if not self._declared.inbox:
            warnings.append(f"{unproven}the consumer has no inbox")
        elif covered.purged_until > since_s:
            warnings.append(f"{unproven}the inbox rows from before {rfc3339(covered.purged_until)} have been purged")
        elif len(handled) >= most:
            warnings.append(f"{unproven}it has looked for only the oldest {most:,} events of the inbox")
        return ReplayRisks(len(gone), warnings + self._describe_differences())

    def _describe_differences(self) -> list[str]:
        warnings = []
        if trimmed := sum(map(_begins_at_a_loss, self.partitions)):
            warnings.append(
                f"older records have been removed from {amount(trimmed, 'partition')}; if a size limit or a person removed "
                "them before they expired, the replay is incomplete"
            )
        if self._erased and not self._declared.inbox:
            warnings.append(
                f"the consumer has no inbox, so it handles {amount(len(self._erased), 'erased event')} again that the broker "
                "may still have; delete that data again when the replay has ended"
            )
        if self._declared.sequenced:
            warnings.append(
                "the replay clears the versions that the consumer has reached; repeat `bothends keys advance` for each version "
                f"that was skipped or erased, because later versions may wait for it ({consequences.ADVANCE})"
            )
        return [
            *warnings,
            "the replay does not change your tables first; if a handler adds to a total or inserts rows, remove the effects of "
            "these events before you start the workers, or they are counted twice",
            "the replay restores data that you have deleted from your tables, unless you have erased its events",
        ]

    def preview(self) -> OffsetResetPreview:
        """Counts what the workers will do with the records, of which it reads at most ``LOOKED_AT_MAX``."""
        counts = Counter[str]()
        runnable = set[Name]()
        for page in self._read_pages():
            if counts.total() >= resets.LOOKED_AT_MAX:
                return OffsetResetPreview(whole=False, **counts)
            new = set(page.runnable) - runnable
            runnable |= new
            again = len(new) + sum(delivery.message is None for delivery in page.handled)
            counts.update(again=again, dropped=len(page.handled) - again, ignored=len(page.deliveries) - len(page.handled))
        return OffsetResetPreview(whole=True, **counts)

    def edited(self) -> list[EditedEvent]:
        """Returns the events that are replayed with their original body, although they only succeeded after an edit."""
        since_ms = -1 if self._since is None else int(1000 * self._since.timestamp())
        return self._database.ask(replay_rows.edited_events(self._admin, self._consumer.id, since_ms))

    def run(self, actor: AuditActor, advance: Callable[[int], object]) -> None:
        """Deletes the inbox rows, and rewinds the consumer. Calls ``advance`` with each number of records that it has read.

        The positions move last. The broker refuses that while a worker runs, so a worker that was started meanwhile cannot
        leave the command finished with a position of its own.
        """
        database = self._database
        consumer = self._consumer
        resets.refuse_running_handlers(database, consumer)
        self._refuse_live_workers()
        self.partitions = self._read_partitions()  # the workers may have run until now
        database.transact(partial(self._begin, actor))
        self.is_half_done = True
        for page in self._read_pages():
            self._change(partial(self._forget, page))
            advance(len(page.deliveries))
        delete_versions = partial(
            purge_rows.delete_rows_of, self._admin, _VERSIONS_AT_ONCE, table="sequences", consumer=consumer.id
        )
        while self._declared.sequenced and self._change(delete_versions):
            pass
        for lag, to in self.partitions:
            self._broker.set_position(consumer.group, RecordPosition(lag.topic, lag.partition, to))
        database.transact(partial(self._finish, actor))
        self.is_half_done = False

    # Checks

    def _read_partitions(self) -> list[PartitionOffsetChange]:
        broker = self._broker
        topics = self._declared.topics
        partitions = resets.targets(broker, self._consumer, topics, self._start, None)
        for topic in topics:
            state = broker.topic(topic)
            if state.state != "ok" or sum(move.lag.topic == topic for move in partitions) < state.partitions:
                raise ConfigError(f"not every partition of {topic} can be read; see `bothends doctor`, and try again")
        for move in partitions:
            lag = move.lag
            if _begins_at_a_loss(move) and not self._is_within_retention(lag.topic):
                raise OperatorCommandRefused(
                    f"the broker has removed the records of {lag.topic}[{lag.partition}] before offset {lag.low}, so a replay "
                    f"from {self._to} may be incomplete; choose a later time, or rebuild the data from its source"
                )
            if has_unread(broker, lag, move.to):
                raise OperatorCommandRefused(
                    f"{self._consumer.name} has not yet read {lag.topic}[{lag.partition}] up to {self._to}, and would skip the "
                    "events before then; let it catch up, or choose an earlier time"
                )
        return partitions

    def _is_within_retention(self, topic: str) -> bool:
        """Returns whether records from the start of the replay are too young to have expired."""
        if self._since is None:
            return False
        if isinstance(self._broker, KeepsUnreadRecords):
            keep_s = self._broker.keeps_read_s() or 0.0
        else:
            window = self._broker.window(topic)
            keep_s = window.segment_s if window.keep_s is None else window.keep_s
        return self._since.timestamp() > self._database.ask(coverage.answered(self._admin, self._consumer.id)).now_s - keep_s

    def _check_database(self) -> Steps[None]:
        consumer = self._consumer
        earlier = yield from replay_rows.latest(self._admin, consumer.id)
        if earlier is not None and earlier.command and self._to not in (earlier.to, "earliest"):
            raise _unfinished_error(consumer, earlier)
        # An interrupted replay must be able to finish, and no message can stop waiting while the consumer is paused.
        if not (earlier and earlier.command) and (yield from replay_rows.has_blocked_keys(self._admin, consumer.id)):
            raise OperatorCommandRefused(
                f"{consumer.name} has parked messages or held keys, which would run before the older events of their keys; let "
                f"them finish, or resolve them first: `bothends keys list --consumer {consumer.name}`"
            )

    def _refuse_live_workers(self) -> None:
        """Stores one position again, because the broker refuses that while the consumer group has a member."""
        lag, to = self._read_partitions()[0]
        position = lag.position if lag.has(lag.position) else to
        self._broker.set_position(self._consumer.group, RecordPosition(lag.topic, lag.partition, position))

    # Records

    def _read_pages(self) -> Iterator[_ReplayedPage]:
        """Reads each partition up to its end, not up to the consumer's position: an interrupted command may have moved that,
        and a killed worker has handled records beyond it."""
        consumer = self._consumer
        names = {consumer.group, self._declared.name, *consumer.names, *self._declared.aliases}
        # The copy of an event without a key can be in another partition than the original.
        earlier = {
            delivery.name
            for lag, to in self.partitions
            for records in pages(self._broker, lag.topic, lag.partition, lag.back(to, _BEFORE_START), to)
            for delivery in self._decode(records)
            if _is_handled(delivery, names)
        }
        for lag, to in self.partitions:
            for records in pages(self._broker, lag.topic, lag.partition, to, lag.high):
                deliveries = self._decode(records)
                handled = [delivery for delivery in deliveries if _is_handled(delivery, names)]
                named = [delivery for delivery in handled if delivery.message is not None and not self._skips(delivery)]
                rows = self._database.ask(self._database.store.inbox.known(consumer.id, [delivery.name for delivery in named]))
                # Neither a copy of an event from before the start, nor a record that only shares an event's id, may take the
                # place of that event.
                runnable = [
                    delivery.name
                    for delivery in named
                    if (row := rows.get(delivery.name)) is None
                    or (row.state == "p" and row.hash in (b"", delivery.hash) and not self._is_older(delivery, earlier))
                ]
                yield _ReplayedPage(deliveries, handled, runnable)

    def _skips(self, delivery: Delivery) -> bool:
        return self._declared.inbox and delivery.name in self._erased

    def _decode(self, records: list[Record]) -> list[Delivery]:
        return [self._reader.envelope(record) for record in records]

    def _is_older(self, delivery: Delivery, earlier: set[Name]) -> bool:
        """Returns whether the record is a copy of an event from before the start, of which ``earlier`` has the latest."""
        resent = delivery.resent
        is_resent = resent is not None and self._since is not None and resent.first < self._since.timestamp()
        return is_resent or delivery.name in earlier

    # Transactions

    def _begin(self, actor: AuditActor) -> Steps[None]:
        admin = self._admin
        consumer = self._consumer
        earlier = yield from replay_rows.lock(admin, consumer.id)
        yield from self._check_database()
        if is_switched := (yield from consumer_rows.set_paused(admin, consumer.id, True)):
            reason = f"{_command(consumer, self._to)} has begun, and must be run again if it was interrupted"
            yield from audit(admin, AuditActor(actor.by, reason), "consumers pause", consumer.name, {})
        was_paused = earlier.was_paused if earlier is not None and earlier.command else not is_switched
        yield from replay_rows.write(admin, consumer.id, StoredReplay(self._to, self._id, was_paused))
        yield from resets.void_markers(self._database.store, consumer)
        yield from erased_ids.discard_for(admin, consumer.id, self._declared.topics)
        for topic in self._declared.topics:
            numbers = [lag.partition for lag, _ in self.partitions if lag.topic == topic]
            yield from coverage.note_recovery(admin, consumer.id, topic, lost=(), chosen=numbers)
            yield from coverage.verify_from_now(admin, consumer.id, topic)
        detail = {"again": self._to, "moves": [move.as_json() for move in self.partitions[:100]]}
        yield from audit(admin, actor, "consumers reset", consumer.name, detail)

    def _change[T](self, make: Callable[[], Steps[T]]) -> T:
        """Runs one transaction of the replay."""

        def steps() -> Steps[T]:
            yield from self._lock_own_replay()
            return (yield from make())

        return self._database.transact(steps)

    def _lock_own_replay(self) -> Steps[StoredReplay]:
        replay = yield from replay_rows.lock(self._admin, self._consumer.id)
        if replay is None or replay.command != self._id:
            self.is_half_done = False
            raise OperatorCommandRefused(f"another reset of {self._consumer.name} has taken over; see `bothends audit`")
        return replay

    def _forget(self, page: _ReplayedPage) -> Steps[None]:
        yield from replay_rows.delete_processed(self._admin, self._consumer.id, page.runnable)
        originals = [delivery.name for delivery in page.deliveries if delivery.message is not None and delivery.resent is None]
        yield from coverage.forget_dropped(self._admin, self._consumer.id, originals)

    def _finish(self, actor: AuditActor) -> Steps[None]:
        admin = self._admin
        consumer = self._consumer
        replay = yield from self._lock_own_replay()
        yield from replay_rows.write(admin, consumer.id, replay._replace(command=""))
        if not replay.was_paused and (yield from consumer_rows.set_paused(admin, consumer.id, False)):
            yield from audit(admin, AuditActor(actor.by, "the replay is prepared"), "consumers resume", consumer.name, {})


def _begins_at_a_loss(move: PartitionOffsetChange) -> bool:
    return move.lag.low > 0 and move.to <= move.lag.low


def _is_handled(delivery: Delivery, names: set[str]) -> bool:
    """Returns whether a worker would act on the record. ``names`` are those by which a resent copy can address its consumer."""
    resent = delivery.resent
    if resent is not None and (resent.probe or (resent.to is not None and names.isdisjoint(resent.to))):
        return False
    return delivery.handler is not None or delivery.message is None
