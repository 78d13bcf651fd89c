"""Sagas with real relays and workers, through downtime and kills. The clouds are emulators and a stand-in."""

import asyncio
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from bothends import running
from bothends.brokers import open_broker
from bothends.brokers.contract import queues_for
from bothends.brokers.embedded import EmbeddedBroker
from bothends.features.sagas import deadlines
from bothends.stores.transactions import in_transaction
from bothends.testing.clock import clock_forward
from tests.brokers.conftest import patient  # noqa: F401
from tests.brokers.mosquitto import be_patient_with_mqtt
from tests.brokers.test_servicebus_conformance import with_options
from tests.conftest import fresh_database
from tests.features.requests.conftest import on
from tests.features.sagas.deployment import LIMITS, WITHIN, Deployment, Order
from tests.waiting import HANG_S, until, until_none_left

pytestmark = pytest.mark.usefixtures("patient")

_OPTIONS = {"sqs": "wait_s=1", "pubsub": "wait_s=0.3", "servicebus": "wait_s=0.2", "mqtt": "probe=0"}
_PAID = [Order(number, money=100, stock=1) for number in range(1, 6)]
_FREE = Order(0, stock=2)
"""Its first step goes to the depot, while the others' go to payments."""
_DUE = "{s}.sagas where fire_at <= {unix}"
_CLOSED = "{s}.sagas where closed is not null"


@pytest.fixture
def here(
    request: pytest.FixtureRequest, tmp_path: Path, topic_prefix: str, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Deployment]:
    name, prefix = request.param, topic_prefix[-20:]
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", prefix)
    monkeypatch.setattr(deadlines, "ROUND_S", 0.25)
    monkeypatch.setattr(deadlines, "_REST_MAX_S", 0.25)  # rounds further apart than QUIET_S / 4 count for nothing
    monkeypatch.setattr(deadlines, "QUIET_S", 5.0)
    be_patient_with_mqtt(monkeypatch)
    with ExitStack() as stack:
        url, database = f"embedded:///{tmp_path}/events.db", f"sqlite:///{tmp_path}/shop.db"
        if name != "embedded":
            url, database = request.getfixturevalue(f"{name}_url"), request.getfixturevalue("pg_database")
        if name == "postgresql":
            url = stack.enter_context(fresh_database(url))
        if name in _OPTIONS:
            url = with_options(url, _OPTIONS[name])
        made = Deployment(topic_prefix, url, database)
        made.create_tables()
        broker = stack.enter_context(closing(open_broker(url)))
        groups = {prefix + one.name: one.topics for service in made.services.values() for one in service.consumers.values()}
        for topic in {topic for topics in groups.values() for topic in topics}:
            broker.create_topic(topic, 2)
            stack.callback(broker.delete_topic, topic)
        for group, topics in groups.items():
            for topic in topics:
                if (queues := queues_for(broker, topic)) is not None:
                    queues.create(group, topic)
            if name in ("amqp", "redis", *_OPTIONS):
                stack.callback(broker.grouped(made.store).forget, group)
        yield made


async def _reach(here: Deployment, count: int, rows: str) -> None:
    """Waits for so many rows, and until the broker has all that was sent with them."""
    await asyncio.to_thread(
        until,
        lambda: here.count(rows) >= count and not here.count_unpublished(),
        said=lambda: (rows, here.sql("select key, status, phase, fire_at - {unix} from {s}.sagas")),
    )


async def _be_down_while_payments_answers(here: Deployment) -> None:
    here.place([_FREE, *_PAID])
    async with running(here.orders):
        await _reach(here, len(_PAID) + 1, "{s}.sagas")
    async with running(here.payments):
        await _reach(here, len(_PAID), "ledger")
    with closing(here.store.connect()) as connection:
        in_transaction(connection, lambda: clock_forward(here.store, 3 * WITHIN.total_seconds()))
    assert here.count(_DUE) == len(_PAID) + 1


async def _restart_and_see_one_timeout(here: Deployment) -> None:
    timed_out = (_FREE.number, "cancelled: TimedOut")
    async with running(here.orders):
        await _reach(here, 1, "ends")
        assert here.sql("select * from ends") == [timed_out]
        async with running(here.depot):
            await _reach(here, len(_PAID) + 1, "ends")
            assert sorted(here.sql("select * from ends")) == [timed_out, *((one.number, "confirmed") for one in _PAID)]
            await _reach(here, len(_PAID) + 1, _CLOSED)
    assert sorted(here.sql("select * from ledger")) == [
        (_FREE.number, "stock", -_FREE.stock),
        (_FREE.number, "stock", _FREE.stock),
        *((one.number, step, getattr(one, step)) for one in _PAID for step in ("money", "stock")),
    ]
    assert (here.count("{s}.dead_letters"), here.count("{s}.parked")) == (0, 0)


