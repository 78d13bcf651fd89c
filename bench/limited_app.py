"""The application of the bench ``limits``. BENCH_TOPIC, BENCH_LIMIT and BENCH_API say what it reads, obeys and calls."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any

from bothends import Context, Limit, RetryAfter, Service, event

service = Service("saas")
_limit = json.loads(os.environ["BENCH_LIMIT"])
consumer = service.consumer("sync", limit=Limit("bench", **_limit) if _limit else None)


@event("contact.changed", key="contact", topic=os.environ["BENCH_TOPIC"])
@dataclass(frozen=True)
class Changed:
    tenant: str
    contact: str
    number: int


def store(changed: Changed, ctx: Context[Any]) -> None:
    ctx.connection.execute(
        "insert into effects (tenant, contact, number) values (%s, %s, %s)", [changed.tenant, changed.contact, changed.number]
    )


def call_and_store(changed: Changed, ctx: Context[Any]) -> None:
    api = HTTPConnection("127.0.0.1", int(os.environ["BENCH_API"]))
    try:
        api.request("GET", f"/{os.getpid()}")
        if api.getresponse().status == HTTPStatus.TOO_MANY_REQUESTS:
            raise RetryAfter(1)
    finally:
        api.close()
    ctx.begin()
    store(changed, ctx)


if os.environ["BENCH_API"]:
    consumer.handle(Changed, effects=True)(call_and_store)
else:
    consumer.handle(Changed)(store)
