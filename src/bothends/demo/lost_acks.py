"""Makes a queue consumer lose acknowledgements: a worker handles messages, and dies before it acknowledges any.

    python -m bothends.demo.lost_acks CONSUMER

It is the real worker with a patched subscription. It prints how many acknowledgements it dropped; the leases of those
messages then expire.
"""

from __future__ import annotations

import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Any

from bothends.brokers.contract import Broker, Subscription, queues_for
from bothends.demo.deployment import DemoDeployment
from bothends.demo.processes import DemoProcess, start_self_killing_process
from bothends.message import RecordPosition

PATIENCE_S = 45.0
"""Seconds after which the worker is stopped if it has had no message to handle."""


class _OverridingProxy:
    """A proxy for the object ``real``, with some attributes overridden."""

    def __init__(self, real: object, **changes: object) -> None:
        vars(self).update(changes, _real=real)

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self)["_real"], name)


def _die(positions: Sequence[RecordPosition]) -> None:
    os.write(1, f"{len(positions)}\n".encode())
    os.kill(os.getpid(), signal.SIGKILL)


def _without_settlements(broker: Broker, topic: str) -> Any:
    queues = queues_for(broker, topic)
    assert queues is not None

    def subscribe(*arguments: Any, **named: Any) -> Any:
        real: Subscription = queues.subscribe(*arguments, **named)
        return _OverridingProxy(real, ack=_die)

    return _OverridingProxy(broker, queues=_OverridingProxy(queues, subscribe=subscribe))


class DemoCrashBeforeAckFault:
    """A demo fault for queue brokers: stops a consumer's workers, runs a worker that dies before it acknowledges, and restarts
    them. It has the same interface as ``DemoPositionRewindFault``."""

    def __init__(self, deployment: DemoDeployment, consumer: str, workers: DemoProcess, environ: Mapping[str, str]) -> None:
        self._folder = deployment.folder
        self._consumer = consumer
        self._workers = workers
        self._environ = environ
        self._until = math.inf
        self._process: subprocess.Popen[str] | None = None
        self.forgotten = 0
        self.how = ""
        workers.begin_stop()

    def ended(self) -> bool:
        if self._process is None and self._workers.has_stopped():
            self._process = start_self_killing_process("lost_acks", self._consumer, self._environ, self._folder)
            self._until = time.monotonic() + PATIENCE_S
        if (self._process is None or self._process.poll() is None) and time.monotonic() < self._until:
            return False
        self.close()
        if self.forgotten:
            self.how = f"{self._consumer} lost {self.forgotten} acknowledgements, so the messages' leases will expire"
        else:
            self.how = f"{self._consumer} had no acknowledgements to lose"
        self._workers.start()
        return True

    def close(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            self.forgotten = int(process.communicate()[0].strip() or 0)


def main() -> None:
    from bothends.base.config.resolving import need_broker, need_database
    from bothends.brokers import open_broker
    from bothends.engine.worker import Worker
    from bothends.features import wiring
    from bothends.service.application import load
    from bothends.stores import open_store

    app = load("bothends.demo.app")
    consumer = next(declared for declared in app.declared() if declared.name == sys.argv[1])
    settings = app.settings[consumer.service.name]
    store = open_store(need_database(settings), consumer.service.schema)
    broker = _without_settlements(open_broker(need_broker(settings)).grouped(store), consumer.topics[0])
    by_message = settings.relay_source == "message"
    worker = Worker(consumer, store, broker, prefix=settings.group_prefix, by_message=by_message, features=wiring)
    worker.run(threading.Event(), threading.Event())


if __name__ == "__main__":
    main()
