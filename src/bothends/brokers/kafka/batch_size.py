"""Learns how large a Kafka batch may be. A topic's ``max.message.bytes`` limits whole batches, and the relay may lack the right
to read that setting."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.brokers.contract import Outgoing

_DEFAULT_BYTES, _LEAST_BYTES = 1_000_000, 500
"""librdkafka's default ``batch.size``, and the lowest value that it is reduced to."""


class AdaptiveBatchSize:
    """The ``batch.size`` that the publishers of one Kafka broker share. When the broker refuses a batch as too large, that
    publisher ends, and the next one uses a smaller size."""

    def __init__(self, given: object = None) -> None:
        self.bytes = int(str(given)) if str(given).isdecimal() else _DEFAULT_BYTES
        self.is_lowered = False

    def refused(self, records: Sequence[Outgoing], batch_bytes: int) -> None:
        """Lowers the batch size after the broker has refused ``records`` as too large, singly or together, from a publisher
        whose ``batch.size`` was ``batch_bytes``. The new size is half of the refused batch. The broker's limit is below that
        batch, so the half is more than half of the limit."""
        sizes = [
            len(key or b"") + len(value or b"") + sum(len(name) + len(data) for name, data in headers)
            for _, key, value, headers in records
        ]
        if sizes and (half := min(sum(sizes), max(batch_bytes, *sizes)) // 2) < self.bytes:
            self.bytes, self.is_lowered = max(_LEAST_BYTES, half), True
