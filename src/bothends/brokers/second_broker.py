"""Lets a relay publish some records of an outbox to a second broker, such as Celery's, and all others to the service's own."""

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from bothends.brokers.contract import BatchReport, Checked, Outgoing, Publisher
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, PublishError

_ALTERNATE_S = 0.002
"""How long a poll waits for one publisher while the other has records pending too."""


class SecondBroker(Protocol):
    """A broker that bothends only publishes to. Its records have no key, so they need no order.

    Its publisher reports each failure with blame ``TOPIC`` or ``MESSAGE``, also if the whole broker is down. The relay then
    holds those records, and goes on publishing the service's events.
    """

    name: str
    """One lower-case word, which is stored in the database."""
    batch_max: int
    """The most records that its publisher can confirm well within the relay's ``silence_s``."""

    def masked_url(self) -> str: ...

    def has_topic(self, topic: str) -> bool: ...

    def takes(self, record: Outgoing) -> bool: ...

    def publisher(self) -> Publisher: ...

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        """Does the broker's own work on a thread beside the relay, until ``stop`` is set."""
        ...

    def risks(self) -> list[ConfigurationRisk]:
        """Connects to the broker, and returns what ``doctor`` should report."""
        ...


@dataclass
class _DividedBatch:
    """A batch whose records went to one or both publishers, with the failures that they have reported so far."""

    number: int
    parts_pending: int = 0
    failures: dict[int, PublishError] = field(default_factory=dict)


class _BatchPartSender:
    """Sends parts of batches through one publisher, which is opened at its first record and numbers its own batches."""

    def __init__(self, open_publisher: Callable[[], Publisher]) -> None:
        self._open_publisher = open_publisher
        self._last_number = 0
        self.publisher: Publisher | None = None
        self.pending: dict[int, tuple[_DividedBatch, list[int]]] = {}
        """For each part in flight, its batch and the indexes of its records in that batch."""
        self.has_failed = False

    def send(self, batch: _DividedBatch, records: Sequence[Outgoing], indexes: list[int]) -> None:
        if not indexes:
            return
        self.publisher = self.publisher or self._open_publisher()
        self.publisher.send(self._last_number + 1, Checked(records[index] for index in indexes))
        self._last_number += 1
        self.pending[self._last_number] = (batch, indexes)
        batch.parts_pending += 1

    def finish(self, reports: Sequence[BatchReport]) -> list[BatchReport]:
        """Records the reports of parts, and returns a report for each batch that has no other part pending."""
        finished = []
        for report in reports:
            batch, indexes = self.pending.pop(report.batch)
            batch.failures |= {indexes[index]: error for index, error in report.failures.items()}
            batch.parts_pending -= 1
            self.has_failed = self.has_failed or bool(report.failures)
            if not batch.parts_pending:
                finished.append(BatchReport(batch.number, batch.failures))
        return finished


class TwoBrokerPublisher:
    """A ``Publisher`` that divides each batch between the service's broker and the second one."""

    def __init__(self, open_first: Callable[[], Publisher], second: SecondBroker) -> None:
        self._takes = second.takes
        self._first = _BatchPartSender(open_first)
        self._second = _BatchPartSender(second.publisher)
        self._sizes: dict[int, int] = {}

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        # The first broker has refused an event, but the relay does not know yet, because the other part of that batch is still
        # pending. Sending more now could let a later event of the same key overtake the refused one.
        if self._first.has_failed:
            raise PublishError("a failure has not been reported yet", blame=Blame.BROKER, reason="full")
        for_first: list[int] = []
        for_second: list[int] = []
        for index, record in enumerate(records):
            (for_second if self._takes(record) else for_first).append(index)
        divided = _DividedBatch(batch)
        self._first.send(divided, records, for_first)  # only this one can refuse the batch, so nothing is queued then
        self._second.send(divided, records, for_second)
        self._sizes[batch] = len(records)

    def poll(self, timeout_s: float) -> list[BatchReport]:
        waiting = [(sender, sender.publisher) for sender in (self._first, self._second) if sender.publisher and sender.pending]
        wait_s = timeout_s if len(waiting) == 1 else min(timeout_s, _ALTERNATE_S)
        reports = [report for sender, publisher in waiting for report in sender.finish(publisher.poll(wait_s))]
        for report in reports:
            del self._sizes[report.batch]
        return reports

    def pending(self) -> int:
        return sum(self._sizes.values())

    def broken(self) -> PublishError | None:
        return None if self._first.publisher is None else self._first.publisher.broken()

    def abandon(self) -> None:
        for sender in (self._first, self._second):
            if sender.publisher is not None:
                sender.publisher.abandon()

    def close(self, timeout_s: float) -> list[BatchReport]:
        opened = [(sender, sender.publisher) for sender in (self._first, self._second) if sender.publisher]
        return [report for sender, publisher in opened for report in sender.finish(publisher.close(timeout_s / len(opened)))]
