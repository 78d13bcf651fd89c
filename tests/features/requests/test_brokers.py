"""Requests through real relays and workers, and with programs that know only pika."""

import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pika
import pytest
from pika.adapters.thread_safe_connection import Connection

from bothends import EffectNotAllowed, PayloadConflict, ReplyTimeout, command, running
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from tests.brokers.conftest import patient  # noqa: F401
from tests.features.requests.bank import Authorized, Deployment
from tests.features.requests.conftest import on
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.usefixtures("patient"), pytest.mark.slow]


@on("embedded", "kafka", "amqp", "redis")
async def test_many_requests_wait_for_their_server_and_each_gets_its_own_answer(here: Deployment) -> None:
    with pytest.raises(ReplyTimeout):
        await here.ask(-1, timeout_s=0.01)
    await asyncio.to_thread(until, lambda: not here.sql(here.shop, "select 1 from {s}.requests where deadline > {now}"))
    first = asyncio.gather(*map(here.ask, range(50)))
    await asyncio.to_thread(until, lambda: len(here.sql(here.shop, "select 1 from {s}.requests where id <> 'r-1'")) == 50)
    if "sqlite" not in str(here.shop.database):
        assert here.sql(
            here.shop,
            "select pg_terminate_backend(pid) from pg_stat_activity "
            "where application_name = 'bothends ask' and datname = current_database()",
        )
    async with running(here.shop), running(here.bank):
        assert await first == list(range(50))
        assert await asyncio.gather(*map(here.ask, [*range(100), 99])) == [*range(100), 99]
        assert await asyncio.to_thread(here.shop.ask, here.request(100), reply=Authorized, timeout_s=HANG_S) == Authorized(100)
        with pytest.raises(PayloadConflict):
            await here.shop.ask_async(here.request(1), reply=Authorized, timeout_s=HANG_S, id="r2")
    assert here.holds() == list(range(101))


@on("embedded")
async def test_replies_arrive_while_every_thread_of_a_consumer_waits(here: Deployment) -> None:
    @command("order.pay", topic=here.topics[0])
    class Pay(bytes): ...

    @here.shop.consumer("paying", concurrency=2).handle(Pay, effects=True)
    async def pay(request: Pay, ctx: Any) -> None:
        ctx.reply(Authorized(await here.ask(int(request))))

    async with running(here.shop), running(here.bank):
        asked = [here.shop.ask_async(Pay(b"%d" % n), reply=Authorized, timeout_s=HANG_S) for n in range(8)]
        assert await asyncio.gather(*asked) == [Authorized(n) for n in range(8)]


@on("embedded")
@pytest.mark.parametrize(("connections", "outcome"), [(1, -1), (2, 7)])
async def test_asking_while_reading_is_refused_only_if_the_receiver_needs_that_connection(
    here: Deployment, monkeypatch: pytest.MonkeyPatch, connections: int, outcome: int
) -> None:
    @command("order.pay", topic=here.topics[0])
    class Pay(bytes): ...

    @command("order.price", topic=here.topics[0])
    class Price(bytes): ...

    @here.shop.consumer("prices").handle(Price)
    async def price(request: Price, ctx: Any) -> None:
        ctx.reply(Authorized(7))

    @here.shop.consumer("paying").handle(Pay, effects=True)
    async def pay(request: Pay, ctx: Any) -> None:
        try:
            async with ctx.reading():
                ctx.reply(await here.shop.ask_async(Price(b"1"), reply=Authorized, timeout_s=HANG_S, id="p"))
        except EffectNotAllowed:
            ctx.reply(Authorized(-1))

    monkeypatch.setenv("BOTHENDS_CONNECTIONS", str(connections))
    async with running(here.shop):
        assert await here.shop.ask_async(Pay(b"1"), reply=Authorized, timeout_s=HANG_S) == Authorized(outcome)


