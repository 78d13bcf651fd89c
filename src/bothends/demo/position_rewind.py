"""Makes a consumer lose acknowledgements: stops its workers, moves its stored position back, and starts them again.

It works in small steps, so that the rest of the run, including other faults, goes on meanwhile.
"""

from __future__ import annotations

import math
import time

from bothends.demo import names
from bothends.demo.deployment import DemoDeployment
from bothends.demo.processes import DemoProcess
from bothends.errors import BothendsError
from bothends.message import RecordPosition

PATIENCE_S = 30.0
"""Seconds to wait for the consumer group to be empty, which it must be before its position can be moved. Kafka notices a dead
member after 6 s."""
_AGAIN_S = 0.25


class PositionRewindFault:
    """A demo fault that makes a consumer lose acknowledgements, by stopping its workers and moving its position back.

    Call ``ended()`` until it returns True; each call does the next step. Then ``forgotten`` is the number of lost
    acknowledgements, and ``how`` describes the result.
    """

    def __init__(self, deployment: DemoDeployment, consumer: str, size: int, workers: DemoProcess) -> None:
        self._deployment = deployment
        self._consumer = consumer
        self._size = size
        self._workers = workers
        self._until = math.inf
        self._again_at = 0.0
        self.forgotten = 0
        self.how = ""
        workers.begin_stop()

    def ended(self) -> bool:
        now = time.monotonic()
        if not self._workers.has_stopped() or now < self._again_at:
            return False
        self._until = min(self._until, now + PATIENCE_S)
        try:
            self._rewind()
        except BothendsError as error:
            if now < self._until:
                self._again_at = now + _AGAIN_S
                return False
            self.how = f"{self._consumer} could not lose acknowledgements: {error}"
        self._workers.start()
        return True

    def _rewind(self) -> None:
        deployment = self._deployment
        consumer = self._consumer
        broker = deployment.broker_of(consumer)
        group = deployment.groups[consumer]
        topic = deployment.topics[names.CONSUMERS[consumer]]
        lag = max(broker.lag(group, [topic]), key=lambda lag: lag.position - lag.low)
        to = lag.back(lag.position, self._size)
        if lag.position <= to:
            self.how = f"{consumer} had no acknowledgements to lose"
            return
        broker.set_position(group, RecordPosition(topic, lag.partition, to))
        self.forgotten = lag._replace(position=to).unread - lag.unread
        self.how = f"{consumer} lost {self.forgotten} acknowledgements (partition {lag.partition}: {lag.position} -> {to})"
