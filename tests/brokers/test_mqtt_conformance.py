"""Mosquitto under the suite that is shipped to users."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.stores import Store
from bothends.testing.conformance.queue_brokers import QueueConformance
from tests.brokers.basics import slow_except_queue_basics
from tests.brokers.mosquitto import be_patient_with_mqtt, plain


@slow_except_queue_basics
class TestMqtt(QueueConformance):
    """``queue:FILTER`` keeps order and is no queue of another program, so test_mqtt.py has its tests."""

    lease_s = 1.0

    @pytest.fixture
    def broker(self, mqtt_url: str, groups_store: Store, monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
        be_patient_with_mqtt(monkeypatch)
        with closing(open_broker(mqtt_url, probe=0, lease_s=3_600)) as broker:
            yield broker.grouped(groups_store)

    @pytest.fixture
    def hasty(self, broker: Broker, groups_store: Store, monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
        monkeypatch.setattr("bothends.brokers.log.groups.LEASE_S", 1.0)
        with closing(open_broker(broker.url, lease_s=1)) as hasty:
            yield hasty.grouped(groups_store)

    def write(self, broker: Broker, topic: str, bodies: Sequence[bytes]) -> None:
        with plain(broker.url) as program:
            for body in bodies:
                program.publish(f"{topic}/0", body)
