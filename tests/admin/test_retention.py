"""``health`` warns before the broker deletes messages that a consumer has not read."""

import time
from contextlib import closing
from types import SimpleNamespace

import pytest

from bothends import Service
from bothends.admin import status
from bothends.admin.console import AdminSession
from bothends.admin.health import findings
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.core.retention import TopicRetention
from bothends.features.wiring import status_hooks
from bothends.message import RecordPosition
from bothends.service.application import of
from tests.waiting import HANG_S


@pytest.mark.parametrize("cause", ["limit", "slow handler"])
def test_any_lag_is_reported_at_half_of_the_retention(shelf, tmp_path, monkeypatch, cause):
    def kinds_after(hours):
        monkeypatch.setattr("bothends.admin.lag.time", SimpleNamespace(time=lambda: time.time() + hours * 3600))
        return [one.kind for one in findings(status.read(console, None, status_hooks()), status_hooks())]

    if cause == "limit":
        shelf.parked("m1")
        shelf.sql("update {s}.parked set reason = 'waiting'")
    else:
        shelf.inbox("m1", "p")
    shelf.sql("update {s}.consumers set started_at = {ago:day_s}, seen_at = {in:day_s}", day_s=86_400)
    url = f"embedded:///{tmp_path}/log.db"
    service = Service("inventory", database=shelf.store.url, broker=url)
    with closing(open_broker(url)) as broker, closing(AdminSession(of(service))) as console:
        monkeypatch.setattr(type(broker), "window", lambda broker, topic: TopicRetention(topic, 86_400))
        broker.create_topic("orders.events", 1)
        publisher = broker.publisher("test")
        publisher.send(1, [Outgoing("orders.events", b"k", b"{}", [])])
        publisher.close(HANG_S)
        assert kinds_after(11) == []
        assert kinds_after(13) == ["backlog_old"]
        if cause == "limit":  # the worker does not fetch, so it cannot notice the loss
            console.broker(service).set_position("inventory.stock", RecordPosition("orders.events", 0, 0))
            broker.trim("orders.events", partition=0, before=1)
            assert kinds_after(25) == ["position_lost"]
