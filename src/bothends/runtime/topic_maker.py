"""Creates topics and queues before relays and workers begin, and waits for a broker that is unreachable.

No relay or worker of the process begins until all brokers of the application have responded, so retries wait too.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.core.thread_context import Suspension, empty_context
from bothends.errors import Blame, PublishError, StoreUnavailable
from bothends.runtime.threads import Run
from bothends.telemetry import outages

_AGAIN_S, _LOOK_S = 1.0, 0.02
_USER = "create_topics"
_TOPIC_AWAY = frozenset({"no_leader", "slow_metadata", "unknown_partition"})
"""Error reasons that point at a topic, but also occur while a node of the broker is starting."""


class StartupTopicCreator:
    """Creates topics and queues at start-up. Each of ``steps`` is a broker's URL, and an idempotent function that creates
    something there."""

    def __init__(self, steps: Sequence[tuple[str, Callable[[Broker], object]]]) -> None:
        self._steps = steps
        self.made = threading.Event()

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        """Creates the topics and queues, retrying during an outage and raising any other error. A separate thread calls the
        brokers, so that an unresponsive broker does not delay a stop."""
        outcome: Future[None] = Future()

        def make() -> None:
            try:
                for url, create in self._steps:
                    _patiently(url, create, stop)
            except BaseException as error:
                outcome.set_exception(error)
            else:
                outcome.set_result(None)

        threading.Thread(target=make, name="bothends-topic", daemon=True, **empty_context()).start()
        while not stop.wait(_LOOK_S):
            if outcome.done() and not stop.is_set():
                outcome.result()
                self.made.set()
                ready.set()
                stop.wait()

    def before(self, run: Run) -> Run:
        """Wraps a component's ``run`` function so that it waits until all topics and queues are created."""

        def delayed(stop: threading.Event, ready: threading.Event) -> Iterator[Suspension] | None:
            while not self.made.wait(_LOOK_S):
                if stop.is_set():
                    return None
            return run(stop, ready)

        return delayed


def _patiently(url: str, create: Callable[[Broker], object], stop: threading.Event) -> None:
    with closing(open_broker(url)) as broker:
        while not stop.is_set():
            try:
                create(broker)
            except (PublishError, StoreUnavailable) as error:
                away = isinstance(error, PublishError) and error.reason in _TOPIC_AWAY
                if not away and error.blame not in (Blame.BROKER, Blame.DATABASE):
                    raise
                if not stop.is_set():  # else the end of the process may have closed the client
                    outages.lost(broker.url, _USER, error)
                stop.wait(_AGAIN_S)
            else:
                outages.back(broker.url, _USER)
                return
