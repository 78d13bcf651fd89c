"""Purges old rows at intervals, beside the relays and workers of a process."""

import threading
import time
from collections.abc import Sequence
from contextlib import closing
from functools import cache

from bothends.admin.purge import PurgeStatistics, purge, with_old_rows
from bothends.base.config.settings import Settings
from bothends.brokers.contract import Broker, expire
from bothends.engine.repairs.inbox_retention import keep_from_windows, keeps_of
from bothends.errors import Blame, ConfigError, PublishError, StoreUnavailable
from bothends.service import Consumer
from bothends.stores import Store, warnings
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.faults import fault_of, is_refusal
from bothends.stores.operations.purge_rows import ServiceRetentionPeriods
from bothends.stores.steps import run
from bothends.stores.troubles import OUTBOX, RENEW_S, HealthProblem, ServerErrorHealthReporter, safe_error_text
from bothends.telemetry import logs

_PURGE_S = 60.0
"""Seconds that the next purge may take to fail, while the warning about the last one stays."""
_log = logs.get("purger")


class RetentionPurger:
    """Periodically deletes old rows: the inboxes of ``mine`` (consumers of one service), the event ids that callers have
    supplied, and the service's history. Then lets the service's ``broker``, if any, remove its expired records."""

    def __init__(
        self,
        store: Store,
        broker: Broker | None,
        mine: Sequence[Consumer],
        settings: Settings,
        retentions: Sequence[ServiceRetentionPeriods],
        connect: ConnectionFactory | None = None,
    ) -> None:
        self._store = store
        self._broker = broker
        self._mine = mine
        self._settings = settings
        self._retentions = retentions
        self._connect = connect or store.connect
        self._warned = False
        self._refusals = ServerErrorHealthReporter(store, OUTBOX, f"{settings.service} purge", "the purge", connect)
        self.due_at: float | None = None
        """When the next purge is due (monotonic seconds). A process that replaces another one takes this over, since each may
        live for less than ``purge_grace_s``."""

    def check(self) -> None:
        """Raises ConfigError for a declared retention that is too short.

        If the broker does not answer, the check is repeated before each purge.
        """
        window = None if self._broker is None else cache(self._broker.window)
        for consumer in self._mine:
            try:
                keep_from_windows(consumer, window)
            except PublishError as error:
                if error.blame is Blame.BROKER and error.reason != "denied":
                    window = None  # each further question would delay the start by another timeout
                _log.debug("retention_not_checked", error=error, consumer=self._settings.group_prefix + consumer.name)

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        """Purges every ``purge_interval_s``, until ``stop``. The first purge comes after ``purge_grace_s`` at the earliest.

        If a server cannot be reached, it logs a warning and tries again at the next interval. If a server refuses the purge, it
        tries again sooner, so that ``health`` keeps reporting the refusal.
        """
        ready.set()
        wait_s = max(self._settings.purge_grace_s, self._settings.purge_interval_s)
        if self.due_at is not None:
            wait_s = max(0.0, self.due_at - time.monotonic())
        while not self._wait(stop, wait_s):
            wait_s = self._settings.purge_interval_s
            try:
                self._once(stop)
            except Exception as error:
                if not isinstance(error, StoreUnavailable | PublishError | ConfigError) and fault_of(error) is None:
                    raise
                if is_refusal(error):
                    self._refusals.failed(self._url_of(error), error)
                    wait_s = min(wait_s, RENEW_S)
                else:
                    _log.warning("not_purged", error=error)
                    self._warn(error)
            else:
                self._refusals.succeeded()

    def _wait(self, stop: threading.Event, wait_s: float) -> bool:
        if not stop.is_set():  # else the last purge may be unfinished, and stays due
            self.due_at = time.monotonic() + wait_s
        return stop.wait(wait_s)

    def _url_of(self, error: Exception) -> str:
        return self._broker.url if self._broker is not None and isinstance(error, PublishError) else self._store.url

    def _warn(self, error: Exception) -> None:
        """Stores a warning about the failed purge for ``health``. If the database cannot be written, it gives up: ``health``
        detects that by itself."""
        warning = HealthProblem(
            "not_purged",
            f"old rows are not removed, so the tables grow: {safe_error_text(error)}",
            "see `not_purged` in a worker's log, or run `bothends purge`",
        )
        lasts_s = 2 * self._settings.purge_interval_s + _PURGE_S
        self._warned = True
        try:
            with closing(self._connect(name="bothends purge")) as connection:
                run(warnings.note(self._store.admin, self._settings.service, warning, lasts_s), connection)
        except Exception as failure:
            _log.debug("warning_not_noted", error=failure)

    def _once(self, stop: threading.Event) -> None:
        settings = self._settings
        purged = PurgeStatistics()
        with closing(self._connect(name="bothends purge")) as connection:
            names = [settings.group_prefix + consumer.name for consumer in self._mine]
            keeps = dict(zip(names, keeps_of(self._mine, self._broker), strict=True))
            inboxes = run(with_old_rows(self._store.admin, keeps, settings.purge_grace_s), connection) if keeps else keeps
            purge(
                connection,
                self._store.admin,
                keeps,
                settings,
                retentions=self._retentions,
                purged=purged,
                inboxes=inboxes,
                keep_going=lambda: not stop.is_set(),
            )
            expire(self._broker, lambda: not stop.is_set())
            if self._warned:
                run(warnings.clear(self._store.admin, settings.service, "not_purged"), connection)
                self._warned = False
        if any(purged.rows.values()):
            rows = {what.replace(" ", "_"): n for what, n in purged.rows.items() if n}
            _log.info("purged", **rows, longest_s=round(purged.longest_s, 4))
