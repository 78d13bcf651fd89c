"""A request that a handler sends with ``ask`` is an outside call of its message, like one of ``ctx.once``."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from dataclasses import dataclass

import pytest

from bothends import NotSent, Permanent, ReplyTimeout, Retry, Service, command
from bothends.base.codecs.requests import EncodedReply, dead_letter_failure, failure
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import ExtraConnectionFailed, Released
from bothends.engine.repairs.redrive import UnknownEffectDecision, redrive
from bothends.errors import StoreUnavailable
from bothends.service.requests import caller
from bothends.stores.operations.purge_rows import delete_effects
from bothends.stores.requests.request_rows import record_reply
from tests.engine.worker.conftest import Booked, Placed, prepared
from tests.engine.worker.test_not_begun import not_begun
from tests.engine.worker.test_on_dead import ONCE, OPERATOR, declare, repair, reports
from tests.waiting import HANG_S, until

ANSWER = EncodedReply("order.booked", 1, b'{"order":"o1"}')
UNKNOWN = "the external call '(ask) card' may have happened"


@command("card.charge", receiver="payments")
@dataclass(frozen=True)
class Charge: ...


@pytest.fixture
def desk(desk, monkeypatch):
    """Its service can ask. Nobody answers but the test."""
    monkeypatch.setattr(caller, "_IDLE_S", 0.0)
    monkeypatch.setattr(caller, "_GRACE_S", HANG_S)
    desk.service = Service(desk.service.name, database=desk.store.url, replies="shop.replies")
    yield desk
    until(lambda: all(thread.name != "bothends-ask" for thread in threading.enumerate()))


def charge(service, timeout_s=0.001):
    return service.ask(Charge(), reply=Booked, timeout_s=timeout_s, id="card", expires=False)


def answer(desk, reply):
    desk.connection.begin()
    is_known = desk.run(record_reply(desk.store.admin, desk.service.source, "card", reply))
    desk.connection.commit()
    return is_known


def calls(desk):
    return [row for row in desk.rows("name, state, key", "effects") if row[0] != "(on_dead)"]


@pytest.mark.slow
@pytest.mark.parametrize("style", ["plain", "coroutine", "thread of a coroutine", "loop of a plain handler"])
def test_on_dead_is_not_called_after_a_timeout(desk, style):
    def ask_async():
        return desk.service.ask_async(Charge(), reply=Booked, timeout_s=0.001, id="card")

    async def handle(event, ctx):
        await (ask_async() if style == "coroutine" else asyncio.to_thread(charge, desk.service))

    async def rejected(event, ctx): ...

    async def deliver():
        runner = AsyncHandlerRunner(desk.config)
        await runner.drive(FetchedBatchProcessor(desk.config, desk.read(desk.record("1"))).commands())
        await runner.close()

    if style.endswith("coroutine"):
        desk.declare(handle, effects=True, retry=ONCE).consumer.on_dead(Placed)(rejected)
        asyncio.run(deliver())
    else:
        plain = style == "plain"
        declare(desk, lambda event, ctx: charge(desk.service) if plain else asyncio.run(ask_async()), effects=True, retry=ONCE)
        desk.deliver(desk.record("1"))
    assert reports(desk) == [("handler_error", "skipped", UNKNOWN)]
    assert calls(desk) == [("(ask) card", "unknown", "card")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reply", "state", "on_dead"),
    [
        (ANSWER, "completed", "skipped"),
        (failure("no_reply", "it has no answer"), "completed", "skipped"),
        (failure("expired", "too late"), "refused", "done"),
        (failure("discarded", "it has not left the outbox"), "refused", "done"),
        (dead_letter_failure("handler_error", "ValueError"), "unknown", "skipped"),
        (dead_letter_failure("expired", "Permanent: the card has expired"), "unknown", "skipped"),
    ],
)
def test_the_reply_says_whether_it_has_happened(desk, reply, state, on_dead):
    def handle(event, ctx):
        charge(desk.service)
        raise ValueError("a bug after the answer")

    declare(desk, handle, effects=True, retry=Retry(attempts=2))
    desk.deliver(desk.record("1"))
    answer(desk, reply)
    assert desk.retry_keys() == [("1", "dead")]
    assert (calls(desk), reports(desk)[0][1]) == ([("(ask) card", state, "card")], on_dead)


@pytest.mark.slow
def test_a_handler_that_has_read_the_answer_and_refuses_gets_its_on_dead(desk):
    def handle(event, ctx):
        charge(desk.service)
        raise Permanent("declined")

    declare(desk, handle, effects=True, retry=Retry(attempts=2))
    desk.deliver(desk.record("1"))
    answer(desk, ANSWER)
    desk.retry_keys()
    assert reports(desk) == [("permanent", "done", "")]


def test_a_reply_that_comes_while_the_handler_waits_is_recorded(desk):
    def reply_to_request():
        with contextlib.closing(type(desk)(desk.store)) as other:
            other.service = desk.service
            until(lambda: answer(other, ANSWER))

    desk.declare(lambda event, ctx: charge(desk.service, HANG_S), effects=True).config  # noqa: B018 - registers the consumer
    replying = threading.Thread(target=reply_to_request)
    replying.start()
    assert desk.deliver(desk.record("1")) == ["processed"]
    replying.join(HANG_S)
    assert calls(desk) == [("(ask) card", "completed", "card")]


@pytest.mark.slow
def test_the_request_of_an_earlier_run_counts_until_an_operator_rules_it_out(desk):
    def handle(event, ctx):
        if ctx.attempt == 1:
            charge(desk.service)
        raise Permanent("sold out")

    declare(desk, handle, effects=True, retry=Retry(attempts=2))
    desk.deliver(desk.record("1"))
    desk.retry_keys()
    assert reports(desk) == [("permanent", "skipped", UNKNOWN)]
    repair(desk, redrive, OPERATOR, {"(ask) card": UnknownEffectDecision("(ask) card", "not-done")})
    desk.retry_keys()
    desk.retry_keys()
    assert reports(desk)[-1] == ("permanent", "done", "")


def test_within_once_only_that_call_counts(desk):
    def refuse(key):
        with contextlib.suppress(ReplyTimeout):
            charge(desk.service)
        raise Permanent("declined")

    declare(desk, lambda event, ctx: ctx.once("charge", refuse, result=str, key="k"), effects=True)
    desk.deliver(desk.record("1"))
    assert (calls(desk), reports(desk)) == ([("charge", "refused", "k")], [("permanent", "done", "")])


@pytest.mark.slow
@pytest.mark.parametrize("is_elsewhere", [False, True], ids=["own database", "another database"])
def test_a_message_whose_handler_has_asked_is_begun(desk, tmp_path, is_elsewhere):
    other = is_elsewhere and Service("other", database=prepared(f"sqlite:///{tmp_path}/o.db").url, replies="other.replies")

    def handle(event, ctx):
        if event.order == "a":
            with contextlib.suppress(ReplyTimeout):
                charge(other or desk.service)
        raise NotSent

    declare(desk, handle, effects=True, retry=Retry(attempts=2))
    desk.deliver(desk.record("a1", "a"), desk.record("b1", "b"))
    assert not_begun(desk) == ["b1"]
    desk.retry_keys()
    assert sorted(state for _, state, _ in reports(desk)) == ["done", "skipped"]


def test_a_run_that_was_given_up_sends_nothing(desk):
    started = []

    def handle(event, ctx):
        started.append(True)
        charge(desk.service)

    desk.declare(handle, effects=True)
    with contextlib.closing(desk.runner(fence=lambda: bool(started))) as runner, pytest.raises(Released):
        desk.deliver(desk.record("1"), runner=runner)
    assert desk.sql(f"select id from {desk.table('requests')} where source = :s", s=desk.service.source) == []


def test_an_unanswered_request_is_purged_with_its_message(desk):
    def handle(event, ctx):
        with contextlib.suppress(ReplyTimeout):
            charge(desk.service)

    desk.declare(handle, effects=True, inbox=False)
    desk.deliver(desk.record("1"))
    assert len(calls(desk)) == 1
    desk.forward(100)
    desk.run(delete_effects(desk.store.admin, 100, keep_s=10, consumers=[desk.config.number]))
    assert calls(desk) == []


@pytest.mark.slow
def test_a_timeout_for_lack_of_a_connection_is_an_outage(desk, monkeypatch):
    connect = type(desk.store).connect

    def refuse_asking(store, *, name="bothends", **options):
        if name == "bothends ask":
            raise StoreUnavailable("too many connections")
        return connect(store, name=name, **options)

    monkeypatch.setattr(type(desk.store), "connect", refuse_asking)
    monkeypatch.setattr(caller, "_GRACE_S", 0.0)
    desk.declare(lambda event, ctx: charge(desk.service), effects=True, retry=ONCE)
    with contextlib.closing(desk.runner()) as runner:
        with pytest.raises(ExtraConnectionFailed):
            desk.deliver(desk.record("1"), runner=runner)
        assert runner.connection.usable()
    assert desk.rows("id", "dead_letters") == []
