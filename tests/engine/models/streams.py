"""Short streams in which the features of one consumer meet, through the real transactions on SQLite, without threads.

Each stream uses only some of the features, so that three or four rare ones meet often. ``check_promises`` knows the stream and
the tables, and nothing of how transactions are cut.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import timedelta
from random import Random

import msgspec

from bothends import Limit, Permanent, Retry, Unavailable, event
from bothends.core.times import rfc3339
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.wait_queue_waker import ParkedKeyScheduler
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import discard
from bothends.features.limits.gate import limit_gates
from tests.engine.worker.conftest import TOPIC, Desk

TYPES = {name: event(name, key="order", topic=TOPIC)(msgspec.defstruct(name, [("order", str), ("n", int)])) for name in "abc"}
UNREADABLE = ("broken", "newer", "no id")
FAILING = ("fails always", "permanent")
BY_FAILING = ("by fails first", "by fails second", "by fails always")
HARMLESS = ("fails once", "fails first attempt", "unavailable", "no key")
SHAPES = ("copy", "conflict", "ignored", "ignored twin")
LIMITS = {"wide": {"rate": "1/h"}, "tight": {"rate": "1/h"}, "running": {"running": 2}}
STEP_S = 4_000
"""More than any delay and any rate's spacing."""
STEPS_MAX = 100


@dataclass(frozen=True)
class Sent:
    """A record. Its offset is its place in the stream, and copies have the same ``n``."""

    n: int
    id: str
    key: str | None
    type: str
    trait: str
    is_slow: bool


@dataclass(frozen=True)
class Stream:
    sent: list[Sent]
    handlers: dict[str, str]
    then: str
    inbox: bool
    on_dead: bool
    limit: str | None
    batches: list[tuple[int, bool, bool]]
    """For each batch: its size, whether what it leaves is read anew, and whether keys are retried after it."""


def draw_stream(random: Random) -> Stream:
    """Half of the streams park their few keys behind a first failure, and the others spread over many keys and handlers."""
    is_parked = random.random() < 0.5
    traits = [trait for trait in (*UNREADABLE, *FAILING, *HARMLESS, *SHAPES) if random.random() < 0.15]
    limit = random.choice([None, None, "wide", "wide", *LIMITS])
    if limit and random.random() < 0.7:
        traits += random.sample(BY_FAILING, 2)
    styles = random.choice([["one"], ["batch"], ["batch"], ["batch"], ["one", "batch"], ["one", "batch", "effects"]])
    handlers = {name: random.choice(styles) for name in list(TYPES)[: random.choice([1, 2, 3, 3])]}
    keys = "vwxyz"[: random.choice([1, 1, 2] if is_parked else [2, 4, 5])]
    slow_share = random.choice([0, 0.1, 0.3] if is_parked else [0, 0.4, 0.8])
    sent: list[Sent] = []
    for n in range(random.randint(5, 12)):
        trait = random.choice(traits) if traits and random.random() < 0.4 else ""
        key = None if trait == "no key" else random.choice(keys)
        one = Sent(n, f"e{n}", key, random.choice(list(handlers)), trait, random.random() < slow_share)
        if is_parked and not n:
            one = replace(one, trait="fails first attempt")
        elif not is_parked and sent and sent[-1].trait and not trait:  # a batch handler may take it ahead, with the first
            one = replace(one, key=sent[-1].key, type=sent[0].type)
        elif trait == "copy" and sent:
            one = random.choice(sent)
        elif trait in ("conflict", "ignored") and sent:
            one = replace(one, id=random.choice(sent).id)
        elif trait == "ignored twin":
            sent.append(replace(one, n=-1, trait="ignored"))
        sent.append(one)
    return Stream(
        sent,
        handlers,
        then=random.choice(["default", "pass", "hold"]),
        inbox=random.random() < 0.8,
        on_dead=random.random() < 0.3,
        limit=limit,
        batches=[(random.choice([2, 5, 20, 20, 20]), random.random() < 0.6, random.random() < 0.2) for _ in sent],
    )


