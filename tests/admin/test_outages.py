"""What operators are told while a handler waits for another system."""

import time
from contextlib import closing
from types import SimpleNamespace

from bothends import Service
from bothends.admin import metrics, status
from bothends.admin.console import AdminSession
from bothends.admin.health import findings
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.core.retention import TopicRetention
from bothends.features.outages.status_hooks import describe_outage
from bothends.features.wiring import status_hooks
from bothends.service.application import of
from bothends.stores.outages import outage_rows
from bothends.stores.outages.circuit import CircuitBreakerRecord, CircuitState
from tests.waiting import HANG_S


def add_outage(shelf, state, age_s):
    number = shelf.consumer()
    now_s = shelf.run(outage_rows.read(shelf.admin, number)).now_s
    circuit = CircuitBreakerRecord(1, now_s - age_s, now_s + 20, state, system="stripe", keys=("k",))
    shelf.sql("delete from {s}.outages")
    shelf.run(outage_rows.write(shelf.admin, number, "order.placed", circuit, None))


def test_health_names_the_wait_and_warns_before_the_retention_ends_it(shelf, tmp_path, monkeypatch):
    def kinds_after(hours):
        monkeypatch.setattr("bothends.admin.lag.time", SimpleNamespace(time=lambda: time.time() + hours * 3600))
        return [one.kind for one in findings(status.read(console, None, status_hooks()), status_hooks())]

    url = f"embedded:///{tmp_path}/log.db"
    add_outage(shelf, CircuitState.CLOSED, 0)
    shelf.sql("update {s}.consumers set started_at = {ago:day_s}, seen_at = {in:day_s}", day_s=86_400)
    service = Service("inventory", database=shelf.store.url, broker=url)
    with closing(open_broker(url)) as broker, closing(AdminSession(of(service))) as console:
        monkeypatch.setattr(type(broker), "window", lambda broker, topic: TopicRetention(topic, 86_400))
        broker.create_topic("orders.events", 1)
        publisher = broker.publisher("test")
        publisher.send(1, [Outgoing("orders.events", b"k", b"{}", [])])
        publisher.close(HANG_S)
        assert kinds_after(0) == []
        add_outage(shelf, CircuitState.OPEN, 600)
        assert kinds_after(0) == [], "its messages were withdrawn, dropped or cancelled"
        assert kinds_after(11) == ["stalled"], "workers would have parked that record"
        shelf.parked("w1", b"k1")
        shelf.sql("update {s}.parked set reason = 'waiting'")
        add_outage(shelf, CircuitState.CLOSED, 0)
        assert kinds_after(0) == []
        add_outage(shelf, CircuitState.CLOSED, 61)
        assert kinds_after(0) == ["system_unavailable"]
        add_outage(shelf, CircuitState.OPEN, 600)
        assert kinds_after(11) == ["system_unavailable"], "it is no stall"
        assert kinds_after(13) == ["backlog_old", "system_unavailable"]
        gauges = metrics.gauges(console, status.read(console, None, status_hooks()), status_hooks())
        assert gauges["outage_age_seconds", "inventory.stock", "order.placed", "stripe"][0] >= 600


def test_a_try_that_no_worker_makes_is_not_promised():
    outage = {"name": "order.placed", "system": "stripe", "state": "probing", "age_s": 500.0, "next_try_s": 0.0, "values": []}
    assert describe_outage(outage).endswith("a probe is running, or is waiting for a worker")
