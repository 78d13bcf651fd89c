"""Keeps the limits of the adapters out of the way of tests that are not about them, and notices what hangs instead."""

import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any

import pytest

from bothends.brokers.kafka.client import CONSUMER_DEFAULTS
from tests.waiting import HANG_S

LONG_S = 2 * HANG_S
"""A lease, session or timeout that must not run out: whatever waits for its end hangs."""
_LIMITS = (
    "time_limit.POLL_S",
    "log.groups.LEASE_S",
    "log.group_membership._STORED_S",
    "log.group_membership._LEAVE_S",
    "log.broker.LEASE_S",
    "database_listener._WAIT_S",
    "embedded.LEASE_S",
    "embedded._OPEN_TIMEOUT_S",
    "redis.client.ANSWER_S",
    "rabbitmq.connection.ANSWER_S",
    "rabbitmq.reading.ANSWER_S",
    "rabbitmq.records._DECLARE_S",
    "kafka.REQUEST_S",
    "kafka._GROUP_EMPTY_S",
    "kafka.positions._REQUEST_S",
    "kafka.records._FETCH_S",
    "kafka.subscription._ANSWER_S",
    "kafka.subscription._CLOSE_S",
    "rabbitmq.topics._BEING_WRITTEN_S",
    "rabbitmq.topics._WRITTEN_S",
)
_PAUSES = {
    "log.groups.SqlConsumerGroupStore.beat_s": 0.1,
    "log.group_membership.GroupMembership.beat_s": 0.05,
    "log.topic_watcher.LOOK_AGAIN_S": 0.03,
    "kafka.positions._OTHERS_S": 0.2,  # members that one thread polls in turn wait for each other in vain
}


def be_patient(patch: pytest.MonkeyPatch) -> None:
    """No lease, session or request runs out, and members hear of each other soon."""
    for name, seconds in (dict.fromkeys(_LIMITS, LONG_S) | _PAUSES).items():
        patch.setattr(f"bothends.brokers.{name}", seconds)
    patch.setattr("bothends.stores.postgresql.log_tables.ANSWER_S", LONG_S)
    patch.setitem(CONSUMER_DEFAULTS, "session.timeout.ms", int(LONG_S * 1000))
    patch.setitem(CONSUMER_DEFAULTS, "heartbeat.interval.ms", 100)


def returned[T](call: Callable[[], T]) -> T:
    """Returns or raises what ``call`` does, and fails if it hangs."""
    outcome: Future[T] = Future()

    def run() -> None:
        try:
            outcome.set_result(call())
        except BaseException as error:
            outcome.set_exception(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(HANG_S)
    assert outcome.done(), f"{call} hangs"
    return outcome.result()


@contextmanager
def running(command: list[str], **options: Any) -> Iterator[Any]:
    """Yields a process whose output can be read as text, and kills it at the end of the block."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()