class Player:
    """Delivers a stream to a consumer whose handlers do as its records say."""

    def __init__(self, desk: Desk, stream: Stream) -> None:
        self.desk = desk
        self.stream = stream
        self.events = {one.n: one for one in stream.sent}
        self.calls: Counter[int] = Counter()
        self.reads: Counter[int] = Counter()
        self.now_s = 0.0
        self.declare_consumer()

    def declare_consumer(self) -> None:
        desk, stream = self.desk, self.stream
        desk.service.consumers.clear()
        consumer = desk.consumer = desk.service.consumer(
            "stock",
            inbox=stream.inbox,
            retry=Retry(attempts=3, then=stream.then),
            schema_patience=timedelta(seconds=STEP_S / 2),
            limit=Limit("limit", by=self.read_tenant, **LIMITS[stream.limit]) if stream.limit else None,
        )
        batch_sizer = BatchSizer(1.0, lambda: self.now_s)
        for name, style in stream.handlers.items():
            handler = {"one": self.handle_one, "batch": self.handle_batch, "effects": self.handle_with_effects}[style]
            consumer.handle(TYPES[name], batch=style == "batch", effects=style == "effects")(handler)
            if stream.on_dead:
                consumer.on_dead(TYPES[name])(lambda event, ctx: write_row(ctx.connection, "on_dead", ctx.message))
            batch_sizer.record_call(name, 0.0)
        desk._config = replace(
            desk.config, gates=limit_gates(consumer), batch_sizer=batch_sizer, now=lambda: rfc3339(self.now_s)
        )

    def read_tenant(self, event) -> int:
        self.reads[event.n] += 1
        failing = {1: "by fails first", 2: "by fails second"}.get(self.reads[event.n])
        if self.events[event.n].trait in (failing, "by fails always"):
            raise LookupError
        return event.n if self.stream.limit == "wide" else event.n % 2

    def act(self, event, attempt: int) -> None:
        one = self.events[event.n]
        self.calls[one.n] += 1
        self.now_s += 3.0 if one.is_slow else 0.0
        if one.trait == "permanent":
            raise Permanent("never")
        if one.trait == "unavailable" and self.calls[one.n] <= 2:
            raise Unavailable("bank")
        if one.trait == "fails always" or {"fails once": self.calls[one.n], "fails first attempt": attempt}.get(one.trait) == 1:
            raise ValueError

    def handle_one(self, event, ctx) -> None:
        write_row(ctx.connection, "handler", ctx.message)
        self.act(event, ctx.attempt)

    def handle_batch(self, events, ctx) -> None:
        for one, message in zip(events, ctx.messages, strict=True):
            write_row(ctx.connection, "handler", message)
            self.act(one, ctx.attempt)

    def handle_with_effects(self, event, ctx) -> None:
        self.act(event, ctx.attempt)
        ctx.begin()
        write_row(ctx.connection, "handler", ctx.message)

    def build_record(self, offset: int, one: Sent):
        record = self.desk.record(
            one.id,
            one.key,
            body=json.dumps({"order": one.key or "", "n": [one.n] if one.trait == "broken" else one.n}).encode(),
            version=2 if one.trait == "newer" else 1,
            type="other" if one.trait == "ignored" else one.type,
            headers=[("offset", b"%d" % offset)],
        )
        headers = [header for header in record.headers if (header[0], one.trait) != ("ce_id", "no id")]
        return msgspec.structs.replace(record, headers=headers)

    def play(self) -> None:
        """Delivers all records and retries keys. An operator discards dead letters for as long as keys are held."""
        desk = self.desk
        with closing(desk.runner()) as runner:
            self.deliver_all(runner)
            for _ in range(STEPS_MAX):
                states = set(desk.rows("state", "blocked_keys"))
                if states <= {("held",)}:
                    check_promises(desk, self.stream)
                    if not states:
                        return
                    self.discard_dead_letters()
                self.retry_keys(runner)
        raise AssertionError("keys still wait")

    def deliver_all(self, runner) -> None:
        desk = self.desk
        pending = desk.read(*(self.build_record(offset, one) for offset, one in enumerate(self.stream.sent, 1)))
        for size, is_read_anew, is_retried in self.stream.batches:
            runner.drive(FetchedBatchProcessor(desk.config, pending[:size]).commands())
            pending = [delivery for delivery in pending if delivery.outcome is None]
            if not pending:
                return
            check_none_is_overtaken(desk, self.stream, [delivery.record.origin.offset for delivery in pending])
            if is_read_anew:  # as by the next owner of the partition
                pending = desk.read(*(delivery.record for delivery in pending))
            if is_retried:
                self.retry_keys(runner)
        raise AssertionError("a batch has settled no message")

    def discard_dead_letters(self) -> None:
        desk = self.desk
        desk.connection.begin()
        for (letter,) in desk.rows("id", "dead_letters"):
            desk.run(discard(desk.store.admin, letter, AuditActor("model")))
        desk.connection.commit()

    def retry_keys(self, runner) -> None:
        desk = self.desk
        self.now_s += STEP_S
        desk.forward(STEP_S)
        desk.run(desk.config.failure_gate.refresh(desk.config))
        desk.run(ParkedKeyScheduler(desk.config).wake_all_lines())
        desk.retry_keys(forward_s=0.01, runner=runner)


