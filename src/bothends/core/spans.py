"""Remembers where the rows of large, late-committing transactions lie in the outbox, so that each page reads only its own
rows."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate

SPAN_WIDTH = 64
"""The most sequence numbers in one span. At worst, this many rows are read to find one late row."""
SPANS_MAX = 100_000
"""Most spans that are looked up at once. The rest is looked up when these are read."""


class LateOutboxRanges:
    """The ranges of outbox sequence numbers that contain rows of late-committing transactions. Each range is given as (first,
    last, number of late rows), in ascending order. Immutable."""

    def __init__(self, spans: Sequence[tuple[int, int, int]]) -> None:
        self._firsts = [first for first, _, _ in spans]
        self._lasts = [last for _, last, _ in spans]
        self._before = [0, *accumulate(count for _, _, count in spans)]
        self._whole = len(spans) < SPANS_MAX

    def reach(self, after: int) -> bool:
        """Returns whether these spans are enough to locate the next late rows after the sequence number ``after``, or to show
        that there are none. If not, further spans must be looked up."""
        return self._whole or after < self._lasts[-1]

    def page(self, after: int, rows: int) -> tuple[list[tuple[int, int]], bool]:
        """Returns the ranges of sequence numbers that contain the next ``rows`` late rows after ``after``, and whether those
        are the last late rows."""
        begin = bisect_right(self._lasts, after)
        untouched = bisect_right(self._firsts, after)
        end = min(bisect_left(self._before, self._before[untouched] + rows), len(self._lasts))
        ranges: list[tuple[int, int]] = []
        for first, last in zip(self._firsts[begin:end], self._lasts[begin:end], strict=True):
            if ranges and first - ranges[-1][1] <= SPAN_WIDTH:
                ranges[-1] = (ranges[-1][0], last)
            else:
                ranges.append((max(first, after + 1), last))
        return ranges, self._whole and end == len(self._lasts)
