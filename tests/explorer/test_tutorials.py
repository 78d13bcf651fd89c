"""Handlers as people write them after a tutorial, by somebody who did not know the explorer: the verdict that each got."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from typing import Any

import pytest
from sqlalchemy import text

from bothends.explorer import answering, explore

pytestmark = pytest.mark.slow


class Payments:
    """Takes requests with one key for one."""

    def __init__(self) -> None:
        self.taken: dict[str, bytes] = {}

    def __call__(self, verb: str, path: str, headers: Mapping[str, str], body: bytes) -> tuple[int, bytes]:
        self.taken.setdefault(headers.get("Idempotency-Key", f"none {len(self.taken)}"), body)
        return 200, b"{}"


payments = answering("http://payments.example", Payments())
VERDICTS: dict[str, set[str]] = {
    "background_task": {"LEFT_RUNNING"},
    "buffered_rows": {"MEMORY"},
    "charge_in_handler": {"CALL_WITHOUT_KEY"},
    "fresh_key": {"CALL_WITH_NEW_KEY"},
    "key_not_sent": {"CALL_WITHOUT_KEY"},
    "known_customers": {"MEMORY"},
    "last_parcel": {"RACE"},
    "likes_without_inbox": {"NO_MARK"},
    "older_address_wins": {"ORDER"},
    "other_voucher_code": {"NEW_IDENTITY"},
    "oversold": {"RACE"},
    "overtaken_payment": {"ORDER"},
    "refund_and_retry": {"TIMEOUT_AS_FAILURE"},
    "second_attempt_skipped": {"OTHER"},
    "seen_set": {"MEMORY"},
    "shared_desk": {"SHARED_MEMORY"},
    "stale_points": {"RACE"},
    "swallowed_outage": {"SWALLOWED"},
    "totals_in_memory": {"MEMORY"},
    "unchecked_version": {"RACE"},
}


def explored(name: str, which: str) -> Any:
    module = importlib.import_module(f"tests.explorer.tutorials.{name}")

    def start(db: Any) -> None:
        for statement in filter(str.strip, module.SCHEMA.split(";")):
            db.execute(text(statement) if hasattr(db, "get_bind") else statement)

    return explore(getattr(module, which), module.EVENTS, start=start, modules=[__name__], budget=200)


@pytest.mark.parametrize("name", VERDICTS)
def test_the_bug_gets_its_verdict_and_the_twin_none(name: str) -> None:
    report = explored(name, "buggy")
    assert {finding.cause.name for finding in report.findings} == VERDICTS[name], str(report)
    twin = explored(name, "correct")
    assert twin.ok, str(twin)