def write_row(connection, writer: str, message) -> None:
    connection.execute("insert into log (consumer, id) values (?, ?)", (writer, dict(message.headers)["offset"].decode()))


def read_rows(desk: Desk, writer: str) -> list[int]:
    """Returns the offsets of the records for which ``writer`` has committed a row, in the order of the rows."""
    return [int(offset) for (offset,) in desk.sql("select id from log where consumer = :writer order by seq", writer=writer)]


def check_none_is_overtaken(desk: Desk, stream: Stream, unsettled: list[int]) -> None:
    """Only a record that no reader would run may be left unsettled when a later one of its key is handled."""
    last_handled = {stream.sent[offset - 1].key: offset for offset in read_rows(desk, "handler")}
    for offset in unsettled:
        one = stream.sent[offset - 1]
        is_known = stream.inbox and any(one.id == earlier.id for earlier in stream.sent[: offset - 1])
        if one.key and not is_known and one.trait not in ("ignored", "no id"):
            assert offset > last_handled.get(one.key, 0), "no event is left unsettled behind its successor"


def check_promises(desk: Desk, stream: Stream) -> None:
    """Checks the tables while no key waits but held ones."""
    sent = {offset: one for offset, one in enumerate(stream.sent, 1) if one.trait != "ignored"}
    handled = read_rows(desk, "handler")
    compensated = read_rows(desk, "on_dead")
    dead = desk.rows("record_offset, reason", "dead_letters")
    discarded = {offset for offset, state in desk.rows("record_offset, state", "dead_letters") if state == "discarded"}
    parked = [offset for (offset,) in desk.rows("record_offset", "parked")]
    held = {key.decode() for (key,) in desk.rows("key", "blocked_keys")}

    def identify_event(offset: int) -> int:
        return sent[offset].n if stream.inbox and sent[offset].trait != "no id" else -offset

    conflicts = [offset for offset, reason in dead if reason == "conflict"]
    failed = [offset for offset, reason in dead if reason != "conflict"]
    ends = Counter(map(identify_event, [*handled, *failed, *parked])) + Counter(set(map(identify_event, conflicts)))
    assert ends == Counter(set(map(identify_event, sent))), "each event is handled once, or is dead, or is parked"
    if stream.inbox:
        assert len({sent[offset].id for offset in handled}) == len(handled), "an id has one effect"
    for offset in failed:
        assert sent[offset].trait in (*UNREADABLE, *FAILING, *BY_FAILING), "no event dies of another's fault"
    for offset in conflicts:
        assert any(sent[offset].id == one.id for earlier, one in sent.items() if earlier < offset), "a later event conflicts"

    by_key = defaultdict(list)
    for offset in handled:
        by_key[sent[offset].key or sent[offset].id].append(offset)
    assert all(offsets == sorted(offsets) for offsets in by_key.values()), "no event runs after its successor"
    passing = ("no id", "permanent") if stream.then == "default" else ("no id",)
    holders = [offset for offset in failed if stream.then != "pass" and sent[offset].key and sent[offset].trait not in passing]
    holders = [offset for offset in holders if offset not in discarded]
    assert held == {sent[offset].key for offset in holders}, "only a dead letter holds a key"
    for offset in (*handled, *parked):
        is_behind = any(holder < offset and sent[holder].key == sent[offset].key for holder in holders)
        assert is_behind == (offset in parked), "exactly the events behind a held key are parked"

    given_up = [offset for offset in failed if stream.on_dead and sent[offset].trait in FAILING]
    assert set(compensated) <= set(given_up), "on_dead is called only for a handler's dead letter"
    assert len({sent[offset].id for offset in compensated}) == len(compensated), "on_dead is called once"
    assert desk.rows("id", "runs") == [], "no start marker is left"
