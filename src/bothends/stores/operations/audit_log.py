"""Writes and reads the table ``audit``, which records what operators have changed."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, TypedDict

from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import listed, named
from bothends.stores.steps import Steps


class ConsumerPauseRecord(TypedDict):
    by: str
    reason: str
    age_s: float


def add(admin: AdminSteps, *, by: str, reason: str, verb: str, target: str, detail: str) -> Steps[None]:
    """Writes a row to the audit log of operators' changes. Runs in the caller's transaction."""
    yield admin.change(
        "insert into {s}.audit (by, reason, verb, target, detail) values (:by, :reason, :verb, :target, :detail)",
        by=by,
        reason=reason,
        verb=verb,
        target=target,
        detail=detail,
    )


def audit_rows(admin: AdminSteps, limit: int = 100, *, before: int | None = None) -> Steps[list[dict[str, Any]]]:
    """Returns the newest audit rows, or those before the one with this id."""
    result = yield admin.sql(
        "select id, {at:at}, by, reason, verb, target, detail from {s}.audit where id < :before order by id desc limit :limit",
        limit=limit,
        before=2**63 - 1 if before is None else before,
    )
    return named(result, "id at by reason verb target detail")


def of_target(admin: AdminSteps, target: str) -> Steps[list[dict[str, Any]]]:
    """Returns the 20 newest audit rows about ``target``."""
    result = yield admin.sql(
        "select {at:at}, by, verb, reason from {s}.audit where target = :target order by id desc limit 20", target=target
    )
    return named(result, "at by verb reason")


def last_pause(admin: AdminSteps, names: Collection[str]) -> Steps[ConsumerPauseRecord | None]:
    """Returns who has last paused the consumer with these names, why, and how long ago."""
    params: dict[str, Any] = {}
    result = yield admin.sql(
        "select by, reason, {age:at} from {s}.audit where verb = 'consumers pause' "
        f"and target in ({listed(params, 'name', sorted(names))}) order by at desc limit 1",
        **params,
    )
    return next((ConsumerPauseRecord(by=by, reason=reason, age_s=age_s) for by, reason, age_s in result.rows), None)
