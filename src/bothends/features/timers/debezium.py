"""Fires the timers of an outbox that Debezium publishes, beside the workers of a process, since no relay runs there."""

from __future__ import annotations

import threading
import time
from contextlib import closing
from functools import partial

from bothends.errors import StoreUnavailable
from bothends.features.timers.firing import DueTimerFirer
from bothends.stores import Store
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.faults import fault_of
from bothends.stores.steps import run
from bothends.stores.troubles import OUTBOX, PermanentErrorReporter


class DebeziumTimerFiringLoop:
    """Fires the due timers of an outbox that Debezium publishes. It looks for timers as often as a relay would renew a lease of
    ``lease_s``. ``connect`` lends a connection for each iteration."""

    def __init__(self, store: Store, connect: ConnectionFactory, lease_s: float) -> None:
        self._url = store.url
        self._connect = connect
        self._probe_every_s = lease_s / 4
        self._firing = DueTimerFirer(store.timers, lease_s)
        self._refusals = PermanentErrorReporter(store, OUTBOX, "timers", "the firing of timers", connect)

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        ready.set()
        wait_s = 0.0
        while not stop.wait(wait_s):
            wait_s = self._probe_every_s
            try:
                self._fire_or_probe()
            except Exception as error:
                if not isinstance(error, StoreUnavailable) and fault_of(error) is None:
                    raise
                self._refusals.failed(self._url, error)
            else:
                self._refusals.succeeded()
                wait_s = max(0.0, min(wait_s, self._firing.schedule.fire_at - time.monotonic()))

    def _fire_or_probe(self) -> None:
        with closing(self._connect(name="bothends timers")) as connection:
            if time.monotonic() >= self._firing.schedule.fire_at:
                self._firing.fire_batch(partial(run, executor=connection))
            else:
                self._firing.probe(partial(run, executor=connection))
