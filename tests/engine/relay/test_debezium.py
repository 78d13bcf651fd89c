"""The SQL of docs/reference/debezium.md, what ``add`` refuses for Debezium, and health. The test itself reads the slot."""

from __future__ import annotations

import re
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import psycopg
import pytest

from bothends import ConfigError, DuplicateEventId, InvalidEvent, Service, event
from bothends.admin.forecasting import totals
from bothends.admin.health import of_outbox
from bothends.admin.status import outbox_status
from bothends.base.codecs.outbox_rows import PACKED, unpack_debezium_record
from bothends.message import Record, RecordPosition
from bothends.stores import open_store
from bothends.stores.operations.outbox_counts import LATE_S
from bothends.stores.schema import apply
from bothends.stores.steps import run
from tests.engine.relay.debezium_page import follow, slot_of, sql, waiting
from tests.waiting import until


@event("debezium.measured", codec="avro")
class Measured(msgspec.Struct):
    n: int


@pytest.fixture
def database(pg_database: str) -> str:
    apply(open_store(pg_database, "bothends"))
    follow(pg_database, "table.sql", "slot.sql", "switch.sql")
    return pg_database


def beat(database: str) -> None:
    sql(database, "select bothends.debezium_beat()")


def confirm(database: str) -> None:
    """Moves the slot to the end of the log, as Debezium does when Kafka has everything."""
    end = sql(database, "select pg_current_wal_insert_lsn()::text")
    until(
        lambda: sql(database, f"select end_lsn >= '{end}' from pg_replication_slot_advance('{slot_of(database)}', '{end}')"),
        meanwhile=lambda: sql(database, "select pg_logical_emit_message(true, 'flush', '')"),
    )


def status(database: str) -> dict[str, Any]:
    store = open_store(database, "bothends")
    with closing(store.connect(name="test")) as connection:
        return {"name": "shop", **run(outbox_status(store.admin), connection)}


def findings(database: str) -> list[str]:
    return [finding.kind for finding in of_outbox("shop", status(database))]


def add(database: str, *types: str, **options: Any) -> None:
    with psycopg.connect(database) as db:
        for type in types:
            Service("shop", debezium=True).outbox.add(db, {}, type=type, **options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("what", "options", "said"),
    [
        ({}, {"type": "t", "delay": timedelta(seconds=1)}, "delay: Debezium"),
        ({}, {"type": "t", "deliver_at": datetime(2030, 1, 1, tzinfo=UTC)}, "deliver_at: Debezium"),
        (Measured(1), {}, "has codec=, but Debezium"),
    ],
)
def test_what_needs_a_relay_is_refused(database: str, what: object, options: dict[str, Any], said: str) -> None:
    with psycopg.connect(database) as db:
        outbox = Service("shop", debezium=True).outbox
        outbox.add(db, {}, type="t")
        with pytest.raises(InvalidEvent, match=said):
            outbox.add(db, what, **options)
        db.commit()
        with pytest.raises(psycopg.errors.RaiseException, match="give its service debezium=True"):
            Service("shop").outbox.add(db, what, **options)
    assert (waiting(database), sql(database, "select count(*) from bothends.outbox")) == (1, 0)


def test_events_in_no_table_are_refused(pg_database: str) -> None:
    with psycopg.connect(pg_database) as db, pytest.raises(ConfigError, match="set relay_source to auto"):
        Service("shop", debezium=True, relay_source="message").outbox.add(db, {}, type="t")


def test_a_given_id_is_still_used_once(database: str) -> None:
    outbox = Service("shop", debezium=True).outbox
    with psycopg.connect(database) as db:
        outbox.add(db, {}, type="t", id="a")
        with pytest.raises(DuplicateEventId):
            outbox.add(db, {}, type="t", id="a")
    assert waiting(database) == 1


@pytest.mark.slow
def test_an_overtaken_event_is_in_the_slot_once_and_in_commit_order(database: str) -> None:
    """The trigger ``debezium`` keeps events out of the outbox, so none is moved at COMMIT."""
    with psycopg.connect(database) as slow:
        Service("shop", debezium=True).outbox.add(slow, {}, type="slow.request", key="k")
        add(database, "quick.request", key="k")
    until(lambda: b"slow.request" in inserted(database))
    assert re.findall(rb"(slow|quick)\.request", inserted(database)) == [b"quick", b"slow"]


def inserted(database: str) -> bytes:
    """Returns the changes that wait in the slot, with binary values."""
    changes = sql(
        database,
        f"select string_agg(data, '') from pg_logical_slot_peek_binary_changes('{slot_of(database)}', null, null, "
        "'proto_version', '1', 'publication_names', 'bothends_debezium', 'binary', 'true')",
    )
    return bytes(changes or b"")


