"""Writes and reads inbox rows in the application's own transaction, for ``service.inbox``."""

from __future__ import annotations

import json
from typing import NamedTuple

from bothends.errors import InProgress, StoreUnavailable
from bothends.stores.consumers import Recorded, by_name, recorded
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps
from bothends.telemetry import logs

__all__ = ["Marker", "MarkerKey", "MarkerSteps"]

_TRIES = 4
_log = logs.get("inbox")


class MarkerKey(NamedTuple):
    """Names one inbox row. ``consumer`` is ``<service>.<consumer>``, without a group prefix."""

    consumer: str
    source: str
    id: str
    former: tuple[str, ...] = ()
    """Names that the consumer may have had before."""


class Marker(NamedTuple):
    """An inbox row that exists already."""

    state: str
    hash: bytes
    """Empty if no body was given."""
    result: bytes | None


class MarkerSteps:
    """Records in the caller's transaction that a message is handled. Shares rows with a worker of the same consumer."""

    def __init__(self, admin: AdminSteps) -> None:
        self._admin = admin
        self._groups: dict[str, str] = {}
        """The ``group_name`` of consumers whose row has a prefix or an older name. Only a hint: it is looked up again if it
        finds no row, so a rolled-back transaction cannot make it wrong."""

    def add(self, key: MarkerKey, hash: bytes, result: bytes | None, *, keep_s: float, wait: bool) -> Steps[Marker | None]:
        """Inside. Writes the row and returns None, or returns the row that exists. Makes the consumer's row at its first
        use. If another open transaction has written the same row, this waits until that one ends. Without ``wait`` it
        raises InProgress instead, provided that the other one was also called without ``wait``."""
        if not wait and not (yield from self._admin.try_lock(json.dumps(key[:3]))):
            if (found := (yield from self.read(key))) is None:
                raise InProgress(f"{key.consumer}: another transaction is handling {key.id!r} right now; try again later")
            return found
        for _ in range(_TRIES):  # again if the consumer was unknown, or if the row was purged between two statements
            written = yield from self._admin.insert_new(
                "insert into {s}.inbox (consumer, source, id, hash, result, expires) "
                "select c.id, :source, :id, :hash, :result, {unix} + :keep_s from {s}.consumers c where c.group_name = :group",
                returning="1",
                **self._where(key),
                hash=hash,
                result=result,
                keep_s=keep_s,
            )
            if written.rows:
                return None
            if (found := (yield from self._row(key))) is not None:
                return found
            if not (yield from self._find(key)):
                yield from self._register(key)
        raise StoreUnavailable(f"{key.consumer}: the inbox row of {key.id!r} can be neither written nor read; try again")

    def read(self, key: MarkerKey) -> Steps[Marker | None]:
        """Alone or inside. Returns the row, or None. Writes nothing."""
        found = yield from self._row(key)
        if found is None and (yield from self._find(key)):
            found = yield from self._row(key)
        return found

    def set_result(self, key: MarkerKey, result: bytes) -> Steps[bool]:
        """Inside, after ``add``. Stores the result. Returns False if the row is missing or has a result already."""
        changed = yield from self._admin.change_returning(
            "update {s}.inbox set result = :result where consumer = (select id from {s}.consumers where group_name = :group) "
            "and id = :id and source = :source and result is null",
            returning="1",
            **self._where(key),
            result=result,
        )
        return bool(changed.rows)

    def lock_consumer(self, name: str) -> Steps[None]:
        """Inside. Keeps ``add`` from making the row of this consumer while a worker makes one with a group prefix."""
        return self._admin.lock(f"consumer {name}")

    def _where(self, key: MarkerKey) -> dict[str, str]:
        return {"group": self._groups.get(key.consumer, key.consumer), "source": key.source, "id": key.id}

    def _row(self, key: MarkerKey) -> Steps[Marker | None]:
        found = yield self._admin.sql(
            "select cast(state as {type:text}), hash, result from {s}.inbox where id = :id and source = :source "
            "and consumer = (select id from {s}.consumers where group_name = :group)",
            **self._where(key),
        )
        if not found.rows:
            return None
        state, hash, result = found.rows[0]
        return Marker(state, bytes(hash), None if result is None else bytes(result))

    def _find(self, key: MarkerKey) -> Steps[bool]:
        """Looks up the consumer's row. Returns whether it has one."""
        rows = yield from recorded(self._admin.table)
        names = (key.consumer, *key.former)
        row = by_name(rows, *names) or next((one for name in names for one in rows if _with_prefix(one, name)), None)
        self._groups[key.consumer] = key.consumer if row is None else row.group
        return row is not None

    def _register(self, key: MarkerKey) -> Steps[None]:
        """Makes the consumer's row. A rename cannot be refused, since no list says which names the code still uses."""
        yield from self.lock_consumer(key.consumer)
        if (yield from self._find(key)):
            return
        (service, _, short), rows = key.consumer.partition("."), (yield from recorded(self._admin.table))
        alike = [one.name for one in rows if one.loop and (one.service == service or one.name.endswith(f".{short}"))]
        if alike:
            _log.warning(
                "inbox_begins_empty",
                consumer=key.consumer,
                known=alike[-10:],
                do="nothing if it is new; a renamed one needs inbox.alias, or copies take effect again",
            )
        yield from self._admin.insert_new(
            "insert into {s}.consumers (name, group_name, service, seen_at) values (:name, :name, :service, {now})",
            name=key.consumer,
            service=service,
        )


def _with_prefix(row: Recorded, name: str) -> bool:
    """Returns whether ``row`` is the consumer ``name`` with a group prefix. The prefix of this process is not asked: a web
    server that lacks the setting must not begin an empty inbox."""
    service = name.partition(".")[0]
    return row.service == service and any(
        one.endswith(name) and f"{service}." not in one.removesuffix(name) for one in row.names
    )
