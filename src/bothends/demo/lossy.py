"""A publisher that confirms some records without delivering them, to simulate a broker that loses data."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from bothends.brokers.contract import BatchReport, Outgoing, Publisher


class LossyPublisher:
    """Wraps a publisher: drops the records for which ``loses`` returns True, but reports them as confirmed."""

    def __init__(self, real: Publisher, loses: Callable[[Outgoing], bool]) -> None:
        self._real = real
        self._loses = loses
        self._sent = 0
        self._batches: dict[int, tuple[int, list[int]]] = {}
        """Maps the real publisher's batch number to the caller's batch number and the original indexes of the records sent."""
        self._lost: list[BatchReport] = []
        """Pending reports for batches whose records were all dropped."""

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        left = [index for index, record in enumerate(records) if not self._loses(record)]
        if not left:
            self._lost.append(BatchReport(batch, {}))
            return
        self._real.send(self._sent + 1, [records[index] for index in left])
        self._sent += 1
        self._batches[self._sent] = batch, left

    def poll(self, timeout_s: float) -> list[BatchReport]:
        return self._told(self._real.poll(0.0 if self._lost else timeout_s))

    def close(self, timeout_s: float) -> list[BatchReport]:
        return self._told(self._real.close(timeout_s))

    def _told(self, reports: Sequence[BatchReport]) -> list[BatchReport]:
        translated, self._lost = self._lost, []
        for report in reports:
            batch, left = self._batches.pop(report.batch)
            translated.append(BatchReport(batch, {left[index]: error for index, error in report.failures.items()}))
        return translated

    def pending(self) -> int:
        return self._real.pending() + len(self._lost)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)