@pytest.mark.slow
def test_only_confirmed_events_are_deleted(database: str) -> None:
    outbox = Service("shop", debezium=True).outbox
    with psycopg.connect(database) as late, psycopg.connect(database) as db:
        outbox.add(late, {}, type="late")
        confirm(database)
        outbox.add(db, {}, type="early")
        db.commit()
        beat(database)  # its mark is behind the early event
        beat(database)
        assert waiting(database) == 1
        confirm(database)
    beat(database)
    beat(database)
    assert sql(database, "select array_agg(type) from bothends.debezium_outbox") == [b"late"]
    confirm(database)
    beat(database)
    assert waiting(database) == 0


@pytest.mark.slow
def test_health_needs_no_relay_but_a_debezium_that_confirms(database: str) -> None:
    with psycopg.connect(database) as db:
        Service("shop", debezium=True).outbox.add(db, {}, type="t")
    assert findings(database) == []
    sql(
        database,
        f"update bothends.meta set value = regexp_replace(value, '^\\S+', "
        f"(extract(epoch from now()) - {LATE_S})::text) where name = 'debezium'",
    )
    beat(database)  # it is connected, but Kafka takes nothing
    assert findings(database) == ["debezium_late"]
    confirm(database)
    beat(database)
    assert findings(database) == []


@pytest.mark.slow
def test_a_role_that_may_not_read_the_table_gets_no_number(database: str) -> None:
    add(database, "a")
    role = slot_of(database)
    sql(
        database,
        f"create role {role}; grant usage on schema bothends to {role}; grant select on all sequences in schema "
        f"bothends to {role}; grant select on all tables in schema bothends to {role}; "
        f"revoke all on bothends.debezium_outbox from {role}",
    )
    try:
        outbox = status(f"{database}?options=-crole%3D{role}")
    finally:
        sql(database, f"drop owned by {role}; drop role {role}")
    assert (outbox["debezium"], totals({"outboxes": [outbox], "consumers": []})["waiting"]) == ({"unconfirmed": None}, None)


def test_no_switch_without_the_slot(pg_database: str) -> None:
    """The connector would make one, behind the events that wait for it."""
    apply(open_store(pg_database, "bothends"))
    with pytest.raises(psycopg.errors.RaiseException, match="slot"):
        follow(pg_database, "table.sql", "switch.sql")
    add(pg_database, "a")
    assert (waiting(pg_database), status(pg_database)["waiting"]) == (0, 1)


@pytest.mark.slow
def test_events_that_the_publication_leaves_out_are_not_deleted(database: str) -> None:
    sql(database, "alter publication bothends_debezium drop table bothends.debezium_outbox")
    add(database, "a")
    confirm(database)
    with pytest.raises(psycopg.errors.RaiseException, match="publication"):
        beat(database)
    assert waiting(database) == 1


@pytest.mark.slow
@pytest.mark.parametrize("position", ["0/1", "FFFF/0"])
def test_the_mark_of_another_server_is_forgotten(database: str, position: str) -> None:
    add(database, "a")
    sql(database, f"update bothends.meta set value = '0 {position} 99999999999:99999999999:' where name = 'debezium'")
    follow(database, "again.sql")
    beat(database)
    assert (waiting(database), findings(database)) == (1, [])
    for _ in range(2):
        confirm(database)
        beat(database)
    assert waiting(database) == 0


@pytest.mark.slow
def test_an_event_that_stops_debezium_can_be_left_out(database: str) -> None:
    add(database, "kept.first", "refused", "kept.last")
    sql(database, "delete from bothends.debezium_outbox where type = 'refused'")
    follow(database, "again.sql")
    log = sql(
        database,
        f"select string_agg(data, '') from pg_logical_slot_peek_binary_changes('{slot_of(database)}', null, "
        f"null, 'proto_version', '1', 'publication_names', 'bothends_debezium')",
    )
    assert [type for type in (b"kept.first", b"refused", b"kept.last") if type.hex().encode() in log] == [
        b"kept.first",
        b"kept.last",
    ]


@pytest.mark.slow
def test_a_header_may_mention_the_header_of_codecs(database: str) -> None:
    add(database, "a", headers=[("error", b"no bothends-subject")])
    assert waiting(database) == 1


@pytest.mark.parametrize(
    "headers",
    [
        [],
        [("ce_subject", b"")],
        [(PACKED, b"text")],
        [(PACKED, b"\x91\x92\xa1\xff\xc4\x00")],
        [(PACKED, b"\x91" * 100_000)],
    ],
)
def test_records_of_other_programs_stay_as_they_are(headers: list[tuple[str, bytes]]) -> None:
    record = Record(RecordPosition("t", 0, 0), None, b"", headers, -1)
    assert unpack_debezium_record(record) is record
