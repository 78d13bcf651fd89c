"""Computes the diff of an edited message body, in time that is linear in the body's size."""

from __future__ import annotations

from collections.abc import Iterator
from difflib import Match, SequenceMatcher

_EXACT_MAX = 200
"""The maximum number of lines, from the first change to the last, that difflib compares. Its cost is quadratic or worse."""


def diff(old: bytes, new: bytes) -> list[str]:
    """Returns the lines of a unified diff, or an empty list if nothing changed. The diff of a large edit is correct, but may
    not be the shortest."""
    before, after = (text.decode(errors="backslashreplace").splitlines() for text in (old, new))
    lines: list[str] = []
    for hunk in _LinearDiffMatcher(before, after).get_grouped_opcodes():
        lines.append(f"@@ -{_span(hunk[0][1], hunk[-1][2])} +{_span(hunk[0][3], hunk[-1][4])} @@")
        for tag, start, end, new_start, new_end in hunk:
            lines += [(" " if tag == "equal" else "-") + line for line in before[start:end]]
            lines += [] if tag == "equal" else ["+" + line for line in after[new_start:new_end]]
    return ["--- dead letter", "+++ edited", *lines] if lines else []


def _span(start: int, end: int) -> str:
    return str(end) if end - start == 1 else f"{start + (end > start)},{end - start}"


class _LinearDiffMatcher(SequenceMatcher[str]):
    """A SequenceMatcher that finds the matching lines of large edits in linear time. difflib still groups them into hunks."""

    def __init__(self, old: list[str], new: list[str]) -> None:
        super().__init__(None, old, new)
        self._old = old
        self._new = new

    def get_matching_blocks(self) -> list[Match]:
        head = _common(self._old, self._new, 0, 0)
        old = self._old[head:]
        new = self._new[head:]
        tail = _common(old[::-1], new[::-1], 0, 0)
        old = old[: len(old) - tail]
        new = new[: len(new) - tail]
        small = max(len(old), len(new)) <= _EXACT_MAX
        between = SequenceMatcher(None, old, new).get_matching_blocks() if small else _nearest_matches(old, new)
        return [
            Match(0, 0, head),
            *(Match(head + i, head + j, size) for i, j, size in between if size),
            Match(head + len(old), head + len(new), tail),
        ]


def _common(old: list[str], new: list[str], i: int, j: int) -> int:
    """Counts the equal lines from ``old[i]`` and ``new[j]`` on."""
    most = min(len(old) - i, len(new) - j)
    return next((n for n in range(most) if old[i + n] != new[j + n]), most)


def _nearest_matches(old: list[str], new: list[str]) -> Iterator[Match]:
    i = j = 0
    while (start := _next_equal(old, new, i, j)) is not None:
        size = _common(old, new, *start)
        yield Match(*start, size)
        i = start[0] + size
        j = start[1] + size


def _next_equal(old: list[str], new: list[str], i: int, j: int) -> tuple[int, int] | None:
    """Returns the nearest indexes, from ``i`` and ``j`` on, at which ``old`` and ``new`` continue with the same three lines, or
    None. It scans only as far as one of the two indexes advances."""
    in_old: dict[tuple[str, ...], int] = {}
    in_new: dict[tuple[str, ...], int] = {}
    for n in range(max(len(old) - i, len(new) - j)):
        left = tuple(old[i + n : i + n + 3])
        right = tuple(new[j + n : j + n + 3])
        if left == right:
            return i + n, j + n
        if left in in_new:
            return i + n, in_new[left]
        if right in in_old:
            return in_old[right], j + n
        in_old.setdefault(left, i + n)
        in_new.setdefault(right, j + n)
    return None
