"""Reports the failures of a relay, a purge or a worker's start, which all try again, to the log and to ``health``."""

from __future__ import annotations

import time
import uuid
from contextlib import closing

from bothends.base.config.urls import mask
from bothends.errors import BothendsError
from bothends.stores import Store, troubles
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.faults import fault_of, is_refusal
from bothends.stores.steps import Steps, run
from bothends.telemetry import logs, outages

RENEW_S = 10.0
"""Seconds between two writes of a permanent error's report. ``status`` ignores a report that is not renewed."""
_log = logs.get("troubles")


class PermanentErrorReporter:
    """Logs a component's failures to use a server, and stores the permanent ones (refusals) for ``health``. It is for one
    thread.

    ``place`` is as in ``troubles.note``, ``user`` is the component's name in the log, and ``who`` names it in a sentence.
    """

    def __init__(self, store: Store, place: str, user: str, who: str, connect: ConnectionFactory | None = None) -> None:
        self._connect = connect or store.connect
        self._store = store
        self._place = place
        self._user = user
        self._who = who
        self._reporter = uuid.uuid4().hex
        self._renew_at = 0.0
        self._url = ""
        self.count = 0
        """The number of permanent errors since the last success."""

    def failed(self, url: str, error: Exception) -> None:
        """Logs an error of the server at ``url``. If it is permanent and not an outage, also stores it as a problem for
        ``health``."""
        outages.lost(url, self._user, error, refused=(refused := is_refusal(error)))
        if refused:
            self.count += 1
            self._url = url
        if refused and time.monotonic() >= self._renew_at:
            self._renew_at = time.monotonic() + RENEW_S
            trouble = troubles.HealthProblem(
                "refused",
                f"{mask(url)} refuses {self._who}: {troubles.safe_error_text(error)}",
                "see `refused` in the log, and remove the cause; it is tried again, and nothing is lost meanwhile",
            )
            self._write(troubles.note(self._store.admin, self._place, self._reporter, trouble))

    def succeeded(self) -> None:
        if self.count:
            self.count = 0
            self._renew_at = 0.0
            outages.back(self._url, self._user)
            self._write(troubles.clear(self._store.admin, self._place, self._reporter))

    def _write(self, steps: Steps[None]) -> None:
        """Runs ``steps`` on a new connection, and only logs database errors. If the report cannot be stored, ``health`` still
        notices the work that waits."""
        try:
            with closing(self._connect(name="bothends troubles")) as connection:
                run(steps, connection)
        except Exception as error:
            if not isinstance(error, BothendsError) and fault_of(error) is None:
                raise
            _log.debug("trouble_not_noted", error=error)
