"""Reads a consumer's parked messages in pages, and deletes those that an operator drops."""

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from bothends.stores import Store
from bothends.stores.common.begun import WaitingMessageRunHistory, select_not_begun
from bothends.stores.common.parked_messages import MESSAGE, key_values
from bothends.stores.dialect import AdminSteps
from bothends.stores.inbox_types import HEADS_BYTES_MAX
from bothends.stores.operations.queries import listed
from bothends.stores.rows import OrderingKey, ParkedOrDeadMessage
from bothends.stores.steps import Steps

PAGE_MAX = 500
LEASE_MAX_S = 3_600.0
"""Seconds beyond which a lease cannot end. One that ends later was written before the clock was set back."""
IS_LEASED = "lease_until > {leaseclock} and lease_until < {lease:longest_s}"
_RESTART_S = 2.0
"""Seconds after which a key whose first message was dropped is due again. Until then no worker leases it, so the next page of
the drop can still lock it."""
_ORDER = "topic, key, keyed, position"
# ``+ 0`` leaves the planner only the index of ids
_MESSAGES = "consumer = :consumer and id {text:ids} and position + 0 {any:positions}"
_OF_KEY = "from {s}.parked p where p.consumer = k.consumer and p.topic = k.topic and p.key = k.key and p.keyed = k.keyed"


def extent(admin: AdminSteps, consumer: int) -> Steps[tuple[int, int]]:
    """Returns the number of a consumer's parked messages, and their highest position."""
    result = yield admin.sql("select count(*), max(position) from {s}.parked where consumer = :consumer", consumer=consumer)
    return result.rows[0][0], result.rows[0][1] or 0


def page(
    admin: AdminSteps, consumer: int, after: ParkedOrDeadMessage | None, last_position: int
) -> Steps[list[ParkedOrDeadMessage]]:
    """Returns the next page of a consumer's parked messages, by key and position, without those that were parked after
    ``last_position``."""
    columns = ", ".join("''" if name == "fingerprint" else name for name in MESSAGE)
    result = yield admin.sql(
        f"select {columns} from (select p.*, sum(length(body)) over (order by {_ORDER}) - length(body) as ahead from ("
        f"select * from {{s}}.parked where consumer = :consumer and ({_ORDER}) > (:topic, :key, :keyed, :position) "
        f"and position + 0 <= :last order by {_ORDER} limit {PAGE_MAX}) p) q "
        f"where coalesce(ahead, 0) < {HEADS_BYTES_MAX} order by {_ORDER}",
        consumer=consumer,
        **key_values(OrderingKey("", False, b"") if after is None else after.queue),
        position=0 if after is None else after.position,
        last=last_position,
    )
    return [ParkedOrDeadMessage(OrderingKey(row[0], bool(row[1]), bytes(row[2])), *row[3:]) for row in result.rows]


def lock_idle_keys(admin: AdminSteps, consumer: int, keys: Collection[OrderingKey]) -> Steps[dict[OrderingKey, int]]:
    """Locks those blocked ``keys`` that no worker has leased or locked, and returns the position of each one's first parked
    message. Runs in the caller's transaction."""
    heads: dict[OrderingKey, int] = {}
    for condition, params in _conditions(consumer, keys):
        result = yield admin.sql(
            f"select topic, keyed, key, (select p.position {_OF_KEY} order by p.position limit 1) from {{s}}.blocked_keys k "
            f"where {condition} and not coalesce({IS_LEASED}, false) {{skip}}",
            **params,
            **admin.lease_clock(),
            longest_s=LEASE_MAX_S,
        )
        heads |= {OrderingKey(topic, bool(keyed), bytes(key)): head for topic, keyed, key, head in result.rows}
    return heads


def not_begun(store: Store, consumer: int, messages: Collection[tuple[str, int | None]]) -> Steps[set[int]]:
    """Returns the positions of those ``messages`` (id, position) that are still parked and have never started. Runs in the
    caller's transaction, after their keys are locked."""
    query = f"select position, source, id, history, crashes, redrives from {{s}}.parked where {_MESSAGES}"
    result = yield store.admin.sql(query, **_of_messages(store.admin, consumer, messages))
    waiting = {position: WaitingMessageRunHistory((source, id), *rest) for position, source, id, *rest in result.rows}
    names = yield from select_not_begun(store, consumer, waiting.values())
    return {position for position, message in waiting.items() if message.name in names and not message.has_run}


def delete(
    admin: AdminSteps, consumer: int, messages: Sequence[ParkedOrDeadMessage], heads: dict[OrderingKey, int]
) -> Steps[None]:
    """Deletes parked messages, and marks their inbox rows as discarded. Runs in the caller's transaction; ``heads`` is the
    result of ``lock_idle_keys``.

    A key without further messages is unblocked. A key that has lost its first message no longer waits for that message's limit
    or retry.
    """
    query = f"delete from {{s}}.parked where {_MESSAGES}"
    yield admin.change(query, **_of_messages(admin, consumer, [(message.id, message.position) for message in messages]))
    yield admin.change(
        "update {s}.inbox set state = 'x', changed_at = {now} where consumer = :consumer and (id, source) in {names} "
        "and coalesce(state = 'k', false)",
        consumer=consumer,
        **admin.names([(message.source, message.id) for message in messages]),
    )
    for condition, params in _conditions(consumer, {message.queue for message in messages}):
        empty = f"coalesce(state <> 'held', false) and (select 1 {_OF_KEY} limit 1) is null"
        yield admin.change(f"delete from {{s}}.blocked_keys as k where {condition} and {empty}", **params)
        # A worker whose lease has run out may still have these messages in its memory, and must not commit.
        yield admin.change(f"update {{s}}.blocked_keys set epoch = epoch + 1 where {condition} and epoch > 0", **params)
    without_head = {message.queue for message in messages if heads[message.queue] == message.position}
    for condition, params in _conditions(consumer, without_head):
        yield admin.change(
            "update {s}.blocked_keys set state = 'retrying', since = {now}, next_at = {in:restart_s} "
            f"where {condition} and coalesce(state <> 'held', false)",
            **params,
            restart_s=_RESTART_S,
        )


def _of_messages(admin: AdminSteps, consumer: int, messages: Collection[tuple[str, int | None]]) -> dict[str, Any]:
    ids, positions = admin.values(id for id, _ in messages), admin.values(position for _, position in messages)
    return {"consumer": consumer, "ids": ids, "positions": positions}


def _conditions(consumer: int, keys: Collection[OrderingKey]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields conditions that together select these rows of ``blocked_keys``, each with its parameters."""
    for topic, keyed in sorted({(key.topic, key.keyed) for key in keys}):
        params: dict[str, Any] = {"consumer": consumer, "topic": topic, "keyed": keyed}
        among = listed(params, "key", [key.key for key in keys if (key.topic, key.keyed) == (topic, keyed)])
        yield f"consumer = :consumer and topic = :topic and keyed = :keyed and key in ({among})", params
