"""Stores a warning for ``health`` when handlers commit writes on connections other than the worker's."""

import math

from bothends.stores import warnings
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

_LINES_MAX = 5
_LASTS_S = 86_400.0
"""Long enough to keep showing the warning of a daily job."""
_RENEWED_S = 600.0
_FIX = (
    "write in the worker's transaction, or to another database with ctx.once; rows that should survive a failed attempt, such "
    "as audit rows, need no change"
)


class OutsideCommits:
    """Collects the lines of code that have made such writes, for one consumer in one process. Handler threads call ``note``,
    and the maintenance thread calls the other methods. They need no lock, because a lost update only delays the warning."""

    def __init__(self) -> None:
        self._lines: dict[str, None] = {}
        self.has_new_commit = False
        self._report_at_s = -math.inf

    def note(self, line: str) -> None:
        if line not in self._lines and len(self._lines) < _LINES_MAX:
            self._lines[line] = None
            self._report_at_s = -math.inf
        self.has_new_commit = True

    def is_due(self, now_s: float) -> bool:
        return self.has_new_commit and now_s >= self._report_at_s

    def report(self, texts: SqlBuilder, consumer: str, now_s: float) -> Steps[None]:
        lines = list(self._lines)
        description = (
            f"a handler has committed a write outside the worker's transaction, which each retry repeats: {', '.join(lines)}"
        )
        yield from warnings.note(texts, consumer, HealthProblem("outside_commit", description, _FIX), _LASTS_S)
        if len(lines) == len(self._lines):
            self.has_new_commit, self._report_at_s = False, now_s + _RENEWED_S
