"""What still waits, on a deployment of files: in the outbox, then in the log. And the relay that forgets in between."""

import threading
from collections import Counter
from pathlib import Path

import pytest

from bothends.base.config.settings import Source
from bothends.brokers import open_broker
from bothends.brokers.contract import Lag
from bothends.demo.deployment import DemoDeployment
from bothends.demo.events import RUN
from bothends.demo.forgetful import DemoRelayCrashFault
from bothends.demo.orders import make_orders
from bothends.demo.producer import place_all
from bothends.demo.run import DemoBacklogCounts, behind, count_pending
from bothends.engine.relay import Relay
from bothends.engine.relay.events import RelaySourceSwitchNotice
from bothends.engine.relay.settings import RelaySettings
from tests.waiting import HANG_S, until
from tests.wired import relay_hooks

pytestmark = pytest.mark.slow

ORDERS = make_orders(5, 40)


def relay_all(deployment: DemoDeployment) -> None:
    """An ordinary relay, until the outbox is empty."""
    broker = open_broker(deployment.broker_url)
    stop = threading.Event()
    relay = Relay(deployment.store("orders"), broker, settings=RelaySettings(lease_s=3600), hooks=relay_hooks)
    thread = threading.Thread(target=relay.run, args=(stop,))
    thread.start()
    try:
        until(lambda: count_pending(deployment).outbox == 0)
    finally:
        stop.set()
        thread.join(HANG_S)
        broker.close()
    assert not thread.is_alive()


def ids(deployment: DemoDeployment) -> Counter[str]:
    topic = deployment.topics["orders"]
    found: Counter[str] = Counter()
    for partition in range(deployment.broker.topic(topic).partitions):
        for record in deployment.broker.read(topic, partition=partition, offset=0, max_records=1000):
            found[dict(record.headers)["ce_id"].decode()] += 1
    return found


def test_an_order_waits_in_the_outbox_then_in_the_log(fresh_deployment: DemoDeployment) -> None:
    assert count_pending(fresh_deployment) == DemoBacklogCounts()
    assert count_pending(fresh_deployment).settled
    place_all(iter(ORDERS), lambda: fresh_deployment.connect("orders"))
    assert count_pending(fresh_deployment) == DemoBacklogCounts(outbox=40)
    relay_all(fresh_deployment)
    waiting = count_pending(fresh_deployment)
    assert waiting == DemoBacklogCounts(lag=3 * 40)  # inventory, payments and analytics each have all of it before them
    assert not waiting.settled


