"""Computes how long to wait after failures in a row, and decides when a server that has failed may be tried again."""

from dataclasses import dataclass
from typing import NamedTuple


class Backoff(NamedTuple):
    """An exponential backoff: pauses that grow by ``factor`` from ``first_s`` up to ``cap_s`` seconds."""

    first_s: float
    cap_s: float
    factor: float = 2.0

    def after(self, failures: int, jitter: float = 0.0) -> float:
        """Returns the seconds to wait after this many failures in a row (1 or more). ``jitter``, a random number
        in [0, 1), shortens the pause by up to a quarter, so that processes that failed together don't try again together."""
        try:
            pause_s = self.first_s * float(self.factor) ** (failures - 1) if self.first_s else 0.0
        except OverflowError:
            pause_s = self.cap_s
        return min(pause_s, self.cap_s) * (1 - jitter / 4)


PAUSE_MAX_S = 5.0
_PAUSES = Backoff(0.1, PAUSE_MAX_S)


@dataclass(slots=True)
class BrokerCircuitBreaker:
    """A circuit breaker for one broker or topic. It opens at the first failure. One probe is then sent after each backoff
    pause, until a probe is answered. Times are seconds of a monotonic clock, and ``jitter`` is a random number in [0, 1)."""

    failures: int = 0
    probe_at: float = 0.0
    reason: str = ""

    @property
    def open(self) -> bool:
        return self.failures > 0

    def fail(self, now: float, jitter: float, reason: str) -> None:
        """Records a failure of the server or of a probe, and schedules the next probe at most ``PAUSE_MAX_S`` from now."""
        self.failures += 1
        self.reason = reason
        self.probe_at = now + _PAUSES.after(self.failures, jitter)

    def due(self, now: float) -> bool:
        """Returns whether the breaker is open and its pause has ended, so that a probe may be sent."""
        return self.open and now >= self.probe_at

    def close(self) -> None:
        """Closes the breaker. Call it when the server has answered."""
        self.failures = 0
        self.reason = ""
