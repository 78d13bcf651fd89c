"""An event that the service's broker would refuse is refused at ``add``. No broker is opened."""

from __future__ import annotations

import sqlite3
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from bothends import ConfigError, InvalidEvent, RequestFailed, Retry, Service, command, event
from bothends.base.codecs.outbox_rows import SMALL
from bothends.base.config.urls import SCHEMES
from bothends.brokers.contract import Outgoing
from bothends.brokers.mqtt import messages as mqtt
from bothends.brokers.pubsub import messages as pubsub
from bothends.brokers.queue.contract import EncodedMessage
from bothends.brokers.servicebus import messages as servicebus
from bothends.brokers.sqs.messages import BYTES_MAX, encode
from bothends.engine.relay.records import rows_to_records
from bothends.outbox import Outbox
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.testing import Harness

SQS, BUS = "sqs://127.0.0.1:1", "servicebus://127.0.0.1:1"
LARGEST: dict[str, Any] = {
    "key": '"' * 1000,
    "type": "𝄞" * 200,
    "id": "𝄞" * 255,
    "content_type": "𝄞" * 255,
    "subject": '"' * 1024,
    "correlation_id": '"' * 1024,
    "traceparent": '"' * 1024,
}


@command("limits.fill", receiver="shop")
class Fill(msgspec.Struct):
    emit: int = 0
    reply: int = 0
    text: str = ""


@event("limits.filled")
class Filled(msgspec.Struct):
    text: str