@on("embedded")
def test_a_caller_that_holds_sqlites_lock_is_told_so(here: Deployment) -> None:
    with closing(sqlite3.connect(str(here.shop.database).removeprefix("sqlite:///"))) as own:
        own.execute("begin immediate")
        with pytest.raises(ReplyTimeout, match="commit your own transaction"):
            here.shop.ask(here.request(1), reply=Authorized, timeout_s=0.01)


@on("embedded", "kafka")
async def test_an_address_that_does_not_exist_holds_back_no_other_reply(here: Deployment) -> None:
    envelope = [("ce_source", b"stranger"), ("ce_type", b"card.authorize")]
    with closing(open_broker(here.broker)) as broker:
        publisher = broker.publisher("test")
        publisher.send(
            1,
            [
                Outgoing(here.topics[0], None, b'{"number":1}', [*envelope, ("ce_id", address), ("ce_replyto", address)])
                for address in (b"queue:gone", f"{here.topics[0]}-gone.replies".encode())
            ],
        )
        publisher.close(HANG_S)
    async with running(here.shop), running(here.bank):
        await asyncio.to_thread(until, lambda: here.holds() == [1, 1])
        assert await here.ask(2) == 2


@pytest.fixture
def channel(amqp_url: str) -> Iterator[Any]:
    with Connection(pika.URLParameters(amqp_url)) as connection:
        yield connection.channel()


@on("amqp")
async def test_a_plain_client_gets_answers(here: Deployment, channel: Any, caplog: pytest.LogCaptureFixture) -> None:
    got: dict[str, bytes] = {}
    own, direct = channel.queue_declare("", exclusive=True).method.queue, "amq.rabbitmq.reply-to"
    full = channel.queue_declare("", exclusive=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"}).method.queue
    for queue in (own, direct):
        channel.basic_consume(queue, lambda _, __, told, body: got.update({told.correlation_id: body}), auto_ack=True)

    def call(reply_to: str, correlation_id: str, id: str | None = "m1") -> None:
        told = pika.BasicProperties(message_id=id, reply_to=reply_to, correlation_id=correlation_id)
        channel.basic_publish(here.topics[0], "card.authorize", b'{"number": 7}', told)

    async with running(here.bank):
        call("a queue that is gone", "lost")
        call(full, "rejected")
        await asyncio.to_thread(until, lambda: caplog.text.count("reply_undeliverable") >= 2)
        call(own, "c" * 200)
        call(direct, "direct")
        call(own, "nameless", None)
        await asyncio.to_thread(until, lambda: len(got) == 3)
    assert (got["c" * 200], got["direct"], here.holds()) == (b'{"number":7}', b'{"number":7}', [7])
    assert got["nameless"].startswith(b'{"reason":"no_id"')


@on("amqp")
async def test_a_client_cannot_direct_its_reply_into_a_topic(here: Deployment, channel: Any, caplog: Any) -> None:
    own, topic, got = channel.queue_declare("", exclusive=True).method.queue, here.topics[1], []
    channel.basic_consume(own, lambda *delivery: got.append(delivery), auto_ack=True)
    async with running(here.bank):
        for number, queue in enumerate([f"{topic}-0", f"{topic}.about", f"bothends-group.{topic}", own]):
            told = pika.BasicProperties(message_id=f"m{number}", reply_to=queue)
            channel.basic_publish(here.topics[0], "card.authorize", b'{"number": %d}' % number, told)
        await asyncio.to_thread(until, lambda: got and len(here.holds()) == 4)
    assert caplog.text.count("reply_undeliverable") >= 3


@on("amqp")
async def test_a_plain_server_gives_answers(here: Deployment, channel: Any) -> None:
    def answer(_: Any, __: Any, told: Any, body: bytes) -> None:
        channel.basic_publish("", told.reply_to, body, pika.BasicProperties(correlation_id=told.correlation_id))

    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, here.topics[0], "card.authorize")
    channel.basic_consume(queue, answer, auto_ack=True)
    async with running(here.shop):
        assert await asyncio.gather(*map(here.ask, range(10))) == list(range(10))
