"""Reading records and stored messages: whatever comes, a consumer lives and no byte is lost."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from bothends import ForeignJson, Service
from bothends.engine.handling.transactions.delivery import DecodeStatus, read, read_stored
from bothends.message import Record, RecordPosition
from bothends.service import Consumer
from bothends.stores.rows import OrderingKey, pack_headers, unpack_headers
from tests.engine.worker.conftest import TOPIC, Placed


def consumer(**options: Any) -> Consumer:
    made = Service("shop").consumer("stock", **options)
    made.handle(Placed)(lambda event: None)
    return made


def record(*headers: tuple[str, bytes], key: bytes | None = b"o1", body: bytes | None = b'{"order":"o1"}') -> Record:
    return Record(
        RecordPosition(TOPIC, 0, 7),
        key,
        body,
        [
            ("ce_specversion", b"1.0"),
            ("ce_id", b"1"),
            ("ce_source", b"orders"),
            ("ce_type", b"order.placed"),
            *headers,
        ],
        5,
    )


def test_a_record_becomes_an_event_with_its_name_and_queue() -> None:
    delivery = read(consumer(), record())
    assert (delivery.decoded, delivery.event, delivery.name) == (DecodeStatus.RUN, Placed("o1"), ("orders", "1"))
    assert delivery.queue == OrderingKey(TOPIC, True, b"o1")
    assert read(consumer(), record(key=None)).queue == OrderingKey(TOPIC, False, b"1")
    assert read(consumer(), record(key=b"")).queue == OrderingKey(TOPIC, True, b"")


def test_a_record_runs_unless_its_version_is_newer_than_the_handlers() -> None:
    run, newer = DecodeStatus.RUN, DecodeStatus.NEWER
    for version, verdict in ((b"1", run), (b"2", run), (b"3", newer), (b"99", newer)):
        assert read(consumer(), record(("ce_dataversion", version))).decoded is verdict
    assert read(consumer(), record()).decoded is DecodeStatus.RUN


def test_fields_that_were_added_are_ignored_and_missing_ones_are_named() -> None:
    assert read(consumer(), record(body=b'{"order":"o1","colour":"red"}')).event == Placed("o1")
    missing = read(consumer(), record(body=b'{"amount":1}'))
    assert missing.decoded is DecodeStatus.BROKEN
    assert missing.problem is not None
    assert missing.problem.reason == "schema"


def test_headers_that_are_no_text_stop_nobody() -> None:
    raw = b"\xc3\x28".decode("utf-8", "surrogateescape")
    delivery = read(consumer(), record(("bad", b"\xc3\x28"), (raw, b"v"), ("name", "ø".encode())))
    assert delivery.decoded is DecodeStatus.RUN
    assert delivery.message is not None
    assert ("bad", b"\xc3\x28") in list(delivery.message.headers)
    stored = delivery.to_stored(reason="x", error="", fingerprint="")
    assert list(stored.record().headers) == list(delivery.record.headers)


def test_a_letter_is_read_by_todays_declarations() -> None:
    delivery = read(consumer(), record())
    delivery.attempts = 3
    stored = delivery.to_stored(reason="handler_error", error="e", fingerprint="f")._replace(position=9)
    again = read_stored(consumer(), stored)
    assert (again.decoded, again.name, again.attempts, again.queue) == (DecodeStatus.RUN, delivery.name, 3, delivery.queue)
    assert again.record == replace(delivery.record, headers=list(delivery.record.headers))
    none = Service("shop").consumer("other")
    gone = read_stored(none, stored)
    assert (gone.decoded, gone.name) == (DecodeStatus.BROKEN, delivery.name)
    broken = read_stored(consumer(), stored._replace(headers=pack_headers([])))
    assert (broken.decoded, broken.name) == (DecodeStatus.BROKEN, delivery.name)


def test_foreign_json_gets_its_id_key_and_source_by_rule() -> None:
    rule = ForeignJson(type="order.placed", id="no", key="order")
    delivery = read(consumer(format=rule), Record(RecordPosition(TOPIC, 0, 1), None, b'{"no":17,"order":"o2"}', [], 1))
    assert (delivery.name, delivery.queue.key) == ((f"topic:{TOPIC}", "17"), b"o2")
    no_id = read(consumer(format=rule), Record(RecordPosition(TOPIC, 0, 1), None, b'{"order":"o2"}', [], 1))
    assert no_id.problem is not None
    assert no_id.problem.reason == "no_id"


@pytest.mark.slow
@given(
    st.binary(max_size=50) | st.none(),
    st.binary(max_size=200) | st.none(),
    st.lists(
        st.tuples(
            st.sampled_from(["ce_id", "ce_source", "ce_type", "ce_specversion", "content-type", "x"]), st.binary(max_size=30)
        ),
        max_size=8,
    ),
)
def test_no_record_stops_a_consumer(key: bytes | None, body: bytes | None, headers: list[tuple[str, bytes]]) -> None:
    made = consumer()
    delivery = read(made, Record(RecordPosition(TOPIC, 0, 1), key, body, headers, 1))
    stored = delivery.to_stored(reason="r", error="", fingerprint="")
    assert (stored.body, stored.record_key) == (body, key)
    assert list(stored.record().headers) == headers
    read_stored(made, stored)


@pytest.mark.slow
@given(st.lists(st.tuples(st.binary(max_size=20), st.binary(max_size=20)), max_size=10))
def test_headers_survive_their_packing(raw: list[tuple[bytes, bytes]]) -> None:
    headers = [(name.decode("utf-8", "surrogateescape"), value) for name, value in raw]
    assert list(unpack_headers(pack_headers(headers))) == headers
