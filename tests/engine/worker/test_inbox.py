"""One batch through the engine: every outcome, on both stores."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from bothends import Permanent, Retry
from bothends.base.codecs.resent import ResentEventHeader
from bothends.base.ids import derived_id
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.message import Record
from tests.engine.worker.conftest import Booked, Desk, Placed

TRACE = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def test_effect_and_inbox_row_commit_together(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    assert desk.deliver(desk.record("1"), desk.record("2", "o2")) == ["processed", "processed"]
    assert desk.effects() == ["1", "2"]
    assert desk.rows("id, state", "inbox") == [("1", "p"), ("2", "p")]
    assert desk.rows("id", "runs") == []


def test_a_copy_is_a_duplicate_also_in_one_batch(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    one = desk.record("1")
    assert desk.deliver(one, one) == ["processed", "duplicate"]
    assert desk.deliver(one) == ["duplicate"]
    assert desk.effects() == ["1"]


def test_equal_content_in_another_order_is_a_duplicate_and_other_content_a_conflict(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    first = desk.record("1", body=b'{"order":"o1","amount":2}')
    reordered = desk.record("1", body=b'{"amount":2, "order":"o1"}')
    other = desk.record("1", body=b'{"order":"o1","amount":9}')
    assert desk.deliver(first, reordered, other) == ["processed", "duplicate", "conflict"]
    assert desk.deliver(other) == ["conflict"]  # written down once
    assert desk.rows("reason, message_id, state", "dead_letters") == [("conflict", "1", "open")]
    assert desk.deliver(desk.record("2")) == ["processed"]  # a conflict never holds its key
    assert desk.rows("id, state", "inbox") == [("1", "p"), ("2", "p")]


def test_one_id_of_two_sources_is_two_messages(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    assert desk.deliver(desk.record("1", source="a"), desk.record("1", source="b")) == ["processed"] * 2


def test_a_type_without_handler_is_ignored_without_a_row(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    assert desk.deliver(desk.record("1", type="other.thing"), desk.record("2")) == ["ignored", "processed"]
    assert desk.deliver(desk.record("3", type="other.thing")) == ["ignored"]
    assert [id for (id,) in desk.rows("id", "inbox")] == ["2"]


def test_what_cannot_be_decoded_is_dead_with_its_raw_bytes_once(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    bare = Record(desk.record("1").origin, b"\x83", b"\xff\xfe", [("bad", b"\xc3\x28")], 5)
    truncated = desk.record("2", body=b'{"order":')
    assert desk.deliver(bare, truncated, desk.record("3", "o3")) == ["dead", "dead", "processed"]
    assert desk.deliver(bare) == ["dead"]
    found = desk.rows("message_id, body, record_key, attempts", "dead_letters")
    assert [(m, bytes(b), bytes(k), a) for m, b, k, a in found] == [
        ("", b"\xff\xfe", b"\x83", 0),
        ("2", b'{"order":', b"o1", 0),
    ]


def test_a_failure_costs_the_others_nothing(desk: Desk) -> None:
    seen: list[tuple[str, int]] = []

    def handler(event: Placed, ctx: Any) -> None:
        seen.append((ctx.message.id, ctx.attempt))
        desk.note(ctx)
        if event.order == "bad":
            raise ValueError("no")

    desk.declare(handler, retry=Retry(attempts=3))
    records = [desk.record("1", "a"), desk.record("2", "bad"), desk.record("3", "c"), desk.record("4", "bad")]
    assert desk.deliver(*records) == ["processed", "parked", "processed", "parked"]
    assert desk.attempts() == [("1", 1), ("3", 1)]
    # The failed one runs once more, alone, and that run is charged; what waits behind it does not run.
    assert seen == [("1", 1), ("2", 1), ("2", 1), ("3", 1)]
    assert desk.rows("id, attempts, reason", "parked") == [("2", 1, "handler_error"), ("4", 0, "behind")]
    assert desk.rows("state", "blocked_keys") == [("retrying",)]


def unsociable(desk: Desk) -> Callable[[Placed, Any], None]:
    """A handler that fails behind another message of its transaction, as with a temporary table that lives that long."""

    def handler(event: Placed, ctx: Any) -> None:
        mark = "%s" if desk.store.dialect.name == "postgresql" else "?"
        within = ctx.connection.execute(f"select id from log where consumer = {mark}", (desk.service.name,)).fetchall()
        if len(within) > len(desk.effects()):  # as another connection sees it
            raise ValueError("somebody was here before")
        desk.note(ctx)

    return handler


def test_a_message_that_fails_only_behind_others_is_charged_nothing(desk: Desk) -> None:
    desk.declare(unsociable(desk), retry=Retry(attempts=1))
    records = [desk.record(str(n), f"k{n}") for n in range(20)]
    assert desk.deliver(*records) == ["processed"] * 20
    assert desk.attempts() == [(str(n), 1) for n in range(20)]


@pytest.mark.slow
def test_a_parked_message_that_fails_only_behind_others_is_charged_nothing(desk: Desk) -> None:
    def fails(event: Placed, ctx: Any) -> None:
        raise ValueError

    desk.declare(fails)
    desk.deliver(*(desk.record(str(n), "k") for n in range(9)))
    number = desk.config.number
    desk.declare(unsociable(desk), retry=Retry(attempts=2))
    assert desk.config.number == number
    assert desk.retry_keys() == [(str(n), "processed") for n in range(9)]


@pytest.mark.slow
@pytest.mark.parametrize(("attempts", "runs"), [(1, 1), (2, 2), (3, 3)])
def test_attempts_counts_runs_in_all(desk: Desk, attempts: int, runs: int) -> None:
    seen: list[int] = []

    def handler(event: Placed, ctx: Any) -> None:
        seen.append(ctx.attempt)
        raise ValueError

    desk.declare(handler, retry=Retry(attempts=attempts))
    desk.deliver(desk.record("1"))
    for _ in range(5):
        desk.retry_keys()
    assert seen == list(range(1, runs + 1))
    assert desk.rows("message_id, reason, attempts", "dead_letters") == [("1", "handler_error", attempts)]
    assert desk.rows("state", "inbox") == [("d",)]
    assert desk.rows("state", "blocked_keys") == [("held",)]


def test_many_events_are_emitted_by_the_outbox_too(desk: Desk) -> None:
    ids: list[str] = []

    def handler(event: Placed, ctx: Any) -> None:
        ids.extend(desk.service.outbox.add_many(ctx, [Booked("a"), (Booked("b"), {"topic": "elsewhere"})]))

    desk.declare(handler)
    assert desk.deliver(desk.record("1")) == ["processed"]
    assert ids == [derived_id("orders", "1", desk.consumer.name, ordinal) for ordinal in range(2)]
    found = desk.sql(f"select id, topic from {desk.table('outbox')} order by seq")
    assert [row for row in found if row[0] in ids] == [(ids[0], "bookings.events"), (ids[1], "elsewhere")]


@pytest.mark.slow
def test_a_message_with_endless_retries_is_processed_when_an_attempt_succeeds(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if ctx.attempt < 8:
            raise ValueError
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=None))
    assert desk.deliver(desk.record("1")) == ["parked"]
    for _ in range(6):
        assert desk.retry_keys() == [("1", "parked")]
    assert desk.retry_keys() == [("1", "processed")]
    assert desk.attempts() == [("1", 8)]
    assert desk.rows("state", "blocked_keys") == desk.rows("id", "parked") == desk.rows("id", "runs") == []


def test_a_key_waits_in_order_and_the_others_go_on(desk: Desk) -> None:
    broken = True

    def handler(event: Placed, ctx: Any) -> None:
        if broken and ctx.message.id == "1":
            raise ValueError
        desk.note(ctx)

    desk.declare(handler)
    assert desk.deliver(desk.record("1", "k"), desk.record("2", "k"), desk.record("3", "l")) == [
        "parked",
        "parked",
        "processed",
    ]
    assert desk.deliver(desk.record("4", "k"), desk.record("5", None)) == ["parked", "processed"]
    broken = False
    assert desk.retry_keys() == [("1", "processed"), ("2", "processed"), ("4", "processed")]
    assert desk.deliver(desk.record("6", "k")) == ["processed"]
    assert desk.effects() == ["3", "5", "1", "2", "4", "6"]


def test_messages_without_a_key_wait_alone_and_the_empty_key_is_a_key(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if ctx.message.id in ("1", "3"):
            raise ValueError
        desk.note(ctx)

    desk.declare(handler)
    body = b'{"order":"x"}'
    outcomes = desk.deliver(
        desk.record("1", None, body=body),
        desk.record("2", None, body=body),
        desk.record("3", "", body=body),
        desk.record("4", "", body=body),
    )
    assert outcomes == ["parked", "processed", "parked", "parked"]


def test_permanent_is_dead_at_once_and_its_key_passes_or_holds(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if ctx.message.id == "1":
            raise Permanent("2 wanted", reason="out_of_stock")
        desk.note(ctx)

    desk.declare(handler)
    assert desk.deliver(desk.record("1"), desk.record("2")) == ["dead", "processed"]
    assert desk.rows("reason, attempts, owner", "dead_letters") == [("out_of_stock", 1, "")]
    held = Desk(desk.store)
    held.declare(lambda e, ctx: handler(e, ctx), retry=Retry(then="hold"), owner="team-stock")
    assert held.deliver(held.record("1"), held.record("2"), held.record("3", "other")) == ["dead", "parked", "processed"]
    assert held.retry_keys() == []  # only an operator lets a held key go
    assert held.rows("state", "blocked_keys") == [("held",)]
    held.close()


def test_emitted_events_commit_with_the_effect_and_derive_their_ids(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(event.order))
        ctx.emit(Booked(event.order), topic="copies.events")
        if event.order == "bad":
            raise ValueError
        desk.note(ctx)

    desk.declare(handler)
    incoming = [("ce_correlationid", b"corr"), ("ce_traceparent", TRACE)]
    desk.deliver(desk.record("1", "a", headers=incoming), desk.record("2", "bad"))
    found = desk.sql(
        f"select id, topic, attributes from {desk.table('outbox')} where source = :source order by seq",
        source=desk.service.name,
    )
    assert [topic for _, topic, _ in found] == ["bookings.events", "copies.events"]
    assert all('"causationid":"1"' in a.replace(" ", "") and "corr" in a and TRACE.decode() in a for _, _, a in found)
    assert [id for id, _, _ in found] == [derived_id("orders", "1", desk.consumer.name, n) for n in (0, 1)]


def test_a_newer_version_parks_its_key_at_no_cost_until_a_worker_knows_it(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    assert desk.deliver(desk.record("1", version=3), desk.record("2"), desk.record("3", "other")) == [
        "parked",
        "parked",
        "processed",
    ]
    assert desk.rows("state", "blocked_keys") == [("schema",)]
    assert desk.rows("id, attempts, reason", "parked") == [("1", 0, "schema"), ("2", 0, "behind")]
    assert desk.retry_keys(forward_s=10) == []
    desk.run(desk.store.inbox.wake_schema(desk.config.number))
    assert desk.retry_keys(forward_s=10) == [("1", "parked")]  # it still does not know
    assert desk.rows("state", "blocked_keys") == [("schema",)]
    assert desk.retry_keys(forward_s=25 * 3600) == [("1", "dead")]
    assert desk.rows("reason, attempts", "dead_letters") == [("schema", 0)]


def test_without_an_inbox_every_copy_runs(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), inbox=False)
    one = desk.record("1")
    assert desk.deliver(one, one) == ["processed", "processed"]
    assert desk.deliver(one) == ["processed"]
    assert desk.rows("id", "inbox") == []


def test_without_an_inbox_a_message_that_comes_again_emits_its_events_once(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(event.order))
        ctx.connection.execute("savepoint mine")
        ctx.emit(Booked(event.order))

    desk.declare(handler, inbox=False)
    one = desk.record("1")
    assert desk.deliver(one, one) == ["processed", "processed"]
    assert desk.deliver(one, desk.record("2")) == ["processed", "processed"]
    assert desk.sql(f"select count(*) from {desk.table('outbox')} where source = :s", s=desk.service.name) == [(4,)]


@pytest.mark.parametrize("bodies", [[None, b"", b"null", b"{}"]])
def test_tombstone_empty_null_and_object_are_four_things(desk: Desk, bodies: list[bytes | None]) -> None:
    seen: list[bytes | None] = []
    desk.declare(lambda event, ctx: seen.append(ctx.message.body))
    records = []
    for n, body in enumerate(bodies):
        record = desk.record(str(n), f"k{n}")
        records.append(replace(record, value=body))
    assert desk.deliver(*records) == ["processed", "dead", "dead", "dead"]
    assert seen == [None]
    kept = [None if b is None else bytes(b) for (b,) in desk.rows("body", "dead_letters", "id")]
    assert kept == [b"", b"null", b"{}"]


def test_one_copy_among_many_new_messages(desk: Desk) -> None:
    """PostgreSQL first tries to add a large batch without ON CONFLICT."""
    desk.declare(lambda event, ctx: desk.note(ctx))
    ids = [f"m{n:02}" for n in range(30)]
    desk.deliver(desk.record("m20"))
    assert desk.deliver(*map(desk.record, ids)) == ["processed"] * 20 + ["duplicate"] + ["processed"] * 9
    assert desk.deliver(*map(desk.record, ids)) == ["duplicate"] * 30
    assert sorted(desk.effects()) == ids


@pytest.mark.slow
def test_an_effects_handler_is_not_called_for_a_duplicate_a_waiting_key_or_a_doubtful_copy(desk: Desk) -> None:
    """No rollback would undo its call, so each of these must be found before the handler."""
    called = []

    def handler(event: Placed, ctx: Any) -> None:
        called.append(ctx.message.id)
        if event.order == "fails":
            raise RuntimeError("not yet")

    desk.declare(handler, effects=True)
    records = [desk.record("1"), desk.record("1"), desk.record("2", "fails"), desk.record("3", "fails"), desk.record("4")]
    deliveries = desk.read(*records)
    deliveries[-1].resent = ResentEventHeader("", first=0.0, sent=0.0)
    runner = desk.runner()
    runner.drive(FetchedBatchProcessor(desk.config, deliveries).commands())
    runner.close()
    assert [one.outcome.value for one in deliveries if one.outcome] == ["processed", "duplicate", "parked", "parked", "dead"]
    assert called == ["1", "2"]
