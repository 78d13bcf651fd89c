"""Reads dead letters for tests."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from bothends.core.on_dead import last_report
from bothends.engine.handling.transactions.delivery import read
from bothends.message import Record, RecordPosition
from bothends.service import Consumer
from bothends.stores import Store
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Sql, Steps
from bothends.testing.clock import table


@dataclass(frozen=True, slots=True)
class Dead:
    """One open dead letter. ``reason`` is its short code, ``error`` the last exception, ``attempts`` the number of runs,
    ``message_id`` the event's id."""

    consumer: str
    """``<service>.<consumer>``."""
    reason: str
    error: str = ""
    attempts: int = 0
    message_id: str = ""
    event: Any = None
    """The decoded event; None if it cannot be decoded."""
    on_dead: str = ""
    """What became of its ``on_dead`` call: ``done``, ``done_before``, ``skipped: WHY``, ``failed: ERROR``, or nothing."""


def dead_of(store: Store, consumers: Mapping[int, Consumer]) -> Steps[list[Dead]]:
    """Returns the open dead letters of these consumers (by id), oldest first."""
    consumer_ids = ", ".join(str(int(number)) for number in consumers) or "null"
    result = yield Sql(
        f"select d.consumer, c.name, d.reason, d.error, d.attempts, d.message_id, d.topic, d.record_log, d.record_partition,"
        f" d.record_offset, d.record_key, d.body, d.headers, d.timestamp_ms, d.history"
        f" from {table(store, 'dead_letters')} d"
        f" join {table(store, 'consumers')} c on c.id = d.consumer"
        f" where d.state = 'open' and d.consumer in ({consumer_ids}) order by d.id"
    )
    letters = []
    for (
        number,
        name,
        reason,
        error,
        attempts,
        id,
        topic,
        log,
        partition,
        offset,
        key,
        body,
        headers,
        timestamp_ms,
        history,
    ) in result.rows:
        if (consumer := consumers.get(number)) is None or consumer.name != name:
            continue
        record = Record(
            RecordPosition(topic, partition, offset),
            _bytes(key),
            _bytes(body),
            unpack_headers(bytes(headers)),
            timestamp_ms,
            log,
        )
        letters.append(Dead(name, reason, error, attempts, id, read(consumer, record).event, _describe_on_dead(history)))
    return letters


def _describe_on_dead(history: str) -> str:
    if (report := last_report(json.loads(history))) is None:
        return ""
    return f"{report['state']}: {report['error']}" if "error" in report else report["state"]


def _bytes(value: Any) -> bytes | None:
    return None if value is None else bytes(value)
