"""What newcomers get wrong is answered with what to write instead."""

from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from sqlite3 import connect
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from fastapi import FastAPI

from bothends import ConfigError, Service
from bothends.endpoints.grpc import IdempotencyInterceptor
from bothends.endpoints.http import IdempotencyMiddleware
from bothends.endpoints.webhooks import StandardWebhooks, StripeWebhooks
from bothends.stores.common.sequences import VersionedEntityKey
from tests.admin.shelf import Shelf
from tests.cli.conftest import SHOP, Cli


def get_db() -> Iterator[None]:
    yield


async def get_async_db() -> AsyncIterator[None]:
    yield


@pytest.mark.parametrize("begin", [get_db, get_async_db, contextmanager(get_db)(), object()])
def test_a_begin_that_cannot_work_is_refused_before_the_first_call(begin: Any) -> None:
    service = Service("bikes")
    with pytest.raises(ConfigError, match="without parentheses"):
        IdempotencyMiddleware(FastAPI(), service=service, begin=begin)
    with pytest.raises(ConfigError, match="without parentheses"):
        IdempotencyInterceptor(service, begin=begin, methods=["/bikes.Rides/Start"], caller=str)
    with pytest.raises(ConfigError, match="without parentheses"):
        service.inbox.once("rides", begin=begin, id=str)
    service.inbox.once("rides", begin=contextmanager(get_db), id=str)


def test_seconds_for_keep() -> None:
    with closing(connect(":memory:")) as db, pytest.raises(ConfigError, match="timedelta"):
        Service("bikes").inbox.add(db, "rides", id="1", keep=3600)  # type: ignore[arg-type]


def test_true_for_replies() -> None:
    with pytest.raises(ConfigError, match="name of a topic"):
        Service("bikes", replies=True)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("options", "advice"),
    [({"every": 60}, "timedelta"), ({"cron": "0 3 * * *", "timezone": ZoneInfo("Asia/Tokyo")}, "give a name")],
)
def test_a_schedule_of_the_wrong_type(options: dict[str, Any], advice: str) -> None:
    with pytest.raises(ConfigError, match=advice):
        Service("bikes").job("night", **options)


@pytest.mark.parametrize("verifier", [StandardWebhooks, StripeWebhooks])
def test_webhook_arguments_of_the_wrong_type(verifier: Any) -> None:
    for secret in (["whsec_abcd"], b"whsec_abcd"):
        with pytest.raises(ConfigError, match="as a str"):
            verifier(secret)
    for body in ("{}", {"id": "1"}):
        with pytest.raises(TypeError, match="raw bytes"):
            verifier("whsec_abcd").verify(body, {"webhook-id": "1"})
    with pytest.raises(TypeError, match="all headers"):
        verifier("whsec_abcd").verify(b"{}", "t=1,v1=a")


def test_a_file_name_for_the_app(bothends: Cli) -> None:
    bothends("status", "--app", "shop.py", status=2)
    assert "write shop, without .py" in bothends.err


def test_a_job_has_no_contract(bothends: Cli, project: Path) -> None:
    (project / "shop.py").write_text(SHOP + 'inventory.job("count", cron="30 2 * * *")(lambda run: None)\n')
    assert "bothends.job" not in bothends("contracts", "write")


def test_contracts_miss_an_upcaster(bothends: Cli, project: Path) -> None:
    (project / "shop.py").write_text(SHOP.replace('"order.created"', '"order.created", version=2'))
    bothends("contracts", "check", status=2)
    assert "no upcaster from version 1 to 2" in bothends.err


def test_an_early_version_is_listed_with_its_entity(bothends: Cli, shelf: Shelf) -> None:
    key = VersionedEntityKey("orders.events", "bike#7").gap_key(50, ("orders", "m1")).key
    shelf.block(key, "gap")
    shelf.sql("update {s}.blocked_keys set keyed = false")
    listed = bothends("keys", "list")
    assert f"\n{key.decode()}" in listed  # as `keys show` takes it
    assert "version 50 of bike#7 waits" in listed