@pytest.fixture
def db(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    apply(open_store(f"sqlite:///{tmp_path}/shop.db", "bothends"))
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        yield connection


def takes(outbox: Outbox, db: sqlite3.Connection, body: bytes, **options: Any) -> bool:
    try:
        outbox.add(db, body, **{"type": "t"} | options)
    except InvalidEvent:
        return False
    db.rollback()
    return True


def most(taken: Callable[[int], bool]) -> int:
    return bisect_left(range(1_000_000), True, key=lambda n: not taken(n)) - 1


def sent(outbox: Outbox, db: sqlite3.Connection, body: bytes, **options: Any) -> Outgoing:
    """Adds an event, and returns the record that a relay makes of it."""
    outbox.add(db, body, **{"type": "t"} | options)
    (table,) = db.execute("select name from sqlite_master where type = 'table' and name like '%outbox'").fetchone()
    return rows_to_records(
        db.execute(
            "select 0, 0, 0, cast(id as blob), source, type, topic, key, body, content_type, cast(time as blob), version, "
            f"attributes, headers from {table}"
        ).fetchall()
    )[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("url", "fits", "body", "said"),
    [
        (SQS, b"x" * 259_000, b"x" * 262_000, r"t: .* bytes on Amazon SNS, whose limit is 262144; keep the content elsewhere"),
        (SQS, b"\xff" * 194_000, b"\xff" * 197_000, r"\(the body as base64, since it is not text\) on Amazon SNS"),
        (BUS, b"\xff" * 254_000, b"x" * 256_000, r"on Azure Service Bus, whose limit is 256000; .* or set message_bytes in"),
        (f"{BUS}?message_bytes=500000", b"x" * 498_000, b"x" * 500_000, r"whose limit is 500000"),
        *[
            (url, b"x" * 900_000, b"x" * 900_001, "the limit is 900000")
            for url in (
                None,
                "kafka://127.0.0.1:1",
                "amqp://127.0.0.1:1",
                "redis://127.0.0.1:1",
                f"{BUS}?message_bytes=1000000",
            )
        ],
    ],
    ids=lambda value: str(len(value)) if isinstance(value, bytes) else None,
)
def test_the_limit_is_the_brokers(db: sqlite3.Connection, url: str | None, fits: bytes, body: bytes, said: str) -> None:
    outbox = Service("shop", broker=url).outbox
    with pytest.raises(InvalidEvent, match=said):
        outbox.add(db, body, type="t")
    with pytest.raises(InvalidEvent, match=said):
        outbox.add_many(db, [(b"small", {"type": "t"}), (body, {"type": "t"})])
    assert db.total_changes == 0
    assert takes(outbox, db, fits)


def test_service_bus_limits_the_headers_alone(db: sqlite3.Connection) -> None:
    outbox = Service("shop", broker=BUS).outbox
    assert takes(outbox, db, b"", headers=[("h", b"x" * 21_000)])
    with pytest.raises(InvalidEvent, match=r"key and headers need .* limit for them is 30000; move"):
        outbox.add(db, b"", type="t", headers=[("h", b"x" * 30_000)])


@pytest.mark.slow
@pytest.mark.parametrize("unit", [b"x", b"\xff", b"\x01", b" ", "ä".encode(), "\uffff".encode()])
@pytest.mark.parametrize("options", [{}, LARGEST | {"headers": [(f'"{n}', b'"' * 500) for n in range(64)]}], ids=["few", "all"])
def test_sns_takes_the_largest_event_that_add_takes(db: sqlite3.Connection, unit: bytes, options: dict[str, Any]) -> None:
    outbox = Service("shop", broker=SQS).outbox
    body = unit * most(lambda n: takes(outbox, db, unit * n, **options))
    assert 0.97 * BYTES_MAX < encode(sent(outbox, db, body, **options)).size <= BYTES_MAX


@pytest.mark.slow
@pytest.mark.parametrize("unit", [b"x", b"\xff", b'"'])
@pytest.mark.parametrize("count", [1, 64])
@pytest.mark.parametrize(
    ("scheme", "encoder"),
    [("servicebus", partial(servicebus.encode, 256_000)), ("pubsub", pubsub.encode), ("mqtt", mqtt.encode)],
)
def test_brokers_take_the_largest_headers_with_the_largest_body(
    db: sqlite3.Connection,
    scheme: str,
    encoder: Callable[[Outgoing], EncodedMessage],
    count: int,
    unit: bytes,
) -> None:
    outbox = Service("shop", broker=f"{scheme}://127.0.0.1:1").outbox
    headers = [("h", unit * most(lambda n: takes(outbox, db, b"", headers=[("h", unit * n)] * count)))] * count
    body = b"\xff" * most(lambda n: takes(outbox, db, b"\xff" * n, headers=headers))
    assert encoder(sent(outbox, db, body, headers=headers)).size > len(body) + 20_000


@pytest.mark.parametrize("scheme", [name for name, scheme in SCHEMES.items() if scheme.size])
def test_what_is_not_checked_would_pass(db: sqlite3.Connection, scheme: str) -> None:
    outbox = Service("shop", source="𝄞" * 255, broker=f"{scheme}://127.0.0.1:1").outbox
    assert takes(outbox, db, b"", headers=[("h", b"x" * SMALL)], **LARGEST)


def test_the_broker_is_looked_up_once_and_never_for_small_events(db: sqlite3.Connection) -> None:
    asked: list[None] = []
    outbox = Outbox(service="shop", source="shop", broker_url=lambda: asked.append(None))
    assert takes(outbox, db, b"x" * SMALL)
    assert takes(outbox, db, b"x", headers=[("h", b"v")])
    assert asked == []
    assert all(takes(outbox, db, b"x" * 300_000) for _ in range(2))
    assert len(asked) == 1


def test_variables_and_flags_name_the_broker(db: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOTHENDS_SHOP_BROKER_URL", SQS)
    outbox = Service("shop", broker="kafka://127.0.0.1:1").outbox
    assert not takes(outbox, db, b"x" * 300_000)
    outbox.tell("auto", "kafka://127.0.0.1:1")
    assert takes(outbox, db, b"x" * 300_000)


def test_a_producer_that_cannot_read_the_url_goes_on(
    db: sqlite3.Connection,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    monkeypatch.setenv("BOTHENDS_BROKER_URL_FILE", str(tmp_path / "missing"))
    assert takes(Service("shop").outbox, db, b"x" * 300_000)


def test_another_setting_that_cannot_be_read_leaves_the_limit_on(
    db: sqlite3.Connection,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL_FILE", str(tmp_path / "missing"))
    assert not takes(Service("shop", broker=SQS).outbox, db, b"x" * 300_000)


def test_an_option_that_is_no_number_is_named(db: sqlite3.Connection) -> None:
    with pytest.raises(ConfigError, match="option message_bytes must be a number of bytes, not '1MB'"):
        Service("shop", broker=f"{BUS}?message_bytes=1MB").outbox.add(db, b"x" * 300_000, type="t")


@pytest.mark.slow
@pytest.mark.parametrize("large", [Fill(emit=300_000), Fill(reply=300_000)], ids=["emit", "reply"])
def test_handlers_and_callers_meet_the_brokers_limit_on_size(large: Fill) -> None:
    shop = Service("shop", broker=SQS, replies="shop.replies")

    @shop.consumer("fills", retry=Retry(attempts=1)).handle(Fill)
    def fill(request: Fill, ctx: Any) -> None:
        ctx.emit(Filled("x" * request.emit))
        ctx.reply(Filled("x" * request.reply))

    with Harness(shop) as h:
        assert len(shop.ask(Fill(200_000, 200_000), reply=Filled, timeout_s=3600).text) == 200_000
        with pytest.raises(InvalidEvent, match="on Amazon SNS"):
            shop.ask(Fill(text="x" * 300_000), reply=Filled, timeout_s=3600)
        with pytest.raises(RequestFailed):
            shop.ask(large, reply=Filled, timeout_s=3600)
        assert ["on Amazon SNS" in dead.error for dead in h.dead] == [True]
