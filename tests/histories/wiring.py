"""Connects the product in this process with a history: its settings, what it publishes, and what it logs."""

import logging
import os
import random

from bothends.base.system.runtime_dir import directory
from bothends.brokers.log.broker import LogBroker
from bothends.brokers.queue.broker import QueueBroker
from bothends.demo.lossy_relay import DemoLossyPublisher
from bothends.features.lost_events import verifier
from bothends.runtime import assembly
from tests.histories import application, commands

_SETTINGS = {
    "BOTHENDS_APP": application.MODULE,
    "BOTHENDS_PARTITIONS": "2",
    "BOTHENDS_LEASE_S": "60",  # longer than a few ticks
    "BOTHENDS_LOG_COUNTS_S": "0",
    "BOTHENDS_PURGE_INTERVAL_S": "300",
    "BOTHENDS_RUNTIME_DIR": os.devnull,  # no socket wakes a relay, so it only polls
}
_LINE_MAX = 300


def connect(*, ledger, note, crashed):
    """``ledger`` decides which records a broker loses, and learns which it has confirmed. ``note`` gets each warning of
    the log, and ``crashed`` each error that the product takes for its own."""
    for name in [name for name in os.environ if name.startswith("BOTHENDS_")]:
        del os.environ[name]
    os.environ.update(_SETTINGS)
    os.chdir("/")  # where no file has settings
    assembly.directory = lambda _: directory(None)  # workers need a real one
    # Any pause takes a whole tick. With two in each round, the rounds would be too far apart to count quiet time on queues.
    verifier._REST_EACH_S = 0.0
    random.seed(0)
    commands.speed_up()
    for kind in (LogBroker, QueueBroker):
        kind.publisher = _watched(kind.publisher, ledger)
    log = logging.getLogger("bothends")
    log.handlers = [_Listener(note, crashed)]
    log.propagate = False
    log.setLevel(logging.WARNING)


def _watched(publisher, ledger):
    return lambda broker, name: _PromptPublisher(publisher(broker, name), ledger)


class _PromptPublisher(DemoLossyPublisher):
    """Always waits for the broker's answer. A relay that looked for it a tick later would take the broker for silent."""

    def __init__(self, real, ledger):
        super().__init__(real, ledger.loses)
        self._ledger, self._unanswered = ledger, {}

    def send(self, batch, records):
        self._unanswered[batch] = [(record, self._ledger.loses(record)) for record in records]
        super().send(batch, records)

    def poll(self, timeout_s):
        return self._noted(super().poll(max(timeout_s, 0.001)))

    def close(self, timeout_s):
        return self._noted(super().close(timeout_s))

    def _noted(self, reports):
        for report in reports:
            for index, (record, is_lost) in enumerate(self._unanswered.pop(report.batch)):
                if index not in report.failures:
                    self._ledger.confirmed(record, is_lost=is_lost)
        return reports


class _Listener(logging.Handler):
    def __init__(self, note, crashed):
        super().__init__()
        self._note, self._crashed = note, crashed

    def emit(self, record):
        self._note(f"log: {record.getMessage()}"[:_LINE_MAX])
        if record.levelno >= logging.CRITICAL:
            self._crashed(self.format(record))
