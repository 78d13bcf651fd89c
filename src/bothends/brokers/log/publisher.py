"""Publishes batches of records to a partitioned log."""

from __future__ import annotations

import itertools
import time
from collections import deque
from collections.abc import Sequence

from bothends.brokers.contract import BatchReport, Outgoing
from bothends.brokers.log.log import PublishFailureLogger, Records, not_sent
from bothends.errors import Blame, PublishError

_QUEUED_MAX = 100_000
_LOOK_AGAIN_S = 0.05
_TOGETHER = 2_000
"""The most records that one append combines from several batches. A single larger batch is not split."""


class LogPublisher:
    """Implements ``contract.Publisher`` for a partitioned log. ``send`` only queues a batch, and ``poll`` appends it. While the
    log cannot be reached, batches stay queued and unreported."""

    def __init__(self, log: Records) -> None:
        self._log: Records | None = log
        self._waiting: deque[tuple[int, Sequence[Outgoing]]] = deque()
        self._ended: list[BatchReport] = []
        self._queued = 0
        self._unreported = 0
        self._culprit: PublishError | None = None
        self._broken: PublishError | None = None
        self._failures = PublishFailureLogger()

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        log = self._open()
        if self._queued + len(records) > _QUEUED_MAX:
            # The queue is full. Try to append some of it first, and refuse the new batch only if that frees too little.
            self._write(log, _LOOK_AGAIN_S)
            if self._queued + len(records) > _QUEUED_MAX:
                raise PublishError(
                    f"no room for {len(records)} records: {self._queued} of at most {_QUEUED_MAX} wait for "
                    f"the log; send again later",
                    blame=Blame.BROKER,
                    reason="full",
                )
        self._waiting.append((batch, records))
        self._queued += len(records)
        self._unreported += len(records)

    def poll(self, timeout_s: float) -> list[BatchReport]:
        log = self._open()
        if self._waiting:
            began = time.monotonic()
            self._write(log, timeout_s)
            # Batches are left. A server that refuses connections answers at once, so without this pause the caller would retry
            # in a tight loop.
            if self._waiting:
                time.sleep(max(0.0, min(_LOOK_AGAIN_S, began + timeout_s - time.monotonic())))
        ended, self._ended = self._ended, []
        self._unreported = self._queued
        return ended

    def _write(self, log: Records, timeout_s: float) -> None:
        """Appends the queued batches until ``timeout_s`` is over: several at once if they are small, or one by one after the
        log has refused a record. The batches that are confirmed by then are reported, so that a slow log still makes
        progress."""
        deadline = time.monotonic() + timeout_s
        one_by_one = False
        try:
            while self._waiting:
                count = 1 if one_by_one or self._culprit else self._count_together()
                # The batches stay in the queue during the append. If it raises, the outcome is unknown, and the next poll
                # appends the same records again.
                records = [record for _, batch in itertools.islice(self._waiting, count) for record in batch]
                cause = self._culprit
                if cause is None:
                    failures = log.append(records, max(0.0, deadline - time.monotonic()))
                    self._failures.succeeded()
                    # The failures are indexes into several combined batches, but each batch needs its own report. Append the
                    # batches again one by one, so that those before the refused record are still confirmed.
                    if failures and count > 1:
                        one_by_one = True
                        continue
                    self._culprit = next((f for f in failures.values() if f.reason != "not_sent"), None)
                else:
                    # An earlier record was refused. Fail all later batches without sending them, or a later record of the same
                    # key would overtake it.
                    failures = {index: not_sent(cause) for index in range(len(records))}
                for _ in range(count):
                    self._end(failures)
                if cause is None and time.monotonic() >= deadline:
                    return
        except PublishError as error:
            self._failures.failed(error)
            # An immediate retry would fail again at once. Mark the publisher as broken, so that the relay pauses
            # before it retries. After any other error the batches stay queued for the next poll.
            if error.lasts or error.reason == "disk_full":
                self._broken = error
                self._waiting.clear()
                self._queued = 0

    def _count_together(self) -> int:
        """Returns how many batches, from the first one on, have at most ``_TOGETHER`` records in all; at least 1."""
        sizes = itertools.accumulate(len(records) for _, records in self._waiting)
        return max(1, sum(1 for _ in itertools.takewhile(lambda size: size <= _TOGETHER, sizes)))

    def _end(self, failures: dict[int, PublishError]) -> None:
        batch, records = self._waiting.popleft()
        self._queued -= len(records)
        self._ended.append(BatchReport(batch, failures))

    def pending(self) -> int:
        return self._unreported

    def broken(self) -> PublishError | None:
        return self._broken

    def abandon(self) -> None:
        log, self._log = self._log, None
        self._waiting.clear()
        self._ended.clear()
        self._queued = self._unreported = 0
        if log is not None:
            log.close()

    def close(self, timeout_s: float) -> list[BatchReport]:
        if self._log is None:
            return []
        reports = self.poll(timeout_s)
        self.abandon()
        return reports

    def _open(self) -> Records:
        if self._log is None:
            raise PublishError("this publisher is closed; ask the broker for a new one", blame=Blame.BROKER, reason="closed")
        return self._log
