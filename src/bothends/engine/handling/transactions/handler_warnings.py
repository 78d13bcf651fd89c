"""Stores warnings for ``health`` about what handlers do, where it may or may not be a mistake."""

import math

from bothends.stores import warnings
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

OUTSIDE_COMMIT = HealthProblem(
    "outside_commit",
    "a handler has committed a write outside the worker's transaction, which each retry repeats",
    "write in the worker's transaction, or to another database with ctx.once; rows that should survive a failed attempt, such "
    "as audit rows, need no change",
)
_SUBJECTS_MAX = 5
_LASTS_S = 86_400.0
"""Long enough to keep showing the warning of a daily job."""
_RENEWED_S = 600.0


class HandlerWarning:
    """Collects the subjects of one warning, such as lines of code, for one consumer in one process. Handler threads call
    ``note``, and the maintenance thread calls the other methods. They need no lock, because a lost update only delays the
    warning."""

    def __init__(self, problem: HealthProblem) -> None:
        self._problem = problem
        self._subjects: dict[str, None] = {}
        self.has_occurred = False
        """Whether ``note`` was called since the last report."""
        self._report_at_s = -math.inf

    def note(self, subject: str) -> None:
        if subject not in self._subjects and len(self._subjects) < _SUBJECTS_MAX:
            self._subjects[subject] = None
            self._report_at_s = -math.inf
        self.has_occurred = True

    def is_due(self, now_s: float) -> bool:
        return self.has_occurred and now_s >= self._report_at_s

    def report(self, texts: SqlBuilder, consumer: str, now_s: float) -> Steps[None]:
        subjects, problem = list(self._subjects), self._problem
        description = f"{problem.what}: {', '.join(subjects)}"
        yield from warnings.note(texts, consumer, HealthProblem(problem.kind, description, problem.fix), _LASTS_S)
        if len(subjects) == len(self._subjects):
            self.has_occurred, self._report_at_s = False, now_s + _RENEWED_S
