"""One trace from an HTTP request to the handler's effect, read from an in-memory exporter."""

import asyncio
import logging
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest
from opentelemetry import trace
from opentelemetry.propagate import extract
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from bothends import Retry, Service, event, running
from bothends.brokers.contract import BatchReport, Outgoing
from bothends.engine.relay.spans import TracedPublisher
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.redrive import redrive
from bothends.errors import Blame, PublishError
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.transactions import in_transaction
from bothends.telemetry import logs, traces
from bothends.testing import Harness
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

TRACE = "0af7651916cd43dd8448eb211c80319c"
PARENT = f"00-{TRACE}-b7ad6b7169203331-01"
OTHER = f"00-{'1' * 32}-b7ad6b7169203331-01"


@event("traced.ordered", key="order", topic="orders")
@dataclass
class Ordered:
    order: str
    email: str = "lovelace@example.org"


@event("traced.paid", key="order", topic="payments")
@dataclass
class Paid:
    order: str


class Exporter(InMemorySpanExporter):
    def named(self, name: str = "") -> list[Any]:
        return [span for span in self.get_finished_spans() if span.name.startswith(name)]

    def path(self, span: Any) -> list[str]:
        """The names from the first span of the trace down to this one."""
        parents = [one for one in self.named() if span.parent and one.context.span_id == span.parent.span_id]
        return [*(self.path(parents[0]) if parents else []), span.name]


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[Exporter]:
    exporter, provider = Exporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)  # a process can set its provider only once
    yield exporter
    provider.shutdown()


