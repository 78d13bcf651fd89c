"""Detects that a consumer's runs often lose deadlocks, and reports that to ``health``. A lost deadlock does not use a retry."""

from __future__ import annotations

import math
import time
from collections import Counter, deque

from bothends.core.message_names import SUBTYPE_LABEL
from bothends.stores import warnings
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs

MANY = 10
_WITHIN_S = 60.0
_FIX = "let its handlers lock rows in one order, or give the consumer concurrency=1 in one process"
_log = logs.get("worker")


class DeadlockRateMonitor:
    """Counts a consumer's recent deadlocks, and stores a warning when they are frequent. Handler threads call
    ``note_deadlock``, and the maintenance thread calls the other methods. The deque needs no lock."""

    def __init__(self) -> None:
        self._recent_deadlocks: deque[tuple[float, str | None]] = deque(maxlen=MANY)
        self._reported_at_s = -math.inf

    def note_deadlock(self, subtype: str | None) -> None:
        self._recent_deadlocks.append((time.monotonic(), subtype))

    def is_frequent(self) -> bool:
        """Returns whether there were ``MANY`` deadlocks in the last minute, and none was reported in that time."""
        recent = self._recent_deadlocks
        return len(recent) == MANY and self._reported_at_s <= time.monotonic() - _WITHIN_S < recent[0][0]

    def report(self, texts: SqlBuilder, consumer: str, subtype_fix: str) -> Steps[None]:
        [(subtype, _)] = Counter(subtype for _, subtype in self._recent_deadlocks.copy()).most_common(1)
        description = (
            f"its runs have lost {MANY} or more deadlocks in a minute, each of which holds them up for deadlock_timeout"
        )
        fix = _FIX
        if subtype is not None:
            description, fix = f"{description}; most often the {SUBTYPE_LABEL} {subtype}", subtype_fix or _FIX
        yield from warnings.note(texts, consumer, HealthProblem("deadlocks", description, fix), 2 * _WITHIN_S)
        _log.warning("deadlocks", consumer=consumer, **{SUBTYPE_LABEL: subtype}, effect="messages are handled later", do=fix)
        self._reported_at_s = time.monotonic()
