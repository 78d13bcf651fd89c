"""Puts any number of keys into wait queues, or wakes them, with one statement on PostgreSQL."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from bothends.stores.common.wait_queues import ASLEEP_S, WOKEN_MAX, WaitQueueSteps, select_end, turn_of
from bothends.stores.postgresql.dialect import booleans, byteas, texts
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Steps

_JOIN = """
    insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at, line, turn)
    select :consumer, n.topic, n.keyed, n.key, 'waiting', {in:asleep_s}, n.line, n.band + (
        select p.position from {s}.parked p
        where p.consumer = :consumer and p.topic = n.topic and p.key = n.key and p.keyed = n.keyed order by p.position limit 1)
    from unnest(:topics::text[], :keyed::boolean[], :keys::bytea[], :lines::text[], :bands::bigint[])
        n (topic, keyed, key, line, band)
    on conflict do nothing"""
# The first keys are chosen without locks: with SKIP LOCKED, two workers would together wake twice as many. Without the constant
# limit the planner expects a tenth of the wait queue, and compiles the statement (JIT) at each execution.
_WAKE = """
    update {s}.blocked_keys set next_at = {now} where ctid = any(array(
        select (select b.ctid from {s}.blocked_keys b where b.ctid = head.place {skip})
        from {rows:counts name text, most int} cross join lateral (
            select * from (%s) few order by %s limit counts.most) head
        where head.next_at > {now}))
    returning topic, keyed, key"""


class PostgresqlWaitQueues(WaitQueueSteps):
    def join_lines(self, consumer: int, lines: Mapping[OrderingKey, str], bands: Sequence[str] = ()) -> Steps[None]:
        yield self._texts.change(
            _JOIN,
            consumer=consumer,
            topics=texts(key.topic for key in lines),
            keyed=booleans(key.keyed for key in lines),
            keys=byteas(key.key for key in lines),
            lines=texts(lines.values()),
            bands=self._texts.values([turn_of(bands, key.topic, 0) for key in lines]),
            asleep_s=ASLEEP_S,
        )

    def wake_lines(self, consumer: int, counts: Mapping[str, int], *, from_end: bool = False) -> Steps[list[OrderingKey]]:
        result = yield self._texts.sql(
            _WAKE % select_end("ctid as place, next_at", "counts.name", WOKEN_MAX, from_end=from_end),
            consumer=consumer,
            counts=json.dumps([{"name": line, "most": most} for line, most in counts.items()]),
        )
        return [OrderingKey(topic, keyed, bytes(key)) for topic, keyed, key in result.rows]
