"""Records which messages a consumer has handled, and which consumers there are."""

from __future__ import annotations

import json
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec

from bothends.events import QUEUE_DELETED
from bothends.stores.answered import note_start
from bothends.stores.common.limits import LimitSteps
from bothends.stores.common.parked_messages import Name
from bothends.stores.consumers import LOST_TOPIC, SEEN_MAX, Recorded, applications, by_name, recorded
from bothends.stores.inbox_types import Admitted, Consumed, Entry, Known, OpenRun, RegisteredConsumer
from bothends.stores.meta import BEGINS, Seen, beginning, seen_row
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Sql, Steps
from bothends.system.processes import lives

__all__ = ["InboxSteps"]

_OPEN_RUNS_MAX = 10_000


class InboxSteps(LimitSteps):
    """Records which messages a consumer has handled, so that each has its effect once. ``consumer`` is the number from
    ``register``: a consumer's row is made once and never changes its number.

    A handler transaction is: ``admit``, then handlers and other steps, then ``check_commit``, then COMMIT. Start markers tell
    other workers which messages were running when a process died; ``mark_start`` writes them before the transaction begins."""

    # Consumers

    @abstractmethod
    def database(self) -> Steps[str]:
        """Alone. Returns the identity of this database. It must stay the same through a restart, a failover and a new address.
        A copy must have another one, since its consumers must not share the consumer groups of the original."""

    def _lock_registration(self) -> Steps[None]:
        """Keeps other registrations out until the end of the transaction. Nothing to do if only one transaction can write."""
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
        find: Callable[[list[Recorded]], Recorded | None] | None = None,
    ) -> Steps[RegisteredConsumer]:
        """Inside. Makes the consumer's row at its first start, and finds it again at each later one. Two workers that register
        at the same time must get the same row.

        ``find`` picks one of the existing rows, or none; it may raise. By default the row with ``name`` is picked. ``former``
        are other names under which a new row can be found. ``start_at`` and the consumer group stay as they were at the first
        start. ``database`` is the answer of ``database()``. With ``adopt`` this database is the one in which the consumer ran
        before, moved, and not a copy of it."""
        yield from self._lock_registration()
        there = yield from recorded(self._texts.table)
        known = by_name(there, name) if find is None else find(there)
        values = {"name": name, "service": service, "owner": owner, "topics": json.dumps(list(topics)), "database": database}
        answer = "id, start_at, paused, processed, group_name, topic_ids, broker"
        if known is None:
            result = yield from self._texts.change_returning(
                "insert into {s}.consumers (name, group_name, service, former, owner, start_at, topics, database, seen_at) "
                "values (:name, :name, :service, :former, :owner, :start_at, :topics, :database, {now})",
                returning=answer,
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
                returning=answer,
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
        return RegisteredConsumer(id, start, bool(paused), first, processed, group, json.loads(topic_ids), broker)

    def reads(self, consumer: int, broker: str, topic_ids: Mapping[str, str]) -> Steps[list[str]]:
        """Inside. Records which topics a consumer reads, with the ids that the ``broker`` has given them. Returns the topics
        whose id has changed, and writes an audit row for each: such a topic was deleted and created again, and events that the
        consumer had not handled are lost. May be repeated."""
        found = yield from self._texts.change_returning(
            "update {s}.consumers set topic_ids = topic_ids where id = :id", returning="topic_ids, name, broker", id=consumer
        )
        text, name, where = found.rows[0]
        before: dict[str, str] = json.loads(text) if where == broker else {}
        before = {topic: "" for topic, id in topic_ids.items() if id.startswith(QUEUE_DELETED)} | before
        anew = [topic for topic, id in topic_ids.items() if before.get(topic, id) != id]
        for topic in sorted(topic_ids.keys() - json.loads(text).keys()):
            yield from note_start(self._texts, consumer, topic)
        for topic in anew:
            yield self._texts.change(
                "insert into {s}.audit (by, reason, verb, target, detail) "
                f"values ('worker', 'the topic was deleted and made anew', '{LOST_TOPIC}', :name, :detail)",
                name=name,
                detail=json.dumps({"topic": topic, "before": before[topic], "now": topic_ids[topic]}),
            )
        yield self._texts.change(
            "update {s}.consumers set topic_ids = :ids, broker = :broker where id = :id",
            id=consumer,
            broker=broker,
            ids=json.dumps(before | dict(topic_ids)),
        )
        return anew

    def topic_ids(self, consumer: int) -> Steps[dict[str, str]]:
        """Alone or inside. Returns the ids that ``reads`` has recorded, by topic."""
        found = yield self._texts.sql("select topic_ids from {s}.consumers where id = :id", id=consumer)
        return dict(json.loads(found.rows[0][0])) if found.rows else {}

    def add_hourly_counts(self, consumer: int, hour: int, *, handled: int, copies: int, redelivered: int) -> Steps[None]:
        """Alone. Adds to the counts of this ``hour`` (hours since 1970), and deletes hours that are more than a day old."""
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
        yield self._texts.change(
            "delete from {s}.consumer_hours where consumer = :consumer and hour < :hour - 24", consumer=consumer, hour=hour
        )

    @abstractmethod
    def consumed(self, consumer: int, processed: int, *, joined: bool = False) -> Steps[Consumed]:
        """Alone. Adds to the consumer's count of processed messages, and with ``joined`` records that a worker is alive now.
        Returns whether an operator has paused the consumer, and the database's time. Called every second: an idle worker must
        not wait for a handler's transaction."""

    def works_for(self, consumer: int, application: str, worker: str | None = None) -> Steps[list[str]]:
        """Alone. Records that a worker of ``application`` is alive. Returns all applications with live workers of this
        consumer; ``application`` is missing if it could not be recorded without waiting for a handler's transaction."""
        named = self._seeing("worker", consumer, [worker]) if worker else ()
        for change in (*named, *self._seeing("application", consumer, [application])):
            yield from self._write_heartbeat(change)
        return (yield from applications(self._texts, consumer))

    def leaves(self, consumer: int, application: str, worker: str | None = None) -> Steps[None]:
        """Alone. Takes back ``works_for``, so that the next release does not meet this one. Other workers of ``application``
        record it again with their next report."""
        yield from self._write_heartbeat(
            self._texts.change(
                "delete from {s}.meta where name in (:application, :worker)",
                application=seen_row("application", consumer, application),
                worker=seen_row("worker", consumer, worker or ""),
            )
        )

    def saw(self, consumer: int, kind: Seen, types: Iterable[str]) -> Steps[None]:
        """Alone. Records that events of these types have come now. Keeps the latest SEEN_MAX types. May be repeated."""
        for change in self._seeing(kind, consumer, types):
            _ = yield change

    def _seeing(self, kind: Seen, consumer: int, names: Iterable[str]) -> Iterator[Sql]:
        yield self._texts.change(
            "insert into {s}.meta (name, value) select name, cast({unix} as {type:text}) from {rows:seen name text} where true "
            "order by name" + self._texts.on_conflict("name", "value = excluded.value"),
            seen=json.dumps([{"name": seen_row(kind, consumer, name)} for name in set(names)]),
        )
        yield self._texts.change(
            f"delete from {{s}}.meta where {BEGINS} and name in (select name from {{s}}.meta where {BEGINS} and name not in "
            f"(select name from {{s}}.meta where {BEGINS} order by value desc, name limit :most) {{skip}})",
            **beginning(seen_row(kind, consumer, "")),
            most=SEEN_MAX,
        )

    def _write_heartbeat(self, change: Sql) -> Steps[None]:
        """Writes a heartbeat."""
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
        """Alone. Writes a start marker: the process ``worker`` is about to run these messages (JSON: [[source, id], ...]) on
        this connection. Deletes the markers in ``replaces``. Returns the marker's number. It must survive the death of the
        process, not that of the machine. ``alone`` and ``crashes`` come back in ``open_runs``, and ``call`` in
        ``RunningSteps.begun``."""

    def mark_start_and_check(
        self, consumer: int, worker: str, name: Name, key: OrderingKey, *, call: str
    ) -> Steps[tuple[int, bool]]:
        """Alone. Writes the start marker of one message, like ``mark_start``. Returns its number, and True only if the message
        is not in the inbox and its key does not wait. With False the caller asks ``known`` and ``blocked``, so only a store
        that can answer in the marker's own statement needs to override this."""
        return (yield from self.mark_start(consumer, worker, msgspec.json.encode([name]).decode(), call=call)), False

    def mark_lapses(self, run: int, lapses: int, *, alone: bool) -> Steps[bool]:
        """Alone. Changes what a suspect's start marker says: whether it runs ``alone``, and how many crashes were charged to no
        message if the process dies now. Returns False if the marker is deleted or voided, or if it cannot be changed without
        waiting for a handler's transaction. May be repeated."""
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
        """Alone. Deletes start markers. May be repeated."""
        yield self._texts.change("delete from {s}.runs where id {any:runs}", runs=self._texts.values(runs))

    def void(self, worker: str, runs: Sequence[int]) -> Steps[None]:
        """Alone. Voids start markers of a live worker that has given up their messages, so that these messages are no suspects
        after a crash. May be repeated."""
        yield self._texts.change(
            "update {s}.runs set voided = true where worker = :worker and id {any:runs}",
            worker=worker,
            runs=self._texts.values(runs),
        )

    def open_runs(self, consumer: int, worker: str) -> Steps[list[OpenRun]]:
        """Alone. Returns up to 10,000 markers of other workers that are neither closed nor voided. Deletes markers that say
        nothing any more: those whose messages are all in the inbox and not parked, except markers with ``alone``, and those
        older than seven days."""
        return self._open_runs(
            consumer,
            worker,
            "(not r.alone or r.voided) and not exists (select 1 from {pairs:r.messages} m where not exists ("
            "select 1 from {s}.inbox i where i.consumer = r.consumer and i.source = m.source and i.id = m.id "
            "and i.state <> 'k'))",
        )

    def open_runs_without_inbox(self, consumer: int, worker: str) -> Steps[list[OpenRun]]:
        """Like ``open_runs``, for a consumer without an inbox. The rows that an earlier release has left say nothing about
        its runs."""
        return self._open_runs(consumer, worker, "false")

    def _open_runs(self, consumer: int, worker: str, is_done: str) -> Steps[list[OpenRun]]:
        yield self._texts.change(
            "delete from {s}.runs where id in (select id from {s}.runs r "
            f"where r.consumer = :consumer and r.worker <> :worker and (r.opened < {{ago:week_s}} or {is_done}) {{skip}})",
            consumer=consumer,
            worker=worker,
            week_s=7 * 86_400.0,
        )
        return (yield from self.markers(consumer, worker))

    def markers(self, consumer: int, worker: str) -> Steps[list[OpenRun]]:
        """Like ``open_runs``, but deletes nothing. Of too many it returns the newest, among which are those of running work."""
        result = yield self._texts.sql(
            f"select r.id, r.worker, r.messages, r.alone, r.crashes, r.lapses, {{age:opened}}, {self._connected} "
            "from {s}.runs r where r.consumer = :consumer and r.worker <> :worker and not r.voided "
            f"order by r.id desc limit {_OPEN_RUNS_MAX}",
            consumer=consumer,
            worker=worker,
        )
        # Of another host only the connection is known, which may stay open longer than the process.
        here = {name: lives(name, self._texts.dialect.has_server) for name in {row[1] for row in result.rows}}
        found = []
        for id, name, messages, alone, crashes, lapses, age_s, connected in reversed(result.rows):
            alive = bool(connected if here[name] is None else here[name])
            is_frozen = alive and connected is not None and not connected
            found.append(OpenRun(id, name, messages, bool(alone), crashes, alive, lapses, float(age_s), is_frozen))
        return found

    # The handler transaction

    @abstractmethod
    def admit(self, consumer: int, entries: Sequence[Entry], *, lock_timeout_ms: int | None, lease_s: float) -> Steps[Admitted]:
        """Inside, as the first statement. Writes an inbox row (state ``p``) for each message that has none, and returns
        those. **This is what makes an effect happen once:** if another open transaction has admitted the same message, it
        waits until that ends, and reports the message as new only if that was rolled back.

        Also returns the keys that wait, or None if more than WAITING_MAX do, as they are *after* any such wait: what the
        other transaction has parked must be seen.

        ``lock_timeout_ms`` limits each wait for a lock in this transaction (None: bothends sets none). The database must end
        the transaction if the process is silent for ``lease_s`` seconds, where it can. Two transactions that admit the same
        messages must not wait for each other in a circle."""

    def take_out(self, consumer: int, names: Sequence[Name]) -> Steps[None]:
        """Inside, after ``admit``. Deletes rows that this transaction has written: their handlers did not run in it."""
        yield self._texts.change(
            "delete from {s}.inbox where consumer = :consumer and (id, source) in {names}",
            consumer=consumer,
            **self._texts.names(names),
        )

    def known(self, consumer: int, names: Sequence[Name]) -> Steps[dict[Name, Known]]:
        """Alone or inside. Returns state and hash of those messages that are in the inbox."""
        result = yield self._texts.sql(
            "select source, id, cast(state as {type:text}), hash from {s}.inbox where consumer = :consumer "
            "and (id, source) in {names}",
            consumer=consumer,
            **self._texts.names(names),
        )
        return {(source, id): Known(state, bytes(hash)) for source, id, state, hash in result.rows}

    @abstractmethod
    def blocked(self, consumer: int, keys: Sequence[OrderingKey]) -> Steps[dict[OrderingKey, str]]:
        """Alone or inside. Returns the states of those keys that wait. Inside, they stay as they are until the end of the
        transaction."""

    @abstractmethod
    def check_commit(self, run: int | None, transaction: str, *, last: bool) -> Steps[None]:
        """Inside, right before COMMIT. Raises StartMarkerGone if start marker ``run`` was deleted or voided: another process
        has taken this one for dead, and may be running its messages. Deletes the marker with the ``last`` transaction of its
        messages.

        ``transaction`` is the id from ``admit``. Where the database has such ids, the step must fail if this is another
        transaction, and must be the only way to COMMIT: a handler that commits by itself would record messages as done in the
        middle."""

    @abstractmethod
    def settings_back(self, first: Sql | None) -> Steps[bool]:
        """Inside, between two messages. Undoes settings that a handler has changed on the connection. ``first`` is the
        statement of ``admit`` that began the transaction; None: it was rolled back. Returns False if that cannot be done: the
        worker then goes on with a new connection."""


def _names(names: Sequence[str], but: str) -> str:
    return json.dumps([one for one in dict.fromkeys(names) if one != but])