@pytest.fixture
def lines(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> pytest.LogCaptureFixture:
    monkeypatch.setattr(caplog.handler, "filters", [logs.MessageFields()])
    return caplog


def declare_payments(shop: Service, is_async: bool) -> None:
    """Declares a handler whose call fails twice, which makes a dead letter, and then succeeds."""
    failures = [1, 2]

    def charge(order: Ordered) -> int:
        if failures and failures.pop():
            raise ConnectionError(f"no answer for {order.email}")
        with trace.get_tracer("shop").start_as_current_span("POST /charges"):
            logging.getLogger("shop").warning("charged")
        return 1

    def pay(order: Ordered, ctx: Any) -> None:
        ctx.once("charge", lambda _: charge(order), result=int, if_unknown="repeat")
        ctx.begin()
        ctx.emit(Paid(order.order))

    async def pay_async(order: Ordered, ctx: Any) -> None:
        await ctx.once("charge", lambda _: asyncio.to_thread(charge, order), result=int, if_unknown="repeat")
        await ctx.begin()
        ctx.emit(Paid(order.order))

    shop.consumer("pay", retry=Retry(attempts=2, first_s=0)).handle(Ordered, effects=True)(pay_async if is_async else pay)
    shop.consumer("mail").handle(Paid)(lambda paid: None)


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
@pytest.mark.parametrize("database", ["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def test_a_request_reaches_its_effect_through_a_retry_and_a_redrive(
    spans: Exporter,
    lines: pytest.LogCaptureFixture,
    is_async: bool,
    database: str,
    tmp_path: Path,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("BOTHENDS_CREATE_TOPICS", "true")
    monkeypatch.setenv("BOTHENDS_RELAY_SOURCE", "poll")
    monkeypatch.setenv("BOTHENDS_LEASE_S", "60")
    monkeypatch.setenv("BOTHENDS_STOP_TIMEOUT_S", str(HANG_S))
    url = f"sqlite:///{tmp_path}/shop.db" if database == "sqlite" else request.getfixturevalue("pg_database")
    shop, store = Service("traced", database=url, broker=f"embedded:///{tmp_path}/log.db", redact=["email"]), open_store(url)
    declare_payments(shop, is_async)
    apply(store)

    def place(request: Request) -> Response:
        with trace.get_tracer("shop").start_as_current_span("POST /orders", extract(request.headers)):
            with closing(store.connect()) as connection:
                connection.begin()
                id = shop.outbox.add(connection.driver, Ordered("17"))
                shop.outbox.add(connection.driver, {}, type="traced.paid", topic="payments", key="x", traceparent=OTHER)
                connection.commit()
            return Response(id)

    def mend() -> None:
        with closing(store.connect()) as connection:
            [(number,)] = connection.execute(store.admin.sql("select id from {s}.dead_letters where topic = 'orders'")).rows
            in_transaction(connection, lambda: redrive(store.admin, number, AuditActor("ada", "")))

    async def story() -> str:
        transport = httpx.ASGITransport(Starlette(routes=[Route("/orders", place, methods=["POST"])]))
        async with running(shop), httpx.AsyncClient(transport=transport) as client:
            answer = await client.post("http://shop/orders", headers={"traceparent": PARENT, "tracestate": "a=1"})
            await asyncio.to_thread(until, lambda: spans.named("dead_letter orders") and spans.named("dead_letter payments"))
            await asyncio.to_thread(mend)
            await asyncio.to_thread(until, lambda: spans.named("process payments"))
        return answer.text

    id, made = asyncio.run(story()), ["POST /orders", "create orders"]
    effect, last = spans.named("POST /charges")[0], spans.named("process payments")[0]
    assert spans.path(effect) == [*made, "process orders", "once", "POST /charges"]
    assert spans.path(last) == [*made, "process orders", "create payments", "process payments"]
    assert (last.context.trace_id, last.context.trace_state["a"]) == (int(TRACE, 16), "1")
    for name in ("send orders", "park orders", "dead_letter orders", "process orders"):
        assert {(*spans.path(one), one.attributes["messaging.message.id"]) for one in spans.named(name)} == {(*made, name, id)}
    assert {
        (run.attributes["bothends.redrives"], run.attributes["bothends.attempt"], run.status.description)
        for run in spans.named("process orders")
    } >= {*((0, attempt, "ConnectionError: no answer for [redacted]") for attempt in (1, 2)), (1, 1, None)}
    unreadable = spans.named("dead_letter payments")[0]
    assert (unreadable.context.trace_id, unreadable.status.is_ok) == (int("1" * 32, 16), False)
    logged = {line.getMessage().split()[0]: vars(line) for line in lines.records if vars(line).get("id") == id}
    assert [logged[name]["trace_id"] for name in ("run_failed", "message_dead", "charged")] == [TRACE] * 3
    assert int(logged["charged"]["span_id"], 16) == effect.context.span_id
    assert "lovelace" not in lines.text + "".join(span.to_json() for span in spans.named())


def add(h: Harness, shop: Service, *options: Any) -> None:
    with h.session() as session, session.begin():
        shop.outbox.add_many(session, [(Ordered("1"), one) for one in options])


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
def test_a_batch_links_its_messages_and_each_emitted_event_stays_in_its_own_trace(spans: Exporter, is_async: bool) -> None:
    def pay(orders: list[Ordered], ctx: Any) -> None:
        for order in orders:
            ctx.emit(Paid(order.order), cause=order)

    async def pay_async(orders: list[Ordered], ctx: Any) -> None:
        pay(orders, ctx)

    shop = Service("shop")
    shop.consumer("pay").handle(Ordered, batch=True)(pay_async if is_async else pay)
    with Harness(shop, deliver_twice=True) as h:
        add(h, shop, {"traceparent": PARENT}, {"traceparent": OTHER})
        h.settle()
    [call], created = spans.named("process"), [span.context.span_id for span in spans.named("create orders")]
    assert (call.parent, call.attributes["messaging.batch.message_count"]) == (None, 2)
    assert [link.context.span_id for link in call.links] == created
    assert [(span.parent.span_id, span.links[0].context.span_id) for span in spans.named("create payments")] == [
        (one, call.context.span_id) for one in created
    ]


def test_a_request_that_is_not_sampled_leaves_no_span(spans: Exporter) -> None:
    shop = Service("shop")
    declare_payments(shop, False)
    with Harness(shop) as h:
        add(h, shop, {"traceparent": PARENT[:-1] + "0"})
        assert h.settle().dead
    assert spans.named() == []


@pytest.mark.parametrize("header", [PARENT.encode(), b"\xff", b""])
def test_the_plain_header_of_another_library_is_continued_if_it_is_valid(header: bytes, request: pytest.FixtureRequest) -> None:
    shop = Service("shop")
    shop.consumer("pay").handle(Ordered)(lambda order: None)
    with Harness(shop) as h:
        add(h, shop, {"headers": [("traceparent", header)]})
        spans = request.getfixturevalue("spans")
        with trace.get_tracer("shop").start_as_current_span("unrelated"):
            h.settle()
    [run] = spans.named("process")
    assert (run.parent and run.parent.trace_id) == (int(TRACE, 16) if header == PARENT.encode() else None)


@pytest.mark.parametrize(("type_", "task"), [("django.task", "shop.tasks.mail"), ("traced.noted", None)])
def test_spans_and_log_lines_name_a_task_and_no_other_subject(
    spans: Exporter, lines: pytest.LogCaptureFixture, type_: str, task: str | None
) -> None:
    @event(type_, topic="calls")
    @dataclass
    class Call:
        pass

    shop = Service("shop")
    shop.consumer("tasks").handle(Call)(lambda call: logging.getLogger("shop").warning("ran"))
    with Harness(shop) as h:
        with h.session() as session, session.begin():
            shop.outbox.add(session, Call(), subject="shop.tasks.mail")
        h.settle()
    assert [span.name for span in spans.named()] == [f"{did} {task or 'calls'}" for did in ("create", "send", "process")]
    for span in spans.named():
        assert (span.attributes.get("bothends.task"), span.attributes["cloudevents.event_type"]) == (task, type_)
        assert span.attributes["messaging.destination.name"] == "calls"
    assert [vars(line).get("task") for line in lines.records if line.name == "shop"] == [task]


def test_a_send_ends_as_confirmed_refused_or_unanswered(spans: Exporter) -> None:
    inner, active = Mock(), traces.active()
    assert active is not None
    inner.poll.return_value = [BatchReport(1, {2: PublishError("too large", blame=Blame.MESSAGE, reason="too_large")})]
    publisher = TracedPublisher(inner, active, "amqps://x")
    record = Outgoing("t", None, b"", [("ce_traceparent", PARENT.encode())])
    publisher.send(1, [record._replace(headers=[]), record, record])
    publisher.send(2, [record])
    assert spans.named() == []
    assert publisher.poll(0) == inner.poll.return_value
    publisher.abandon()
    assert [(span.attributes["messaging.system"], span.status.is_ok) for span in spans.named()] == [
        ("rabbitmq", True),
        ("rabbitmq", False),
        ("rabbitmq", False),
    ]


def test_without_a_provider_the_context_is_passed_on_and_logged(lines: pytest.LogCaptureFixture) -> None:
    assert traces.active() is None
    shop = Service("shop")
    shop.consumer("pay").handle(Ordered)(lambda order, ctx: ctx.emit(Paid("1")))
    shop.consumer("mail").handle(Paid)(lambda paid: logging.getLogger("shop").warning("sent"))
    with Harness(shop) as h:
        add(h, shop, {"traceparent": PARENT}, {})
        h.settle()
    assert [vars(line).get("trace_id") for line in lines.records if line.name == "shop"] == [TRACE, None]


def test_opentelemetry_is_not_imported_and_a_late_provider_is_noticed() -> None:
    subprocess.run(
        [
            sys.executable,
            "-c",
            """if True:
        import sys, bothends.engine.relay, bothends.engine.worker, bothends.runtime.assembly
        from bothends.telemetry import traces
        assert traces.active() is None and "opentelemetry" not in sys.modules
        from opentelemetry import trace
        from opentelemetry.sdk.trace import TracerProvider
        assert traces.active() is traces.active() is None
        trace.set_tracer_provider(TracerProvider())
        assert traces.active() is not None""",
        ],
        check=True,
        timeout=HANG_S,
    )


def test_a_sampler_that_raises_fails_no_event(spans: Exporter, caplog: pytest.LogCaptureFixture) -> None:
    trace.get_tracer_provider().sampler = Mock(should_sample=Mock(side_effect=KeyError("http.route")))
    shop, paid = Service("shop"), []
    shop.consumer("pay").handle(Ordered, effects=True)(
        lambda order, ctx: paid.append(ctx.once("charge", lambda _: 1, result=int, if_unknown="repeat"))
    )
    with Harness(shop) as h:
        add(h, shop, {"traceparent": PARENT}, {})
        assert (len(h.settle().dead), paid) == (0, [1, 1])
    assert "span_lost" in caplog.text
