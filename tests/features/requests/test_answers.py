"""What a caller gets for each way in which a handler can end. The real engine, in a harness, on each database."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy.ext.asyncio import async_sessionmaker

from bothends import Permanent, Retry, RetryAfter, Service, Transient, command, downcast, event, upcast
from bothends.brokers.contract import Outgoing
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.redrive import redrive
from bothends.errors import ConfigError, EffectNotAllowed, PayloadConflict, ReplyTimeout, RequestFailed, Undecodable
from bothends.explorer import explore
from bothends.features.requests.operations import requests
from bothends.testing import Harness, context
from bothends.testing.relay_driver import records_of

HOUR_S = 3_600


@command("number.double")
@dataclass(frozen=True)
class Double:
    n: int


@command("number.check", receiver="caller")
@dataclass(frozen=True)
class Check:
    n: int


@event("number.doubled", topic="numbers")
@dataclass(frozen=True)
class Doubled:
    n: int


class Pair:
    """A caller and a server. Every record is delivered twice."""

    def __init__(self, url: str | None, stack: ExitStack) -> None:
        self._url, self._stack = url, stack
        self.caller, self.server = Service("caller", replies="caller.replies"), Service("server", replies="server.replies")

    def serve(self, handler: Callable[..., Any], *, effects: bool = False, **options: Any) -> None:
        self.server.consumer("numbers", retry=Retry(attempts=3), **options).handle(Double, effects=effects)(handler)
        self.h = self._stack.enter_context(Harness(self.caller, self.server, database=self._url, deliver_twice=True))
        self.database = self.h._stage.database_of(None)

    def ask(self, n: int = 2, **options: Any) -> int:
        return self.caller.ask(Double(n), reply=Doubled, timeout_s=HOUR_S, id=f"r{n}", **options).n

    def failure(self, n: int = 2, **options: Any) -> RequestFailed:
        with pytest.raises(RequestFailed) as caught:
            self.ask(n, **options)
        return caught.value

    def shown(self, n: int = 2) -> tuple[str, bool, int]:
        (row,) = self.database.run(requests(self.database.store.admin, "caller", id=f"r{n}"))
        return row["state"], row["late"], row["duplicates"]

    def replies(self) -> list[bytes | None]:
        return [record.value for record in records_of(self.h.broker, "caller.replies")]

    def publish(self, topic: str, body: bytes, **attributes: str) -> None:
        publisher = self.h.broker.publisher("test")
        publisher.send(1, [Outgoing(topic, None, body, [(f"ce_{name}", text.encode()) for name, text in attributes.items()])])
        publisher.close(5)
        self.h.settle()


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def pair(request: pytest.FixtureRequest) -> Iterator[Pair]:
    url = request.getfixturevalue("pg_database") if request.param == "postgresql" else None
    with ExitStack() as stack:
        yield Pair(url, stack)


on_sqlite = pytest.mark.parametrize("pair", ["sqlite"], indirect=True)


@pytest.mark.slow
def test_a_copy_gets_the_stored_reply_without_a_run(pair: Pair) -> None:
    runs: list[int] = []

    def double(request: Double, ctx: Any) -> None:
        runs.append(request.n)
        ctx.reply(Doubled(2 * request.n))

    pair.serve(double)
    assert (pair.ask(), pair.ask(), runs) == (4, 4, [2])
    assert pair.replies() == [b'{"n":4}'] * 2
    assert pair.shown() == ("answered", False, 2)  # the copy's reply, and the first one delivered again
    with pytest.raises(PayloadConflict):
        pair.caller.ask(Double(3), reply=Doubled, timeout_s=1, id="r2")
    with pytest.raises(Undecodable, match=r"answered with number\.doubled"):
        pair.caller.ask(Double(2), reply=Check, timeout_s=1, id="r2")


@on_sqlite
def test_a_request_stays_the_same_when_a_release_adds_fields_with_defaults(pair: Pair) -> None:
    @command("number.double", receiver="server")
    @dataclass(frozen=True)
    class Later:
        n: int
        note: str = ""
        times: int = 2

    pair.serve(lambda request, ctx: ctx.reply(Doubled(2 * request.n)))
    assert pair.ask() == 4
    assert pair.caller.ask(Later(2), reply=Doubled, timeout_s=1, id="r2") == Doubled(4)
    with pytest.raises(PayloadConflict):
        pair.caller.ask(Later(2, times=3), reply=Doubled, timeout_s=1, id="r2")


@pytest.mark.slow
def test_only_the_reply_of_the_run_that_commits_leaves(pair: Pair) -> None:
    def double(request: Double, ctx: Any) -> None:
        ctx.reply(Doubled(ctx.attempt))
        if ctx.attempt < 3:
            raise Transient

    pair.serve(double)
    assert pair.ask() == 3
    assert set(pair.replies()) == {b'{"n":3}'}


def test_each_failure_is_answered_and_so_is_its_copy(pair: Pair) -> None:
    def double(request: Double, ctx: Any) -> None:
        ctx.connection.execute("savepoint mine")
        ctx.reply(Doubled(0))
        if request.n == 1:
            raise Permanent("the card is stolen", reason="stolen")
        if request.n == 2:
            ctx.reply(Doubled(0))
        ctx.connection.execute("rollback to savepoint mine")

    pair.serve(double)
    assert [pair.failure(n).reason for n in (1, 2, 3)] == ["stolen", "handler_error", "no_reply"]
    assert "ctx.reply was called twice" in str(pair.failure(2))
    assert pair.replies()[::2] == pair.replies()[1::2]


@on_sqlite
def test_the_answer_after_a_redrive_replaces_the_failure(pair: Pair) -> None:
    answers: list[Doubled] = []
    pair.serve(lambda request, ctx: ctx.reply(answers[0]))
    pair.failure(expires=False)
    answers.append(Doubled(4))
    pair.database.run(redrive(pair.database.store.admin, 1, AuditActor("test", "")))
    pair.h.advance(timedelta(days=1)).settle()
    assert (pair.ask(), pair.shown()[:2]) == (4, ("answered", True))


@pytest.mark.slow
def test_a_request_whose_caller_gave_up_runs_only_if_it_says_so(pair: Pair) -> None:
    def double(request: Double, ctx: Any) -> None:
        if ctx.attempt == 1:
            raise RetryAfter(2 * HOUR_S)
        ctx.emit(Doubled(2 * request.n))
        ctx.reply(Doubled(2 * request.n))

    pair.serve(double)
    with pytest.raises(ReplyTimeout) as caught:
        pair.ask(1)
    assert (caught.value.id, pair.failure(1).reason, pair.h.published(Doubled), pair.h.dead) == ("r1", "expired", [], [])
    with pytest.raises(TimeoutError):
        pair.ask(2, expires=False)
    assert (pair.ask(2), pair.shown(2)[:2]) == (4, ("answered", True))


@on_sqlite
def test_a_request_after_the_clock_was_moved_has_its_whole_time(pair: Pair) -> None:
    pair.serve(lambda request, ctx: ctx.reply(Doubled(4)))
    pair.h.advance(timedelta(days=1))
    assert pair.ask() == 4


@pytest.mark.slow
def test_a_request_whose_outside_call_was_cut_off_does_not_expire(pair: Pair) -> None:
    pair.server = Service("server")
    pair.serve(
        lambda request, ctx: ctx.reply(Doubled(ctx.once("call", len, key="four", result=int, if_unknown="repeat"))),
        effects=True,
    )
    pair.h.connection().execute(
        pair.database.store.admin.write(
            "insert into {s}.effects (consumer, source, message_id, name, state, key) "
            "select id, 'caller', 'begun', 'call', 'unknown', 'four' from {s}.consumers where name = 'server.numbers'"
        )
    )
    for id in ("begun", "fresh"):
        pair.publish(
            "number.double",
            b'{"n":2}',
            id=id,
            source="caller",
            type="number.double",
            replyto="caller.replies",
            deadline="2020-01-01T00:00:00Z",
        )
    assert [body and body[:19] for body in pair.replies()[::2]] == [b'{"n":4}', b'{"reason":"expired"']


@on_sqlite
def test_a_request_whose_handler_may_have_asked_another_service_does_not_expire(pair: Pair) -> None:
    """The reply "not carried out" would make the caller repeat the inner request under a new id."""

    def double(request: Double, ctx: Any) -> None:
        if ctx.attempt == 1:
            raise RetryAfter(2 * HOUR_S)
        ctx.reply(Doubled(4))

    pair.serve(double, effects=True)
    pair.publish(
        "number.double",
        b'{"n":2}',
        id="late",
        source="caller",
        type="number.double",
        replyto="caller.replies",
        deadline="2020-01-01T00:00:00Z",
    )
    assert b"expired" in pair.replies()[0]
    with pytest.raises(ReplyTimeout):
        pair.ask()
    assert pair.ask() == 4


@pytest.mark.slow
def test_only_the_text_of_a_deliberate_failure_is_sent(pair: Pair) -> None:
    def double(request: Double, ctx: Any) -> None:
        raise Permanent("the card is stolen") if request.n == 1 else OSError("https://gateway/?key=secret")

    pair.serve(double)
    assert "the card is stolen" in str(pair.failure(1))
    assert "dead letter" in str(pair.failure(2))
    assert [b"secret" in body for body in pair.replies()] == [False] * 4


@on_sqlite
def test_a_consumer_replies_only_to_the_addresses_that_it_lists(pair: Pair) -> None:
    pair.serve(lambda request, ctx: ctx.reply(Doubled(4)), reply_to=["call*.replies"])
    assert pair.ask() == 4
    for address in ("thief.replies", "queue:payouts"):
        pair.publish("number.double", b'{"n":2}', id="r2", source="caller", type="number.double", replyto=address)
    assert set(pair.h._stage.topics) == {"number.double", "caller.replies", "server.replies"}


def test_a_request_that_an_upcaster_drops_is_answered() -> None:
    @command("number.double", version=2)
    @dataclass
    class Multiply:
        n: int

    upcast(Double, Multiply, may_drop=True)(lambda old: None)
    both = Service("both", replies="both.replies")
    both.consumer("numbers").handle(Multiply)(lambda request: None)
    with Harness(both, deliver_twice=True), pytest.raises(RequestFailed, match=r"\(dropped\)"):
        both.ask(Double(2), reply=Doubled, timeout_s=HOUR_S)


@on_sqlite
def test_stray_requests_and_replies_harm_no_caller(pair: Pair, caplog: pytest.LogCaptureFixture) -> None:
    pair.serve(lambda request, ctx: ctx.reply(Doubled(4)))
    pair.publish("number.double", b'{"n":2}', id="a", source="x", type="number.double", replyto="numbers", deadline="soon")
    assert (pair.h.published(Doubled), "reply_undeliverable" in caplog.text) == ([], True)
    with pytest.raises(ReplyTimeout):
        pair.caller.ask(Check(2), reply=Doubled, timeout_s=HOUR_S, id="r2")
    pair.publish("caller.replies", b'{"n":9}', requestid="r2", requestsource="another", type="number.doubled")
    pair.publish("caller.replies", b"\xff")
    assert (pair.shown(), pair.h.dead, "reply_unexpected" in caplog.text) == (("waiting", False, 0), [], True)


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize(
    ("effects", "inner", "id", "said"),
    [
        (False, Check(1), "i", "transaction open"),
        (True, Check(1), None, "pass ask an id="),
        (True, Double(1), "i", "no free thread"),
        (True, Check(0), "i", "no free thread"),
        (True, Check(1), "i", ""),
    ],
)
def test_a_handler_asks_only_where_it_can_wait(pair: Pair, effects: bool, inner: object, id: str | None, said: str) -> None:
    @pair.caller.consumer("checks", retry=Retry(attempts=1)).handle(Check, effects=True)
    def check(request: Check, ctx: Any) -> None:
        ctx.reply(Doubled(7) if request.n else pair.caller.ask(Double(0), reply=Doubled, timeout_s=HOUR_S, id="back"))

    pair.serve(lambda request, ctx: ctx.reply(pair.server.ask(inner, reply=Doubled, timeout_s=HOUR_S, id=id)), effects=effects)
    assert said in str(pair.failure()) if said else pair.ask() == 7


@pytest.mark.slow
async def test_coroutines_ask_and_a_reply_after_the_handlers_end_leaves_no_caller_waiting() -> None:
    async def middleware(event: Double, ctx: Any, call_next: Any) -> None:
        await call_next(event, ctx)

    async def later(ctx: Any) -> None:
        await go.wait()
        ctx.reply(Doubled(0))

    go, tasks = asyncio.Event(), list[asyncio.Task[None]]()
    both = Service("both", replies="both.replies", session_factory=async_sessionmaker(), middleware=[middleware])

    @both.consumer("numbers").handle(Double)
    async def double(request: Double, ctx: Any) -> None:
        if request.n:
            ctx.reply(Doubled(2 * request.n))
        else:
            tasks.append(asyncio.create_task(later(ctx)))

    async with Harness(both):
        assert await both.ask_async(Double(2), reply=Doubled, timeout_s=HOUR_S) == Doubled(4)
        with pytest.raises(RequestFailed, match="no_reply"):
            await both.ask_async(Double(0), reply=Doubled, timeout_s=HOUR_S)
    go.set()
    with pytest.raises(EffectNotAllowed, match="after the handler has returned"):
        await tasks[0]


def test_requests_and_answers_have_versions() -> None:
    @command("number.double", version=2, oldest=True)
    @dataclass
    class Multiply:
        n: int
        by: int

    @event("number.doubled", version=2)
    @dataclass
    class Product:
        value: int

    downcast(Multiply, Double)(lambda new: Double(new.n))
    upcast(Doubled, Product)(lambda old: Product(old.n))
    both = Service("both", replies="both.replies")
    both.consumer("numbers").handle(Multiply)(lambda request, ctx: ctx.reply(Doubled(request.n * request.by)))
    with Harness(both):
        assert both.ask(Multiply(2, 3), reply=Product, timeout_s=HOUR_S) == Product(6)


@pytest.mark.slow
def test_the_explorer_runs_a_handler_that_replies() -> None:
    server = Service("server", replies="server.replies")
    server.consumer("numbers").handle(Double)(lambda request, ctx: ctx.reply(Doubled(4)))
    assert explore(server, [Double(2)]).ok


def test_a_unit_test_sees_the_reply() -> None:
    ctx = context()
    ctx.reply(Doubled(4))
    with pytest.raises(EffectNotAllowed, match="twice"):
        ctx.reply(Doubled(5))
    assert ctx.replies == [Doubled(4)]


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        (lambda s: s.consumer("c").handle(Check)(lambda request: None), "whose receiver is caller"),
        (lambda s: s.consumer("c", inbox=False).handle(Double)(lambda request: None), "reply must be stored"),
        (lambda s: s.consumer("c").handle(Double, batch=True)(lambda requests: None), "reply must be stored"),
        (lambda s: s.ask(Doubled(1), reply=Doubled, timeout_s=1), "@command"),
        (lambda s: s.ask(Double(1), reply=Doubled, timeout_s=float("nan")), "out of range"),
        (lambda s: Service("mute").ask(Double(1), reply=Doubled, timeout_s=1), "replies='mute.replies'"),
        (lambda s: Service("odd", replies="odd.events"), "ends with"),
    ],
)
def test_what_cannot_work_is_refused(wrong: Callable[[Service], object], said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        wrong(Service("shop", replies="shop.replies"))
