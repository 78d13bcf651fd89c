"""Checks with one request which streams of an idle group member are unchanged. XREAD shows only new entries, and not that a
stream was deleted or truncated."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from bothends.brokers.contract import Partition
from bothends.brokers.redis.entries import id_of, stream_of
from bothends.message import Record

_STREAMS_MAX, _RECORD_BYTES_MAX = 128, 8 * 1024
"""These limits keep the answer near 1 MB. Streams beyond them never count as unchanged."""


class StreamChangeDetector:
    def __init__(self, client: Any) -> None:
        self._client = client
        self._questions: dict[Partition, tuple[str | int | bytes, ...]] = {}
        self._answers: dict[Partition, Any] = {}

    def note(self, partition: Partition, last: Record | None) -> None:
        """Notes that a read has found nothing new. ``last`` is the record before its offset, if the stream still has it."""
        if last is None:
            self._questions[partition] = ("XINFO", "STREAM", stream_of(partition))
        elif _size(last) <= _RECORD_BYTES_MAX:
            self._questions[partition] = ("XRANGE", stream_of(partition), id_of(last.origin.offset), "+", "COUNT", 2)
        else:
            self._questions.pop(partition, None)

    def unchanged(self, partitions: Iterable[Partition]) -> list[Partition]:
        """Returns the partitions whose streams look the same as at the previous call. The caller must read the others, and so
        finds any change or refusal. Raises the errors of redis-py."""
        asked = [partition for partition in partitions if partition in self._questions][:_STREAMS_MAX]
        before, self._answers = self._answers, {}
        with self._client.pipeline(transaction=False) as pipe:
            for partition in asked:
                pipe.execute_command(*self._questions[partition])
            answers = zip(asked, pipe.execute(raise_on_error=False), strict=True)
        self._answers = {partition: answer for partition, answer in answers if answer and not isinstance(answer, Exception)}
        return [partition for partition, answer in self._answers.items() if answer == before.get(partition)]


def _size(record: Record) -> int:
    return len(record.key or b"") + len(record.value or b"") + sum(len(name) + len(data) for name, data in record.headers)
