"""Events with ``sequence=`` take effect in the order of their versions, in whatever order they arrive."""

from __future__ import annotations

import json
import random
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, make_dataclass
from typing import Any

import pika
import pytest
from pika.adapters.thread_safe_connection import Connection

from bothends import ConfigError, InvalidEvent, Permanent, Retry, Service, event
from bothends.admin import consumers, keys
from bothends.brokers import open_broker
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.redrive import redrive
from bothends.engine.worker.registration import register
from bothends.explorer import explore
from bothends.features import wiring
from bothends.message import Record
from bothends.stores import Store
from bothends.testing import Harness
from tests.engine.worker.conftest import TOPIC, Desk
from tests.engine.worker.working import working
from tests.waiting import HANG_S, until

ANNA = AuditActor("anna", "a test")
kinds = pytest.mark.parametrize("kind", ["plain", "batch", "effects"])
with_and_without_keys = pytest.mark.parametrize("keyed", [True, False], ids=["topic", "queue"])


@event("changed", key="account", sequence="version", topic=TOPIC)
@dataclass(frozen=True)
class Changed:
    account: str
    version: int


@event("noted", key="account", sequence="version", topic=TOPIC)
@dataclass(frozen=True)
class Noted(Changed): ...


def declare(desk: Desk, kind: str, errors: dict[str, Exception] | None = None, **options: Any) -> list[str]:
    """Returns the ids for which the handler is called. The first attempt fails while an id is in ``errors``."""
    called = []

    def handler(_: Any, ctx: Any) -> None:
        for message in ctx.messages if kind == "batch" else [ctx.message]:
            called.append(message.id)
            if errors and message.id in errors and ctx.attempt == 1:
                raise errors[message.id]
        if kind == "effects":
            ctx.begin()
        (desk.note_all if kind == "batch" else desk.note)(ctx)

    if kind == "batch":
        desk.declare_batch(handler, event=Changed, **options)
    else:
        desk.declare(handler, event=Changed, effects=kind == "effects", **options)
    return called


def body(id: str) -> bytes:
    """``a2`` is version 2 of the account ``a``; ``a2x`` is the same under another id."""
    return json.dumps({"account": id[0], "version": int(id[1:].rstrip("x"))}).encode()


def records(desk: Desk, ids: str, keyed: bool = False, type: str = "changed") -> list[Record]:
    return [desk.record(id, id[0] if keyed else None, body=body(id), version=1, type=type) for id in ids.split()]


def drain(desk: Desk, forward_s: float = 0.0) -> list[str]:
    while desk.retry_keys(forward_s=forward_s):
        pass
    return desk.effects()


def redrive_one(desk: Desk, id: str) -> None:
    desk.run(redrive(desk.store.admin, dict(desk.rows("message_id, id", "dead_letters"))[id], ANNA))
    drain(desk)


@pytest.mark.slow
@kinds
@with_and_without_keys
def test_early_versions_wait_and_old_ones_are_ignored(desk: Desk, kind: str, keyed: bool) -> None:
    called = declare(desk, kind)
    assert desk.deliver(*records(desk, "a3 b1 a2 a1 a1x a3", keyed)) == [
        "parked",
        "processed",
        "parked",
        "processed",
        "ignored",
        "duplicate",
    ]
    assert drain(desk) == called == ["b1", "a1", "a2", "a3"]
    assert {attempt for _, attempt in desk.attempts()} == {1}
    assert desk.rows("id", "parked") == desk.rows("key", "blocked_keys") == []


@pytest.mark.slow
@kinds
@with_and_without_keys
def test_a_gap_behind_a_retry_lets_the_missing_version_through(desk: Desk, kind: str, keyed: bool) -> None:
    declare(desk, kind, {"a1": OSError(), "a3": OSError()})
    assert desk.deliver(*records(desk, "a1 a4 a3 a2", keyed)) == ["parked"] * 4
    assert drain(desk, 5.0) == ["a1", "a2", "a3", "a4"]


@pytest.mark.slow
@kinds
def test_a_passed_version_is_ignored_after_a_retry_and_a_redrive(desk: Desk, kind: str) -> None:
    called = declare(desk, kind, {"a1": OSError(), "a2": Permanent("no")}, gap="pass")
    assert desk.deliver(*records(desk, "a1 a2 a9 a3")) == ["parked", "dead", "processed", "ignored"]
    called.clear()
    redrive_one(desk, "a2")
    assert (drain(desk, 5.0), called) == (["a9"], [])
    assert desk.rows("state", "dead_letters") == [("done",)]