@pytest.mark.slow
@on("embedded", "kafka", "amqp", "redis", "postgresql", *_OPTIONS)
async def test_after_downtime_only_the_unanswered_step_times_out_and_its_late_success_is_undone(here: Deployment) -> None:
    await _be_down_while_payments_answers(here)
    await _restart_and_see_one_timeout(here)


@on("embedded")
async def test_no_deadline_fires_before_the_backlog_is_read(here: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    """The answers reach the worker only after three rounds of the thread. The outcomes alone would not show a deadline that
    fires early, since it joins the topic behind the answers."""
    await _be_down_while_payments_answers(here)
    may_read = threading.Event()
    unfired: list[int] = []
    subscribe, do_round = EmbeddedBroker.subscribe, deadlines.SagaDeadlineThread._do_round

    def subscribe_held(*arguments: Any, **options: Any) -> Any:
        subscription: Any = subscribe(*arguments, **options)
        poll = subscription.poll

        def poll_held(max_records: int, timeout_s: float) -> Any:
            if records := poll(max_records, timeout_s):
                assert may_read.wait(HANG_S)
            return records

        subscription.poll = poll_held
        return subscription

    def do_counted_round(thread: deadlines.SagaDeadlineThread, connection: Any) -> None:
        has_joined = all(worker.active_registration for worker in thread.workers)
        do_round(thread, connection)
        if has_joined and not may_read.is_set():
            unfired.append(here.count(_DUE))
            if len(unfired) == 3:
                may_read.set()

    monkeypatch.setattr(EmbeddedBroker, "subscribe", subscribe_held)
    monkeypatch.setattr(deadlines.SagaDeadlineThread, "_do_round", do_counted_round)
    await _restart_and_see_one_timeout(here)
    assert unfired == [len(_PAID) + 1] * 3


def _outcome_of(order: Order) -> str:
    return next((f"cancelled: {step}_refused" for step, most in LIMITS.items() if getattr(order, step) > most), "confirmed")


@pytest.mark.slow
@on("kafka")
def test_money_and_stock_add_up_although_every_service_is_killed(here: Deployment) -> None:
    orders = [Order(n, money=100 * (1 + n % 11), stock=1 + n % 6, courier=8 * (1 + n % 7)) for n in range(100)]
    assert len(set(map(_outcome_of, orders))) == len(LIMITS) + 1
    here.place(orders)
    # The run in which each process of a service dies. Payments gets 100 charges, so by its 105th run it has begun to refund.
    lives = {"orders": [100, 0], "payments": [105, 0], "depot": [60, 0]}
    with ExitStack() as stack:

        def start(service: str) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen(here.program(service, lives[service].pop(0)), stdin=subprocess.PIPE))
            stack.callback(process.kill)
            return process

        def restart_and_ask(what: Callable[[], bool]) -> bool:
            for service, process in processes.items():
                if process.poll() is not None:
                    assert process.returncode == -signal.SIGKILL
                    processes[service] = start(service)
            return what()

        def count_left() -> int:
            unended = here.count("orders where number not in (select number from ends)")
            return unended + len(orders) - here.count(_CLOSED) + sum(map(len, lives.values()))

        processes = {service: start(service) for service in lives}
        until_none_left(count_left, wait=lambda what: until(lambda: restart_and_ask(what), said=lambda: lives))
    assert sorted(here.sql("select * from ends")) == [(order.number, _outcome_of(order)) for order in orders]
    for step in LIMITS:
        assert here.sql(
            f"select number, sum(amount) from ledger where step = '{step}' group by 1 having sum(amount) <> 0 order by 1"
        ) == here.sql(f"select number, {step} from orders join ends using (number) where outcome = 'confirmed' order by 1")
    assert not here.sql("select number, step, amount from ledger group by 1, 2, 3 having count(*) > 1")
    assert (here.count("{s}.dead_letters"), here.count("{s}.parked")) == (0, 0)


@pytest.mark.slow
@on("postgresql")
async def test_commands_deadlines_and_undos_go_as_messages_of_the_log(
    here: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BOTHENDS_RELAY_SOURCE", "message")
    here = Deployment(*here.arguments)
    async with running(here.orders), running(here.payments, relay=False):
        await _reach(here, 1, "pg_replication_slots where database = current_database() and active")
        here.place(_PAID[:1])
        await _reach(here, 1, "(select from {s}.sagas where phase = 'stock.take' union select from {s}.dead_letters) found")
        assert here.sql("select error from {s}.dead_letters") == []
        here.sql("update {s}.sagas set started = started - 7200, fire_at = fire_at - 7200")
        await _reach(here, 1, "ends")
        await _reach(here, 2, "ledger")
    assert (here.sql("select sum(amount) from ledger"), here.count("{s}.outbox")) == ([(0,)], 0)
