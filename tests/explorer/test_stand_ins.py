"""Stand-ins that remember: what they know is the outside world's, and no finding about the handler."""

from __future__ import annotations

import json
import sqlite3
import urllib.request
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from bothends import Context, Service
from bothends.explorer import answering, explore
from bothends.testing.http import Answer
from tests.explorer.planted.events import ONE, Paid

pytestmark = pytest.mark.slow

URL = "http://provider.example"
charges: dict[str, str] = {}
count = 0


def by_global(verb: str, path: str, headers: Mapping[str, str], body: bytes) -> Answer:
    global count
    key = headers["Idempotency-Key"]
    if key not in charges:
        count += 1
        charges[key] = f"ch-{count}"
    assert len(charges) == count
    return 200, json.dumps(charges[key]).encode()


class Provider:
    def __init__(self) -> None:
        self.charges: list[tuple[str, str]] = []

    def pay(self, verb: str, path: str, headers: Mapping[str, str], body: bytes) -> Answer:
        key = headers["idempotency-key"]
        if key not in dict(self.charges):
            self.charges.append((key, f"ch-{len(self.charges) + 1}"))
        return 200, json.dumps(dict(self.charges)[key]).encode()


provider = Provider()


def by_object(verb: str, path: str, headers: Mapping[str, str], body: bytes) -> Answer:
    return provider.pay(verb, path, headers, body)


server: Any = None


@pytest.mark.parametrize("app", [by_global, by_object, provider.pay])
def test_what_a_stand_in_remembers_survives_the_worker(app: Callable[..., Answer], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(globals(), "server", answering(URL, app))
    service = Service("paying")

    @service.consumer("pay").handle(Paid, effects=True)
    def pay(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        def charge(key: str) -> str:
            request = urllib.request.Request(f"{URL}/charges", b"{}", {"Idempotency-Key": key})
            with urllib.request.urlopen(request) as answer:
                return str(json.load(answer))

        receipt = ctx.once("charge", charge, result=str, if_unknown="repeat")
        known = len(charges) + len(provider.charges)
        ctx.begin().execute("insert into paid values (?, ?, ?)", [paid.order, receipt, known])

    def tables(db: sqlite3.Connection) -> None:
        db.execute("create table paid (id text, receipt text, known int)")

    report = explore(service, [ONE], start=tables)
    assert report.ok, str(report)
    assert (charges, count, provider.charges) == ({}, 0, [])
