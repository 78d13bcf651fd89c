"""A message that needs no run passes every gate."""

from __future__ import annotations

from dataclasses import replace

import pytest

from bothends.engine.handling.transactions.delivery import ParkInWaitQueueDecision
from bothends.engine.handling.transactions.gates import AdmissionGate
from tests.features.requests.test_expired_requests import Cancel

pytestmark = pytest.mark.slow


class Closed(AdmissionGate):
    def set_aside(self, config, deliveries):
        for delivery in deliveries:
            delivery.waiting = ParkInWaitQueueDecision("closed")
        yield from ()


@pytest.mark.parametrize("effects", [False, True])
def test_an_expired_request_passes_a_closed_gate(desk, effects):
    ran = []
    desk.declare(lambda _, ctx: ran.append(ctx.message.id), event=Cancel, effects=effects)
    desk._config = replace(desk.config, gates=[Closed()])
    records = [
        desk.record(id, id, type="order.cancel", version=1, headers=[("ce_deadline", b"%d-01-01T00:00:00Z" % year)])
        for id, year in [("late", 2020), ("timely", 2030), ("later", 2020)]
    ]
    assert (desk.deliver(*records), ran) == (["processed", "parked", "processed"], [])


@pytest.mark.parametrize("effects", [False, True])
def test_a_cancelled_message_passes_a_closed_gate_and_is_no_run(desk, effects):
    ran, settled, cancelled = [], [], {"early"}
    desk.declare(lambda _, ctx: ran.append(ctx.message.id), effects=effects)
    [handler] = desk.consumer.handlers.values()
    substitute = replace(handler, function=lambda _, ctx: settled.append(ctx.message.id), effects=False, skips_run=True)

    def find_cancelled(admin, messages):
        yield from ()
        return {(one.source, one.id): substitute for one in messages if one.id in cancelled}

    desk.consumer.find_cancelled = find_cancelled
    desk._config = replace(desk.config, gates=[Closed()])
    assert desk.deliver(desk.record("early", "a"), desk.record("parked", "b")) == ["ignored", "parked"]
    cancelled.add("parked")
    desk.sql(f"update {desk.table('blocked_keys')} set next_at = since returning key")
    assert desk.retry_keys() == [("parked", "ignored")]
    assert desk.deliver(desk.record("early", "a")) == ["duplicate"]
    assert (ran, settled) == ([], ["early", "parked"])
