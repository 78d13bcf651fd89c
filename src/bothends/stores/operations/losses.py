"""Reads the audit rows in which relays and workers have recorded a lost replication slot or topic."""

from __future__ import annotations

import json
from typing import NamedTuple

from bothends.stores.consumers import LOST_TOPIC
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

LOST_S = 7 * 86_400.0
"""Seconds for which a loss is reported."""


class LostSlotOrTopic(NamedTuple):
    at: str
    target: str
    """The replication slot that was lost, or the consumer that lost a topic."""
    reason: str
    detail: dict[str, str]


def lost_slots(texts: SqlBuilder, rows_max: int) -> Steps[list[LostSlotOrTopic]]:
    """Returns the recent losses of replication slots from the audit log, the latest first. ``detail`` has the log positions
    ``after`` and ``until``."""
    return _losses(texts, "lost the slot", rows_max)


def lost_topics(texts: SqlBuilder, rows_max: int) -> Steps[list[LostSlotOrTopic]]:
    """Returns the recent cases in the audit log of a topic that was deleted and created again, the latest first. ``detail`` has
    the ``topic``."""
    return _losses(texts, LOST_TOPIC, rows_max)


def _losses(texts: SqlBuilder, verb: str, rows_max: int) -> Steps[list[LostSlotOrTopic]]:
    result = yield texts.sql(
        "select {at:at}, target, reason, detail from {s}.audit where verb = :verb and at > {ago:since_s} "
        "order by at desc limit :cap",
        cap=rows_max,
        verb=verb,
        since_s=LOST_S,
    )
    return [LostSlotOrTopic(at, target, reason, json.loads(detail)) for at, target, reason, detail in result.rows]