@pytest.mark.slow
@kinds
@pytest.mark.parametrize(("gap", "outcome"), [("wait", "parked"), ("dead", "dead")])
def test_dead_letters_may_be_redriven_in_any_order(desk: Desk, kind: str, gap: str, outcome: str) -> None:
    errors: dict[str, Exception] = {"a1": Permanent("no")}
    declare(desk, kind, errors, gap=gap)
    assert desk.deliver(*records(desk, "a1 a2 a3", keyed=True)) == ["dead", outcome, outcome]
    drain(desk, 901.0)
    assert desk.rows("reason", "dead_letters") == [("permanent",), ("sequence_gap",), ("sequence_gap",)]
    errors.clear()
    for id in ("a3", "a2", "a1"):
        redrive_one(desk, id)
    assert desk.effects() == ["a1", "a2", "a3"]
    assert desk.rows("state", "dead_letters") == [("done",)] * 3


def test_an_operator_gives_up_a_lost_version(desk: Desk) -> None:
    declare(desk, "plain")
    desk.deliver(*records(desk, "a1 a3"))
    assert desk.run(keys.advance(desk.store.admin, desk.consumer.name, b"a", 2, ANNA, topic=None)) == 1
    assert drain(desk) == ["a1", "a3"]
    with pytest.raises(OperatorCommandRefused, match="already reached version 3"):
        desk.run(keys.advance(desk.store.admin, desk.consumer.name, b"a", 2, ANNA, topic=None))


def test_batch_handlers_of_two_types_keep_the_order_without_keys(desk: Desk) -> None:
    declare(desk, "batch")
    desk.consumer.handle(Noted, batch=True)(lambda _, ctx: desk.note_all(ctx))
    desk.deliver(*records(desk, "a1"), *records(desk, "a2", type="noted"), *records(desk, "a3"))
    assert desk.effects() == ["a1", "a2", "a3"]


def test_a_version_that_is_overtaken_during_its_outside_call_writes_nothing(desk: Desk) -> None:
    def handler(change: Changed, ctx: Any) -> None:
        if change.version == 1:
            pool.submit(desk.deliver, *records(desk, "a2")).result(HANG_S)
        ctx.begin()
        desk.note(ctx)

    desk.declare(handler, event=Changed, effects=True, gap="pass")
    with ThreadPoolExecutor() as pool:
        assert desk.deliver(*records(desk, "a1")) == ["ignored"]
    assert desk.effects() == ["a2"]


def test_versions_out_of_range_are_refused_at_both_ends(desk: Desk) -> None:
    declare(desk, "plain")
    assert desk.deliver(*records(desk, f"a0 a-1 a{2**63}")) == ["dead"] * 3
    with closing(sqlite3.connect(":memory:")) as db, pytest.raises(InvalidEvent, match="version must be a whole number"):
        desk.service.outbox.add(db, Changed("a", 0))


def test_declarations_that_could_not_keep_the_order_are_refused() -> None:
    card = make_dataclass("Card", ["card", "version"])
    with pytest.raises(ConfigError, match="needs key="):
        event("card", sequence="version")(card)
    consumer = Service("bank").consumer("all", topic="queue:all", ordered=False, gap="pass")
    with pytest.raises(ConfigError, match="use gap='wait'"):
        consumer.handle(Changed, effects=True)(lambda _, ctx: None)
    consumer.handle(Changed)(lambda _: None)
    with pytest.raises(ConfigError, match="would count as the same entity"):
        consumer.handle(event("card", key="card", sequence="version")(card))(lambda _: None)


@pytest.mark.slow
@pytest.mark.parametrize("effects", [False, True])
def test_coroutines_wait_for_a_gap_in_the_harness(store: Store, effects: bool) -> None:
    bank, seen = Service(f"bank-{effects:d}"), []

    @bank.consumer("lines").handle(Changed, effects=effects)
    async def write(change: Changed, ctx: Any) -> None:
        seen.append(change.version)

    with Harness(bank, database=store.url if effects else None) as h:
        for version in (3, 1, 2, 1):
            h.connection().execute("begin")
            bank.outbox.add(h.connection(), Changed("a", version))
            h.connection().execute("commit")
            h.settle()
    assert seen == [1, 2, 3]


@pytest.mark.slow
@kinds
def test_workers_that_compete_for_a_queue(pg_store: Store, amqp_url: str, topic_prefix: str, kind: str) -> None:
    ids, queue = [f"{account}{version}" for account in "abcde" for version in range(1, 9)], f"{topic_prefix}changes"
    with (
        closing(Desk(pg_store)) as desk,
        closing(open_broker(amqp_url)) as broker,
        Connection(pika.URLParameters(amqp_url)) as connection,
    ):
        declare(desk, kind, {id: OSError() for id in ids[::7]}, topic=f"queue:{queue}", ordered=False, retry=Retry(first_s=0))
        channel, grouped = connection.channel(), broker.grouped(pg_store)
        channel.queue_declare(queue, durable=True)
        with working(desk, grouped), working(desk, grouped):
            for id in random.Random(1).sample(ids * 2, 2 * len(ids)):
                channel.basic_publish("", queue, body(id), pika.BasicProperties(message_id=id, type="changed"))
            until(lambda: len(desk.effects()) >= len(ids))
        channel.queue_delete(queue)
        grouped.forget(desk.consumer.name)
        assert sorted(desk.effects(), key=lambda id: id[0]) == ids


