"""Writes and reads the table ``audit``, which records what operators have changed, and the replication slots and topics that
relays and workers have found lost."""

import json
from collections.abc import Collection
from typing import Any, NamedTuple, TypedDict

from bothends.stores.consumers import LOST_TOPIC
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.meta import parsed
from bothends.stores.operations.queries import listed, named
from bothends.stores.steps import Steps

LOST_S = 7 * 86_400.0
"""Seconds for which a loss is reported."""


class Pause(TypedDict):
    by: str
    reason: str
    age_s: float


def add(admin: AdminSteps, *, by: str, reason: str, verb: str, target: str, detail: str) -> Steps[None]:
    """Writes a row to the audit log of operators' changes. Runs in the caller's transaction."""
    query = "insert into {s}.audit (by, reason, verb, target, detail) values (:by, :reason, :verb, :target, :detail)"
    yield admin.change(query, by=by, reason=reason, verb=verb, target=target, detail=detail)


def audit_rows(admin: AdminSteps, limit: int = 100, *, before: int | None = None) -> Steps[list[dict[str, Any]]]:
    """Returns the newest audit rows, or those before the one with this id."""
    result = yield admin.sql(
        "select id, {at:at}, by, reason, verb, target, detail from {s}.audit where id < :before order by id desc limit :limit",
        limit=limit,
        before=2**63 - 1 if before is None else before,
    )
    return named(result, "id at by reason verb target detail")


def last_id(admin: AdminSteps) -> Steps[int]:
    """Returns the id of the newest audit row, or 0."""
    result = yield admin.sql("select id from {s}.audit order by id desc limit 1")
    return int(result.rows[0][0]) if result.rows else 0


def has_since(admin: AdminSteps, id: int, verb: str, target: str) -> Steps[bool]:
    """Returns whether the audit log has a row with this verb and target after the row ``id``."""
    query = "select 1 from {s}.audit where id > :id and verb = :verb and target = :target limit 1"
    return bool((yield admin.sql(query, id=id, verb=verb, target=target)).rows)


def of_target(admin: AdminSteps, target: str) -> Steps[list[dict[str, Any]]]:
    """Returns the 20 newest audit rows about ``target``."""
    query = "select {at:at}, by, verb, reason from {s}.audit where target = :target order by id desc limit 20"
    result = yield admin.sql(query, target=target)
    return named(result, "at by verb reason")


def latest_detail(admin: AdminSteps, verb: str, target: str) -> Steps[dict[str, Any]]:
    """Returns the detail of the newest audit row with this verb and target. Empty if there is none, or if it was truncated."""
    query = "select detail from {s}.audit where target = :target and verb = :verb order by id desc limit 1"
    result = yield admin.sql(query, verb=verb, target=target)
    return next((parsed(detail, dict) or {} for (detail,) in result.rows), {})


def last_pause(admin: AdminSteps, names: Collection[str]) -> Steps[Pause | None]:
    """Returns who has last paused the consumer with these names, why, and how long ago."""
    params: dict[str, Any] = {}
    result = yield admin.sql(
        "select by, reason, {age:at} from {s}.audit where verb = 'consumers pause' "
        f"and target in ({listed(params, 'name', sorted(names))}) order by at desc limit 1",
        **params,
    )
    return next((Pause(by=by, reason=reason, age_s=age_s) for by, reason, age_s in result.rows), None)


class SlotOrTopicLossAuditRow(NamedTuple):
    at: str
    target: str
    """The replication slot that was lost, or the consumer that lost a topic."""
    reason: str
    detail: dict[str, str]


def lost_slots(texts: SqlBuilder, rows_max: int) -> Steps[list[SlotOrTopicLossAuditRow]]:
    """Returns the recent losses of replication slots from the audit log, the latest first. ``detail`` has the log positions
    ``after`` and ``until``."""
    return _losses(texts, "lost the slot", rows_max)


def lost_topics(texts: SqlBuilder, rows_max: int) -> Steps[list[SlotOrTopicLossAuditRow]]:
    """Returns the recent cases in the audit log of a topic that was deleted and created again, the latest first. ``detail`` has
    the ``topic``."""
    return _losses(texts, LOST_TOPIC, rows_max)


def _losses(texts: SqlBuilder, verb: str, rows_max: int) -> Steps[list[SlotOrTopicLossAuditRow]]:
    result = yield texts.sql(
        "select {at:at}, target, reason, detail from {s}.audit where verb = :verb and at > {ago:since_s} "
        "order by at desc limit :cap",
        cap=rows_max,
        verb=verb,
        since_s=LOST_S,
    )
    return [SlotOrTopicLossAuditRow(at, target, reason, json.loads(detail)) for at, target, reason, detail in result.rows]
