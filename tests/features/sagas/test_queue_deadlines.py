"""How long a deadline waits on queues, with the real constants, a stand-in for the worker, and a clock of the test's."""

from contextlib import nullcontext
from types import SimpleNamespace as Stub

import pytest

from bothends.features.sagas import deadlines


@pytest.mark.parametrize(
    ("is_reading", "is_idle", "lease_s", "waits_s"),
    [(True, True, 15, 75), (True, True, 300, 600), (True, False, None, 3600), (False, True, 15, None)],
)
def test_only_time_in_which_the_worker_reads_counts(monkeypatch, is_reading, is_idle, lease_s, waits_s):
    lock = nullcontext(Stub(is_reading=lambda: is_reading))
    worker = Stub(idle_loop_count=0, group="trips", consumer=Stub(topics=["trips"]), in_flight_lock=lock)
    broker = Stub(features=Stub(positions=False), queues=Stub(state=lambda group, topic: Stub(oldest_s=None, lease_s=lease_s)))
    watch = deadlines._SagaConsumerProgress(worker, "trips", broker)
    clock = Stub()
    monkeypatch.setattr(deadlines, "time", clock)

    def may_fire(second):
        clock.monotonic = lambda: second
        worker.idle_loop_count += is_idle
        return watch.read_until_s(1000 + second) >= 1000

    assert next(filter(may_fire, range(0, 8000, 5)), None) == waits_s