@pytest.mark.slow
@pytest.mark.parametrize("gap", ["wait", "pass", "dead"])
def test_the_explorer_raises_no_false_alarm(gap: Any) -> None:
    def start(db: Any) -> None:
        db.execute("create table lines (versions text)")
        db.execute("insert into lines values ('')")

    bank = Service("bank")
    right = ["3", "13", "23", "123"] if gap == "pass" else ["123"]  # "pass" drops what a later version has overtaken
    bank.consumer("lines", gap=gap).handle(Changed)(
        lambda change, ctx: ctx.connection.execute("update lines set versions = versions || ?", [change.version])
    )
    report = explore(
        bank,
        [Changed("a", version) for version in (1, 3, 2)],
        start=start,
        invariant=lambda db: db.execute("select versions from lines").fetchone()[0] in right,
    )
    assert report.ok, str(report)


@pytest.mark.slow
@kinds
def test_patience_does_not_end_while_the_next_version_waits_for_its_run(desk: Desk, kind: str) -> None:
    declare(desk, kind)
    desk.deliver(*records(desk, "a3 a2 a5 a4 a7"))
    desk.forward(901.0)
    desk.deliver(*records(desk, "a1"))
    with closing(desk.runner()) as runner:  # one key at a time, the longest waiting first, as behind a slow handler
        while leases := desk.run(desk.store.inbox.lease_due(desk.config.number, "worker", lease_s=HANG_S, most=1)):
            runner.drive(ParkedKeyRetrier(desk.config, leases[0]).commands())
    assert drain(desk, 901.0) == ["a1", "a2", "a3", "a4", "a5"]
    assert desk.rows("message_id", "dead_letters") == [("a7",)]


@pytest.mark.slow
def test_patience_does_not_end_while_the_next_version_is_retried(desk: Desk) -> None:
    declare(desk, "plain", {"a1": OSError()}, retry=Retry(first_s=10_000, cap_s=10_000))
    desk.deliver(*records(desk, "a2 a1", keyed=True))
    desk.retry_keys(forward_s=901.0)
    assert desk.effects() == []
    assert drain(desk, 10_000.0) == ["a1", "a2"]


@pytest.mark.slow
@pytest.mark.parametrize("absence", ["stopped", "paused"])
def test_patience_does_not_count_time_in_which_nothing_was_read(desk: Desk, absence: str) -> None:
    declare(desk, "plain")
    admin, name = desk.store.admin, desk.consumer.name
    desk.deliver(*records(desk, "a2 b2"))
    desk.run(consumers.set_paused(admin, name, absence == "paused", ANNA))
    desk.forward(3_600.0)
    desk.connection.execute(admin.change("update {s}.audit set at = {ago:s} where target = :name", s=3_600.0, name=name))
    desk.connection.execute(admin.change("update {s}.consumers set seen_at = {ago:s} where name = :name", s=3_600.0, name=name))
    if absence == "paused":
        desk.run(consumers.set_paused(admin, name, False, ANNA))
    else:
        with closing(open_broker(f"memory://{name}")) as broker:
            register(
                desk.consumer, desk.store, broker, prefix="", adopt=False, services=None, go_on=lambda: True, features=wiring
            )
    drain(desk)
    desk.deliver(*records(desk, "a1"))
    assert drain(desk) == ["a1", "a2"]
    drain(desk, 901.0)
    assert desk.rows("message_id", "dead_letters") == [("b2",)]


@pytest.mark.slow
@pytest.mark.parametrize("by_gap", [True, False], ids=["dead by a gap", "dead under its key"])
def test_a_careful_redrive_job_reaches_the_version_that_the_others_wait_for(desk: Desk, by_gap: bool) -> None:
    declare(desk, "plain", gap="dead")
    admin = desk.store.admin
    desk.deliver(*records(desk, "a5 a4 a3 a2", keyed=True), *records(desk, "a1", keyed=True))
    if not by_gap:
        desk.connection.execute(
            admin.change(
                "update {s}.dead_letters set keyed = true, key = record_key where consumer = :id", id=desk.config.number
            )
        )
    number = desk.run(redrive_jobs.start(admin, DeadLetterFilter(consumer=desk.consumer.name), ANNA, stop_after_failures=3))
    for _ in range(3):
        job = redrive_jobs.advance(desk.connection, admin, number)
        drain(desk)
    assert (job["state"], job["done"], desk.effects()) == ("finished", 4, ["a1", "a2", "a3", "a4", "a5"])
