"""Warns when the handlers of a process keep waiting for a database lock or for connections.

A lock also makes handlers wait for connections, and more connections would only wait for the same lock. So the process stores
one warning, and names the lock if there is one.
"""

import math
from collections.abc import Hashable, Iterable

from bothends.engine.worker.connection_lender import ConnectionLender, LentConnection
from bothends.stores import Store, warnings
from bothends.stores.common.sessions import LockWait
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs

LONG_S = 10.0
"""The cause is looked up once a handler has kept its connection for this many seconds, or handlers have been waiting for
connections for that long, even if they took turns."""
LOCKED_S = 2.0
"""Seconds from which a wait for a lock is reported. Shorter ones are usual among busy handlers."""
REPORT_EVERY_S = 10.0
_LASTS_S = 30.0
"""Seconds for which a warning is shown unless it is renewed. This is short, because it names a process that may have ended."""
_GAP_S = 2.0
"""Seconds without a waiting handler that end a period of waiting."""
_NAMES_MAX = 5
_EFFECT = "messages are handled later"
_FIX = (
    "raise the setting `connections` if `bothends doctor` shows free connections, or set effects=True on handlers that wait "
    "for other systems, so that they hold no connection while they wait"
)
_log = logs.get("worker")


class PoolWaitMonitor:
    """Stores and logs one warning for all consumers of a host, when their handlers keep waiting for a lock or for connections.
    Only the maintenance thread uses it, and passes the time of the monotonic clock."""

    def __init__(self, store: Store, lender: ConnectionLender) -> None:
        self._store = store
        self._lender = lender
        self._lent: list[LentConnection] = []
        self._starved: set[Hashable] = set()
        """The consumers that wait for a connection, if the waiting has lasted for ``LONG_S``."""
        self._report_at_s = self._waiting_since_s = self._last_wait_seen_s = -math.inf
        self._lasts_until_s: dict[str, float] = {}
        """For each kind of warning, when the last one expires."""

    def is_due(self, consumer: Hashable, now_s: float) -> bool:
        """Returns whether this consumer's maintenance round should call ``find_lock_wait`` and then ``report``. It is true
        for one of the delayed consumers, at most once in ``REPORT_EVERY_S``."""
        if now_s < self._report_at_s:
            return False
        if consumer not in self._starved and not any(one.consumer == consumer and one.held_s >= LONG_S for one in self._lent):
            return False
        self._report_at_s = now_s + REPORT_EVERY_S
        return True

    def sample(self, now_s: float) -> None:
        """Notes which consumers have connections, and which wait. Must be called about once a second."""
        self._lent = self._lender.lent()
        if waits_s := self._lender.longest_waits_s():
            if (since_s := now_s - max(waits_s.values())) > self._last_wait_seen_s + _GAP_S:
                self._waiting_since_s = since_s
            self._last_wait_seen_s = now_s
        self._starved = set(waits_s) if now_s - self._waiting_since_s >= LONG_S else set()

    def find_lock_wait(self) -> Steps[LockWait | None]:
        """Must run outside a transaction."""
        sessions = [one.session for one in self._lent if one.session is not None]
        return (yield from self._store.sessions.find_lock_wait(sessions, LOCKED_S)) if sessions else None

    def report(self, lock_wait: LockWait | None, service: str, process: str, now_s: float) -> Steps[None]:
        """Stores the warning under the service's name, so that ``health`` shows it once. Logs it first, because the locked
        table may be the one for warnings."""
        if lock_wait is not None:
            blocked = _list_names(one.consumer for one in self._lent if one.session in lock_wait.sessions)
            cause = (
                f"the longest wait, of {lock_wait.waited_s:.0f} s, is for {lock_wait.locked}, and is caused by "
                f"{lock_wait.holder}"
            )
            fix = f"let the lock's holder finish, or if it is stuck, {lock_wait.how_to_end}; more connections would not help"
            warning = HealthProblem(
                "handlers_wait_for_lock", f"handlers of {blocked} wait for a database lock on {process}: {cause}", fix
            )
            if self._is_news(warning, now_s):
                _log.warning("handlers_wait_for_lock", consumers=blocked, cause=cause, effect=_EFFECT, do=fix)
        # While a lock's warning lasts, that lock explains the waiting: its handlers have just timed out, or are catching up.
        elif self._starved and now_s >= self._lasts_until_s.get("handlers_wait_for_lock", -math.inf):
            waiting = _list_names(self._starved)
            cause = f"{len(self._lent)} are in use by {_list_names(one.consumer for one in self._lent) or 'no consumer'}"
            warning = HealthProblem(
                "handlers_wait_for_connections", f"handlers of {waiting} wait for a connection on {process}: {cause}", _FIX
            )
            if self._is_news(warning, now_s):
                first = min(map(str, self._starved))
                _log.warning(
                    "handlers_wait_for_connections", consumer=first, consumers=waiting, cause=cause, effect=_EFFECT, do=_FIX
                )
        else:
            return
        yield from warnings.note(self._store.admin, service, warning, _LASTS_S)

    def _is_news(self, warning: HealthProblem, now_s: float) -> bool:
        """Returns whether the warning begins now, and notes until when it lasts."""
        is_news = now_s >= self._lasts_until_s.get(warning.kind, -math.inf)
        self._lasts_until_s[warning.kind] = now_s + _LASTS_S
        return is_news


def _list_names(consumers: Iterable[Hashable]) -> str:
    names = sorted(set(map(str, consumers)))
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return ", ".join(names[:_NAMES_MAX]) + more
