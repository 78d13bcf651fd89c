"""Writes and reads inbox rows in the application's own transaction, for ``service.inbox``."""

import json
from collections.abc import Sequence
from typing import NamedTuple

from bothends.errors import InProgress, StoreUnavailable
from bothends.stores.consumers import StoredConsumer, by_name, recorded
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_TRIES = 4
_log = logs.get("inbox")


class StandaloneInboxKey(NamedTuple):
    """Identifies one inbox row. ``consumer`` is ``<service>.<consumer>``, without a group prefix."""

    consumer: str
    source: str
    id: str
    former: tuple[str, ...] = ()
    """Names that the consumer may have had before."""


class ExistingInboxRow(NamedTuple):
    """The inbox row of a message that was recorded earlier: its state, payload hash and stored result."""

    state: str
    hash: bytes
    """The hash of the message's body; empty if no body was given."""
    result: bytes | None


class StandaloneInboxSteps:
    """Step functions that record in the application's own transaction that a message is handled, for use without a worker. They
    share inbox rows with a worker of the same consumer."""

    def __init__(self, admin: AdminSteps) -> None:
        self._admin = admin
        self._groups: dict[str, str] = {}
        """A cache of the ``group_name`` of consumers whose row has a prefix or an older name. The name is looked up again if it
        matches no row, so a rolled-back transaction cannot leave a wrong entry."""

    def add(
        self, key: StandaloneInboxKey, hash: bytes, result: bytes | None, *, keep_s: float, wait: bool
    ) -> Steps[ExistingInboxRow | None]:
        """Inserts a message's inbox row and returns None, or returns the row that exists already. Creates the consumer's row at
        its first use. Runs in the caller's transaction.

        If another open transaction has written the same row, this waits until that one ends. Without ``wait`` it raises
        InProgress instead, provided that the other transaction also called it without ``wait``.
        """
        if not wait and not (yield from self._admin.try_lock(json.dumps(key[:3]))):
            if (existing := (yield from self.read(key))) is None:
                raise InProgress(f"{key.consumer}: another transaction is handling {key.id!r} right now; try again later")
            return existing
        for _ in range(_TRIES):  # again if the consumer was unknown, or if the row was purged between two statements
            written = yield from self._admin.insert_new(
                "insert into {s}.inbox (consumer, source, id, hash, result, expires) "
                "select c.id, :source, :id, :hash, :result, {unix} + :keep_s from {s}.consumers c where c.group_name = :group",
                returning="1",
                **self.parameters(key),
                hash=hash,
                result=result,
                keep_s=keep_s,
            )
            if written.rows:
                return None
            if (existing := (yield from self._row(key))) is not None:
                return existing
            if not (yield from self._find(key)):
                yield from self._register(key)
        raise StoreUnavailable(f"{key.consumer}: the inbox row of {key.id!r} can be neither written nor read; try again")

    def read(self, key: StandaloneInboxKey) -> Steps[ExistingInboxRow | None]:
        """Returns a message's inbox row, or None. Writes nothing. Runs in or outside a transaction."""
        row = yield from self._row(key)
        if row is None and (yield from self._find(key)):
            row = yield from self._row(key)
        return row

    def find_ids(self, key: StandaloneInboxKey, ids: Sequence[str]) -> Steps[set[str]]:
        """Returns those of ``ids`` that have an inbox row with the consumer and source of ``key``. Runs in the caller's
        transaction, after ``add``."""
        found = yield self._admin.sql(
            "select id from {s}.inbox where id {text:ids} and source = :source "
            "and consumer = (select id from {s}.consumers where group_name = :group)",
            **self.parameters(key),
            ids=self._admin.values(ids),
        )
        return {id for (id,) in found.rows}

    def set_result(self, key: StandaloneInboxKey, result: bytes) -> Steps[bool]:
        """Stores a result in a message's inbox row. Returns False if the row is missing or has a result already. Runs in the
        caller's transaction, after ``add``."""
        changed = yield from self._admin.change_returning(
            "update {s}.inbox set result = :result where consumer = (select id from {s}.consumers where group_name = :group) "
            "and id = :id and source = :source and result is null",
            returning="1",
            **self.parameters(key),
            result=result,
        )
        return bool(changed.rows)

    def consumer_number(self, key: StandaloneInboxKey) -> Steps[int]:
        """Returns the number of the consumer's row, and creates the row if there is none. Runs in the caller's transaction."""
        if not (yield from self._find(key)):
            yield from self._register(key)
        group = self.parameters(key)["group"]
        return int((yield self._admin.sql("select id from {s}.consumers where group_name = :group", group=group)).rows[0][0])

    def lock_consumer(self, name: str) -> Steps[None]:
        """Takes a lock that keeps ``add`` from creating this consumer's row while a worker creates one with a group prefix.
        Runs in the caller's transaction."""
        return self._admin.lock(f"consumer {name}")

    def parameters(self, key: StandaloneInboxKey) -> dict[str, str]:
        """Returns the SQL parameters that identify an inbox row. ``group`` may match no consumer until ``add`` has run."""
        return {"group": self._groups.get(key.consumer, key.consumer), "source": key.source, "id": key.id}

    def _row(self, key: StandaloneInboxKey) -> Steps[ExistingInboxRow | None]:
        selected = yield self._admin.sql(
            "select cast(state as {type:text}), hash, result from {s}.inbox where id = :id and source = :source "
            "and consumer = (select id from {s}.consumers where group_name = :group)",
            **self.parameters(key),
        )
        if not selected.rows:
            return None
        state, hash, result = selected.rows[0]
        return ExistingInboxRow(state, bytes(hash), None if result is None else bytes(result))

    def _find(self, key: StandaloneInboxKey) -> Steps[bool]:
        """Looks up the consumer's row, caches its group name, and returns whether the row exists."""
        rows = yield from recorded(self._admin.table)
        names = (key.consumer, *key.former)
        prefixed = (candidate for name in names for candidate in rows if _with_prefix(candidate, name))
        row = by_name(rows, *names) or next(prefixed, None)
        self._groups[key.consumer] = key.consumer if row is None else row.group
        return row is not None

    def _register(self, key: StandaloneInboxKey) -> Steps[None]:
        """Creates the consumer's row, and warns if a similar name exists. It cannot refuse a likely rename, since nothing lists
        the names that the application still uses."""
        yield from self.lock_consumer(key.consumer)
        if (yield from self._find(key)):
            return
        (service, _, short), rows = key.consumer.partition("."), (yield from recorded(self._admin.table))
        similar_names = [row.name for row in rows if row.loop and (row.service == service or row.name.endswith(f".{short}"))]
        if similar_names:
            _log.warning(
                "inbox_begins_empty",
                consumer=key.consumer,
                known=similar_names[-10:],
                do="nothing if the consumer is new; if it was renamed, call inbox.alias, or duplicates will be handled again",
            )
        query = "insert into {s}.consumers (name, group_name, service, seen_at) values (:name, :name, :service, {now})"
        yield from self._admin.insert_new(query, name=key.consumer, service=service)


def _with_prefix(row: StoredConsumer, name: str) -> bool:
    """Returns whether ``row`` is the consumer ``name`` with any group prefix. This process's own prefix is not consulted,
    because a web server that lacks the setting would otherwise start an empty inbox."""
    service = name.partition(".")[0]
    return row.service == service and any(
        full_name.endswith(name) and f"{service}." not in full_name.removesuffix(name) for full_name in row.names
    )
