"""Records which messages a consumer has handled, and which consumers there are."""

import json
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec

from bothends.base.events import QUEUE_DELETED
from bothends.base.system.processes import lives
from bothends.core.start_markers import NO_MESSAGES
from bothends.stores.common.parked_messages import Name
from bothends.stores.consumers import LOST_TOPIC, SEEN_MAX, StoredConsumer, applications, by_name, recorded
from bothends.stores.coverage import note_start
from bothends.stores.inbox_types import (
    ConsumerRow,
    InboxAdmission,
    InboxEntryState,
    NewInboxEntry,
    ProgressReportReply,
    UnfinishedHandlerRun,
)
from bothends.stores.limits.counter_rows import RateLimitSteps
from bothends.stores.meta import BEGINS, Seen, beginning, seen_row
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Sql, Steps

_OPEN_RUNS_MAX = 10_000


class InboxSteps(RateLimitSteps):
    """Step functions that record which messages a consumer has handled, so that each takes effect once. ``consumer`` is the
    number from ``register``: a consumer's row is created once and never changes its number.

    A handler transaction is: ``admit``, then handlers and other steps, then ``check_commit``, then COMMIT. Start markers show
    other workers which messages were running when a process died; ``mark_start`` writes them before the transaction begins.
    """

    # Consumers

    @abstractmethod
    def database(self) -> Steps[str]:
        """Returns a text that identifies this database. It must stay the same through a restart, a failover and a new address.
        A copy of the database must have another identity, since its consumers must not share the consumer groups of the
        original. Runs outside a transaction."""

    def _lock_registration(self) -> Steps[None]:
        """Blocks other consumer registrations until this transaction ends. Does nothing if only one transaction can write at a
        time."""
        yield from ()

    def register(
        self,
        *,
        name: str,
        service: str,
        owner: str,
        start_at: str,
        topics: Sequence[str],
        former: Sequence[str] = (),
        database: str = "",
        adopt: bool = False,
        find: Callable[[list[StoredConsumer]], StoredConsumer | None] | None = None,
    ) -> Steps[ConsumerRow]:
        """Creates the consumer's row at its first start, and finds and updates it at each later one. Two workers that register
        at the same time must get the same row. Runs in the caller's transaction.

        ``find`` picks one of the existing rows, or none; it may raise. By default the row with ``name`` is picked. ``former``
        are other names under which a new row can be found. ``start_at`` and the consumer group stay as they were at the first
        start. ``database`` is the result of ``database()``. ``adopt`` declares that this database is the one in which the
        consumer ran before, moved, and not a copy of it.
        """
        yield from self._lock_registration()
        consumers = yield from recorded(self._texts.table)
        known = by_name(consumers, name) if find is None else find(consumers)
        values = {"name": name, "service": service, "owner": owner, "topics": json.dumps(list(topics)), "database": database}
        returned_columns = "id, start_at, paused, processed, group_name, topic_ids, broker"
        if known is None:
            result = yield from self._texts.change_returning(
                "insert into {s}.consumers (name, group_name, service, former, owner, start_at, topics, database, seen_at) "
                "values (:name, :name, :service, :former, :owner, :start_at, :topics, :database, {now})",
                returning=returned_columns,
                **values,
                start_at=start_at,
                former=_names(former, name),
            )
        else:
            group = known.group_for(name, database, adopt=adopt)
            same = group == known.group
            result = yield from self._texts.change_returning(
                "update {s}.consumers set name = :name, group_name = :group, service = :service, former = :former, "
                "owner = :owner, topics = :topics, database = :database, "
                "start_at = coalesce(nullif(start_at, ''), :start_at) where id = :id",
                returning=returned_columns,
                start_at=start_at,
                **values | {"database": known.database if same and not adopt and known.database else database},
                id=known.id,
                group=group,
                former=_names((*known.former, known.name) if same else former, name),
            )
        id, start, paused, processed, group, topic_ids, broker = result.rows[0]
        for topic in sorted(set(topics) - set(known.topics)) if known is not None else ():
            yield from note_start(self._texts, id, topic)
        first = known is None or not known.topics or group != known.group
        return ConsumerRow(id, start, bool(paused), first, processed, group, json.loads(topic_ids), broker)

    def reads(self, consumer: int, broker: str, topic_ids: Mapping[str, str]) -> Steps[list[str]]:
        """Records which topics a consumer reads, with the ids that the ``broker`` has given them. Returns the topics whose id
        has changed, and writes an audit row for each: such a topic was deleted and created again, and events that the consumer
        had not handled are lost. Runs in the caller's transaction. Safe to repeat."""
        query = "update {s}.consumers set topic_ids = topic_ids where id = :id"
        result = yield from self._texts.change_returning(query, returning="topic_ids, name, broker", id=consumer)
        text, name, stored_broker = result.rows[0]
        before: dict[str, str] = json.loads(text) if stored_broker == broker else {}
        before = {topic: "" for topic, id in topic_ids.items() if id.startswith(QUEUE_DELETED)} | before
        recreated = [topic for topic, id in topic_ids.items() if before.get(topic, id) != id]
        for topic in sorted(topic_ids.keys() - json.loads(text).keys()):
            yield from note_start(self._texts, consumer, topic)
        for topic in recreated:
            yield self._texts.change(
                "insert into {s}.audit (by, reason, verb, target, detail) "
                f"values ('worker', 'the topic was deleted and made anew', '{LOST_TOPIC}', :name, :detail)",
                name=name,
                detail=json.dumps({"topic": topic, "before": before[topic], "now": topic_ids[topic]}),
            )
        query = "update {s}.consumers set topic_ids = :ids, broker = :broker where id = :id"
        yield self._texts.change(query, id=consumer, broker=broker, ids=json.dumps(before | dict(topic_ids)))
        return recreated

    def topic_ids(self, consumer: int) -> Steps[dict[str, str]]:
        """Returns the broker's id of each topic that the consumer has read, as stored by ``reads``. Runs in or outside a
        transaction."""
        result = yield self._texts.sql("select topic_ids from {s}.consumers where id = :id", id=consumer)
        return dict(json.loads(result.rows[0][0])) if result.rows else {}

    def add_hourly_counts(self, consumer: int, hour: int, *, handled: int, copies: int, redelivered: int) -> Steps[None]:
        """Adds to the consumer's message counts for this ``hour`` (hours since 1970), and deletes counts that are more than a
        day old. Runs outside a transaction."""
        yield from self._texts.upsert(
            "insert into {s}.consumer_hours as h (consumer, hour, handled, copies, redelivered) "
            "values (:consumer, :hour, :handled, :copies, :redelivered)",
            unique="consumer, hour",
            update="handled = h.handled + excluded.handled, copies = h.copies + excluded.copies, "
            "redelivered = h.redelivered + excluded.redelivered",
            consumer=consumer,
            hour=hour,
            handled=handled,
            copies=copies,
            redelivered=redelivered,
        )
        query = "delete from {s}.consumer_hours where consumer = :consumer and hour < :hour - 24"
        yield self._texts.change(query, consumer=consumer, hour=hour)

    @abstractmethod
    def consumed(self, consumer: int, processed: int, *, joined: bool = False) -> Steps[ProgressReportReply]:
        """Adds to the consumer's count of processed messages, and with ``joined`` records a worker's heartbeat. Returns whether
        an operator has paused the consumer, and the database's time. Called every second outside a transaction: an idle worker
        must not wait for a handler's transaction."""

    def works_for(self, consumer: int, application: str, worker: str | None = None) -> Steps[list[str]]:
        """Records a heartbeat for a worker of ``application``, and returns all applications with live workers of this consumer.
        ``application`` is missing from them if it could not be recorded without waiting for a handler's transaction. Runs
        outside a transaction."""
        named = self._last_seen_statements("worker", consumer, [worker]) if worker else ()
        for change in (*named, *self._last_seen_statements("application", consumer, [application])):
            yield from self._write_heartbeat(change)
        return (yield from applications(self._texts, consumer))

    def leaves(self, consumer: int, application: str, worker: str | None = None) -> Steps[None]:
        """Deletes the heartbeat that ``works_for`` wrote, so that the next release does not see the stopped one as still
        running. Other workers of ``application`` write it again with their next report. Runs outside a transaction."""
        yield from self._write_heartbeat(
            self._texts.change(
                "delete from {s}.meta where name in (:application, :worker)",
                application=seen_row("application", consumer, application),
                worker=seen_row("worker", consumer, worker or ""),
            )
        )

    def saw(self, consumer: int, kind: Seen, types: Iterable[str]) -> Steps[None]:
        """Records that the consumer has just seen events of these types. Keeps the latest SEEN_MAX types. Runs outside a
        transaction. Safe to repeat."""
        for change in self._last_seen_statements(kind, consumer, types):
            _ = yield change

    def ignored(self, consumer: int, ages_s: Mapping[str, float]) -> Steps[None]:
        """Like ``saw``, but records how many seconds ago an event of each type was ignored. Keeps a later time that another
        worker has recorded."""
        for type_, age_s in sorted(ages_s.items()):
            yield from self._texts.upsert(
                "insert into {s}.meta as m (name, value) values (:name, cast({unix} - :age_s as {type:text}))",
                unique="name",
                update="value = case when m.value > excluded.value and m.value <= cast({unix} + 1 as {type:text}) "
                "then m.value else excluded.value end",
                name=seen_row("ignored", consumer, type_),
                age_s=age_s,
            )
        yield self._keep_latest_seen("ignored", consumer)

    def _last_seen_statements(self, kind: Seen, consumer: int, names: Iterable[str]) -> Iterator[Sql]:
        yield self._texts.change(
            "insert into {s}.meta (name, value) select name, cast({unix} as {type:text}) from {rows:seen name text} where true "
            "order by name" + self._texts.on_conflict("name", "value = excluded.value"),
            seen=json.dumps([{"name": seen_row(kind, consumer, name)} for name in set(names)]),
        )
        yield self._keep_latest_seen(kind, consumer)

    def _keep_latest_seen(self, kind: Seen, consumer: int) -> Sql:
        return self._texts.change(
            f"delete from {{s}}.meta where {BEGINS} and name in (select name from {{s}}.meta where {BEGINS} and name not in "
            f"(select name from {{s}}.meta where {BEGINS} order by value desc, name limit :most) {{skip}})",
            **beginning(seen_row(kind, consumer, "")),
            most=SEEN_MAX,
        )

    def _write_heartbeat(self, change: Sql) -> Steps[None]:
        """Executes a statement that writes a worker's heartbeat. A store overrides this if the write must not wait for a
        lock."""
        yield change

    # Start markers

    @abstractmethod
    def mark_start(
        self,
        consumer: int,
        worker: str,
        messages: str,
        *,
        alone: bool = False,
        crashes: int = 0,
        replaces: Sequence[int] = (),
        call: str = "",
    ) -> Steps[int]:
        """Writes a start marker, which says that the process ``worker`` is about to run these messages (JSON: [[source, id],
        ...]) on this connection. Deletes the markers in ``replaces``, and returns the new marker's number. Runs outside a
        transaction.

        The marker must survive the death of the process, but not that of the machine. ``alone`` and ``crashes`` are returned by
        ``open_runs``, and ``call`` by ``RunningSteps.begun``.
        """

    def mark_start_and_check(
        self, consumer: int, worker: str, name: Name, key: OrderingKey, *, call: str
    ) -> Steps[tuple[int, bool]]:
        """Writes the start marker of one message, like ``mark_start``. Returns its number, and True only if the message is not
        in the inbox, has no ``ctx.once`` call, and its key is not blocked. After False the caller checks again, so only a store
        that can check in the marker's own statement needs to override this. Runs outside a transaction."""
        return (yield from self.mark_start(consumer, worker, msgspec.json.encode([name]).decode(), call=call)), False

    def mark_lapses(self, run: int, lapses: int, *, alone: bool) -> Steps[bool]:
        """Updates a crash suspect's start marker: whether the message runs ``alone``, and how many crashes will have been
        charged to no message (``lapses``) if the process dies now. Returns False if the marker is deleted or voided, or if it
        cannot be changed without waiting for a handler's transaction. Runs outside a transaction. Safe to repeat."""
        changed = yield from self._texts.change_returning(
            "update {s}.runs set lapses = :lapses, alone = :alone "
            "where id = (select id from {s}.runs where id = :run and not voided {skip})",
            returning="id",
            run=run,
            lapses=lapses,
            alone=alone,
        )
        return bool(changed.rows)

    def unmark_start(self, runs: Sequence[int]) -> Steps[None]:
        """Deletes the start markers with these numbers. Runs outside a transaction. Safe to repeat."""
        yield self._texts.change("delete from {s}.runs where id {any:runs}", runs=self._texts.values(runs))

    def void(self, worker: str, runs: Sequence[int]) -> Steps[None]:
        """Voids start markers of a live worker that has given up their messages, so that a later crash does not make these
        messages crash suspects. Runs outside a transaction. Safe to repeat."""
        query = "update {s}.runs set voided = true where worker = :worker and id {any:runs}"
        yield self._texts.change(query, worker=worker, runs=self._texts.values(runs))

    def open_runs(self, consumer: int, worker: str) -> Steps[list[UnfinishedHandlerRun]]:
        """Returns up to 10,000 start markers of other workers that are not voided. First deletes obsolete markers: those older
        than seven days, and those whose messages are all in the inbox and not parked, unless the marker has ``alone``. Runs
        outside a transaction."""
        return self._open_runs(
            consumer,
            worker,
            "(not r.alone or r.voided) and not exists (select 1 from {pairs:r.messages} m where not exists ("
            "select 1 from {s}.inbox i where i.consumer = r.consumer and i.source = m.source and i.id = m.id "
            "and i.state <> 'k'))",
        )

    def open_runs_without_inbox(self, consumer: int, worker: str) -> Steps[list[UnfinishedHandlerRun]]:
        """Returns other workers' start markers like ``open_runs``, for a consumer without an inbox. Inbox rows that an earlier
        release has left say nothing about this consumer's runs, so markers are only deleted by age."""
        return self._open_runs(consumer, worker, "false")

    def _open_runs(self, consumer: int, worker: str, is_done: str) -> Steps[list[UnfinishedHandlerRun]]:
        yield self._texts.change(
            "delete from {s}.runs where id in (select id from {s}.runs r "
            f"where r.consumer = :consumer and r.worker <> :worker and (r.opened < {{ago:week_s}} or {is_done}) {{skip}})",
            consumer=consumer,
            worker=worker,
            week_s=7 * 86_400.0,
        )
        markers = yield from self._read_markers(consumer, worker)
        if ended := [marker.id for marker in markers if _holds_only_slots(marker) and not marker.alive]:
            query = "delete from {s}.runs where id in (select id from {s}.runs where id {any:runs} {skip})"
            yield self._texts.change(query, runs=self._texts.values(ended))
        return [marker for marker in markers if not _holds_only_slots(marker)]

    def markers(self, consumer: int, worker: str) -> Steps[list[UnfinishedHandlerRun]]:
        """Returns other workers' start markers like ``open_runs``, but deletes none. If there are too many, returns the newest,
        which include those of running handlers."""
        return [marker for marker in (yield from self._read_markers(consumer, worker)) if not _holds_only_slots(marker)]

    def _read_markers(self, consumer: int, worker: str) -> Steps[list[UnfinishedHandlerRun]]:
        result = yield self._texts.sql(
            f"select r.id, r.worker, r.messages, r.alone, r.crashes, r.lapses, {{age:opened}}, {self._connected} "
            "from {s}.runs r where r.consumer = :consumer and r.worker <> :worker and not r.voided "
            f"order by r.id desc limit {_OPEN_RUNS_MAX}",
            consumer=consumer,
            worker=worker,
        )
        # A process on this machine can be checked directly. For another machine only the connection is known, which may stay
        # open after the process has died.
        local_liveness = {name: lives(name, self._texts.dialect.has_server) for name in {row[1] for row in result.rows}}
        markers = []
        for id, name, messages, alone, crashes, lapses, age_s, connected in reversed(result.rows):
            alive = bool(connected if local_liveness[name] is None else local_liveness[name])
            is_frozen = alive and connected is not None and not connected
            is_disconnected = local_liveness[name] is None and connected is not None and not connected
            marker = UnfinishedHandlerRun(id, name, messages, bool(alone), crashes, alive, lapses, float(age_s), is_frozen)
            markers.append(marker._replace(is_disconnected=is_disconnected))
        return markers

    # The handler transaction

    @abstractmethod
    def admit(
        self, consumer: int, entries: Sequence[NewInboxEntry], *, lock_timeout_ms: int | None, lease_s: float
    ) -> Steps[InboxAdmission]:
        """Inserts an inbox row (state ``p``) for each message that has none, and returns those messages as new. Must be the
        first statement of the caller's transaction. **This is what makes an effect happen once:** if another open transaction
        has admitted the same message, this waits until that one ends, and reports the message as new only if that one was
        rolled back.

        Also returns the blocked keys, or None if there are more than WAITING_MAX. They are read *after* any such wait, because
        messages that the other transaction has parked must be seen.

        ``lock_timeout_ms`` limits each wait for a lock in this transaction (None: bothends sets no limit). Where it can, the
        database must end the transaction if the process sends nothing for ``lease_s`` seconds. Two transactions that admit the
        same messages must not deadlock.
        """

    def take_out(self, consumer: int, names: Sequence[Name]) -> Steps[None]:
        """Deletes inbox rows that this transaction has inserted for messages whose handlers did not run after all. Runs in the
        caller's transaction, after ``admit``."""
        query = "delete from {s}.inbox where consumer = :consumer and (id, source) in {names}"
        yield self._texts.change(query, consumer=consumer, **self._texts.names(names))

    def known(self, consumer: int, names: Sequence[Name]) -> Steps[dict[Name, InboxEntryState]]:
        """Returns the inbox state and payload hash of those messages (source, id) that are in the inbox. Runs in or outside a
        transaction."""
        result = yield self._texts.sql(
            "select source, id, cast(state as {type:text}), hash from {s}.inbox where consumer = :consumer "
            "and (id, source) in {names}",
            consumer=consumer,
            **self._texts.names(names),
        )
        return {(source, id): InboxEntryState(state, bytes(hash)) for source, id, state, hash in result.rows}

    @abstractmethod
    def blocked(self, consumer: int, keys: Sequence[OrderingKey]) -> Steps[dict[OrderingKey, str]]:
        """Returns the state of each of ``keys`` that is blocked by parked messages. In a transaction, these keys stay as they
        are until it ends; it may also run outside one."""

    @abstractmethod
    def check_commit(self, run: int | None, transaction: str, *, last: bool) -> Steps[None]:
        """Checks, right before COMMIT, that the handler transaction may commit. Raises StartMarkerGone if start marker ``run``
        was deleted or voided: another process has taken this one for dead, and may be running its messages. Deletes the marker
        in the ``last`` transaction of its messages.

        ``transaction`` is the id from ``admit``. Where the database has such ids, the step must fail if this is another
        transaction, and must be the only way to COMMIT. Otherwise a handler that commits by itself would record half-handled
        messages as done.
        """

    @abstractmethod
    def settings_back(self, first: Sql | None) -> Steps[bool]:
        """Resets connection settings that a handler has changed. Runs in the handler transaction, between two messages.
        ``first`` is the statement of ``admit`` that began the transaction, or None if that was rolled back. Returns False if
        the settings cannot be reset: the worker then continues with a new connection."""


def _names(names: Sequence[str], excluded: str) -> str:
    return json.dumps([name for name in dict.fromkeys(names) if name != excluded])


def _holds_only_slots(marker: UnfinishedHandlerRun) -> bool:
    return marker.alone and marker.messages == NO_MESSAGES