def test_a_relay_that_dies_with_the_confirmation_publishes_again_under_the_same_ids(
    fresh_deployment: DemoDeployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.demo.forgetful.PATIENCE_S", HANG_S)
    (fresh_deployment.folder / "logs").mkdir()
    place_all(iter(ORDERS), lambda: fresh_deployment.connect("orders"))
    forgetting = DemoRelayCrashFault("orders", [], fresh_deployment.environ({}), fresh_deployment.folder)
    until(forgetting.ended)
    forgotten = forgetting.close()
    assert 0 < forgotten <= 40
    assert count_pending(fresh_deployment).outbox == 40  # the log has them, the outbox does not know
    assert sum(ids(fresh_deployment).values()) >= forgotten
    relay_all(fresh_deployment)
    found = ids(fresh_deployment)
    assert len(found) == 40
    assert sum(found.values()) >= 40 + forgotten


def test_nothing_to_publish_is_nothing_forgotten(fresh_deployment: DemoDeployment, monkeypatch: pytest.MonkeyPatch) -> None:
    (fresh_deployment.folder / "logs").mkdir()
    monkeypatch.setattr("bothends.demo.forgetful.PATIENCE_S", 0.0)
    forgetting = DemoRelayCrashFault("orders", [], fresh_deployment.environ({}), fresh_deployment.folder)
    until(forgetting.ended)
    assert forgetting.close() == 0


@pytest.mark.parametrize(
    ("position", "low", "high", "left"), [(-1, 0, 7, 7), (-1, 3, 7, 4), (5, 0, 7, 2), (7, 0, 7, 0), (0, 2, 7, 5)]
)
def test_lag_counts_from_the_stored_position(position: int, low: int, high: int, left: int) -> None:
    assert behind(Lag("t", 0, position, low, high)) == left


@pytest.mark.parametrize(
    "one", [DemoBacklogCounts(outbox=1), DemoBacklogCounts(log=1), DemoBacklogCounts(lag=1), DemoBacklogCounts(parked=1)]
)
def test_anything_that_waits_has_not_settled(one: DemoBacklogCounts) -> None:
    assert not one.settled
    assert (one + DemoBacklogCounts(dead=1)).dead == 1


def test_a_dead_letter_does_not_wait() -> None:
    assert DemoBacklogCounts(dead=1).settled


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("source", ["wal", "message"])
def test_a_relay_that_reads_the_log_is_seen_to_be_done(
    tmp_path: Path, pg_database: str, monkeypatch: pytest.MonkeyPatch, source: Source
) -> None:
    from bothends.demo import app

    deployment = DemoDeployment(RUN, tmp_path, pg_database, relay_source=source)
    deployment.prepare()
    monkeypatch.setattr(app.orders.outbox, "_by_message", source == "message")
    monkeypatch.setattr(app.orders.outbox, "_groups", {})
    stop, reads = threading.Event(), threading.Event()
    broker = open_broker(deployment.broker_url)

    def observe(record: object) -> None:
        if isinstance(record, RelaySourceSwitchNotice) and record.source == source:
            reads.set()

    relay = Relay(
        deployment.store("orders"),
        broker,
        settings=RelaySettings(source=source, lease_s=3600),
        observe=observe,
        hooks=relay_hooks,
    )
    thread = threading.Thread(target=relay.run, args=(stop,))
    thread.start()
    try:
        assert reads.wait(HANG_S)
        place_all(iter(ORDERS), lambda: deployment.connect("orders"))
        marks: dict[str, str] = {}
        # Not sooner than everything is in the topic; that nothing was handled is all that is left.
        until(lambda: count_pending(deployment, marks) == DemoBacklogCounts(lag=3 * 40, log=source == "message"))
        assert sorted(ids(deployment).values()) == [1] * 40
    finally:
        stop.set()
        thread.join(HANG_S)
        broker.close()
    assert not thread.is_alive()
    deployment.remove()
    deployment.close()


@pytest.mark.needs("postgresql")
def test_a_message_waits_until_a_relay_is_done_with_its_place_in_the_log(
    tmp_path: Path, pg_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from bothends.demo import app

    deployment = DemoDeployment(RUN, tmp_path, pg_database, relay_source="message")
    deployment.prepare()
    monkeypatch.setattr(app.orders.outbox, "_by_message", True)
    monkeypatch.setattr(app.orders.outbox, "_groups", {})
    place_all(iter(ORDERS), lambda: deployment.connect("orders"))
    marks: dict[str, str] = {}

    def done(service: str, position: str) -> None:
        with deployment.connected(service) as db:
            db.execute(
                f'update "{deployment.schema_of(service)}".relay_log set position = %s where messages',  # type: ignore[arg-type]
                [position],
            )

    with deployment.connected("orders") as db:
        before = db.execute("select pg_current_wal_insert_lsn()::text").fetchone()[0]
    first = count_pending(deployment, marks)
    assert (first.outbox, first.settled, list(marks)) == (0, False, [deployment.schema_of("orders")])
    assert first.log > 40 * 100  # from the log's beginning on
    done("orders", before)
    with deployment.connected("orders") as db:
        db.execute("select pg_logical_emit_message(true, 'somebody', 'else')")
    assert 0 < count_pending(deployment, marks).log < first.log  # the mark stays where it was
    done("orders", marks[deployment.schema_of("orders")])
    second = count_pending(deployment, marks)  # nothing more comes to the payments: their place is noted
    assert (second.settled, list(marks)) == (False, [deployment.schema_of("orders"), deployment.schema_of("payments")])
    done("payments", "FFFFFFFF/0")
    assert count_pending(deployment, marks) == DemoBacklogCounts()
    assert not count_pending(deployment).settled  # without marks nobody knows
    deployment.remove()
    deployment.close()
