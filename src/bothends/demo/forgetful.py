"""A relay that dies after the broker has confirmed a batch, and before the relay has stored its cursor.

    python -m bothends.demo.forgetful SERVICE

It is the real relay with a changed broker: instead of passing on the first confirmation, its publisher kills the process
with SIGKILL. It prints how many records were confirmed.
"""

import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bothends.brokers.contract import BatchReport, Broker, Outgoing, Publisher
from bothends.demo.processes import DemoProcess, start_self_killing_process

PATIENCE_S = 45.0
"""Seconds after which the relay is stopped if it has had no event to publish."""


class CrashOnConfirmPublisher:
    """Wraps a publisher, and kills its own process as soon as the broker confirms a batch."""

    def __init__(self, real: Publisher) -> None:
        self._real = real
        self._sizes: dict[int, int] = {}

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        self._real.send(batch, records)
        self._sizes[batch] = len(records)

    def poll(self, timeout_s: float) -> list[BatchReport]:
        reports = self._real.poll(timeout_s)
        for report in reports:
            if not report.failures and self._sizes.get(report.batch):
                os.write(1, f"{self._sizes[report.batch]}\n".encode())
                os.kill(os.getpid(), signal.SIGKILL)
        return reports

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


class CrashOnConfirmBroker:
    """Wraps a broker so that its publishers kill the process at the first confirmation."""

    def __init__(self, real: Broker) -> None:
        self._real = real

    def publisher(self, name: str) -> CrashOnConfirmPublisher:
        return CrashOnConfirmPublisher(self._real.publisher(name))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


class DemoRelayCrashFault:
    """A demo fault that replaces a service's relays with one that dies before it records a confirmed batch, so the batch is
    published again. ``close`` restarts the ordinary relays."""

    def __init__(self, service: str, relays: Sequence[DemoProcess], environ: Mapping[str, str], folder: Path) -> None:
        self._service = service
        self._relays = relays
        self._environ = environ
        self._folder = folder
        self._until = math.inf
        self._process: subprocess.Popen[str] | None = None
        for relay in relays:
            relay.begin_stop()

    def ended(self) -> bool:
        if self._process is None and all([relay.has_stopped() for relay in self._relays]):
            self._process = start_self_killing_process("forgetful", self._service, self._environ, self._folder)
            self._until = time.monotonic() + PATIENCE_S
        return (self._process is not None and self._process.poll() is not None) or time.monotonic() > self._until

    def close(self, *, go_on: bool = True) -> int:
        """Ends the process if it still runs. Returns the number of records whose confirmation it lost. With ``go_on``,
        starts the relays again."""
        output = ""
        if self._process is not None:
            self._process.kill()
            output, _ = self._process.communicate()
        if go_on:
            for relay in self._relays:
                relay.start()
        return int(output) if output.strip().isdecimal() else 0


def main() -> None:
    from bothends.base.config.resolving import need_broker
    from bothends.brokers import open_broker
    from bothends.engine.relay import Relay
    from bothends.engine.relay.settings import RelaySettings
    from bothends.features import wiring
    from bothends.service.application import load
    from bothends.stores import open_store

    outbox = load("bothends.demo.app").outboxes(sys.argv[1])[0]
    broker: Any = CrashOnConfirmBroker(open_broker(need_broker(outbox.settings)))
    settings = RelaySettings(lease_s=outbox.settings.lease_s, source=outbox.source)
    relay = Relay(open_store(outbox.url, outbox.schema), broker, settings=settings, name="forgetful", hooks=wiring.relay_hooks)
    relay.run(threading.Event())


if __name__ == "__main__":
    main()
