"""Keeps track of the numbers that are missing from a series, and writes and reads lists of numbers such as ``5-7,9``."""

import re
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

GAPS_MAX, NUMBER_MAX = 100, 10**18 - 1
_RANGES_MAX = 20
_RANGE = re.compile(r"\s*([0-9]{1,18})\s*(?:-\s*([0-9]{1,18})\s*)?")


class MissingIntegerRange(NamedTuple):
    """A range of missing numbers in a series, from ``first`` to ``last`` inclusive."""

    first: int
    last: int
    since: float
    """The time up to which the series was known to be complete."""


def opened(gaps: Sequence[MissingIntegerRange], gap: MissingIntegerRange) -> list[MissingIntegerRange]:
    """Returns ``gaps`` with a new gap appended. At ``GAPS_MAX`` gaps, the last gap is widened instead, so that no missing
    number is forgotten."""
    if len(gaps) < GAPS_MAX:
        return [*gaps, gap]
    return [*gaps[:-1], MissingIntegerRange(min(gaps[-1].first, gap.first), max(gaps[-1].last, gap.last), gaps[-1].since)]


def filled(gaps: Sequence[MissingIntegerRange], number: int) -> list[MissingIntegerRange]:
    """Returns ``gaps`` after ``number`` has arrived. The number stays missing if removing it would make more than ``GAPS_MAX``
    gaps."""
    left: list[MissingIntegerRange] = []
    for gap in gaps:
        parts = [gap._replace(last=number - 1), gap._replace(first=number + 1)] if gap.first <= number <= gap.last else [gap]
        left += [part for part in parts if part.first <= part.last]
    return left if len(left) <= GAPS_MAX else list(gaps)


def text_of(ranges: Iterable[tuple[int, int]]) -> str:
    """Formats ranges of numbers as ``5-7,9``. If there are more than 20, the closest ranges are joined. Numbers are capped at
    ``NUMBER_MAX``."""
    joined: list[tuple[int, int]] = []
    for first, last in sorted((min(first, NUMBER_MAX), min(last, NUMBER_MAX)) for first, last in ranges):
        if joined and first <= joined[-1][1] + 1:
            joined[-1] = joined[-1][0], max(last, joined[-1][1])
        else:
            joined.append((first, last))
    widest = sorted(range(1, len(joined)), key=lambda n: joined[n - 1][1] - joined[n][0])[: _RANGES_MAX - 1]
    cuts = [0, *sorted(widest), len(joined)] if joined else []
    spans = [(joined[begin][0], joined[end - 1][1]) for begin, end in pairwise(cuts)]
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in spans)


def ranges_of(text: str) -> list[tuple[int, int]]:
    """Parses a text such as ``5-7,9`` into sorted (first, last) ranges. Raises ValueError for any other text."""
    matches = [_RANGE.fullmatch(part) for part in text.split(",")]
    ranges = sorted((int(match[1]), int(match[2] or match[1])) for match in matches if match is not None)
    if len(ranges) < len(matches) or len(ranges) > GAPS_MAX or not all(0 < first <= last for first, last in ranges):
        raise ValueError(text)
    return ranges
