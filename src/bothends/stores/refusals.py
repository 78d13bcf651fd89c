"""Tells the log and ``health`` of the failures of a relay, a purge or a worker's start, which all try again."""

from __future__ import annotations

import time
import uuid
from contextlib import closing

from bothends.config.urls import mask
from bothends.errors import BothendsError
from bothends.stores import Store, troubles
from bothends.stores.common.hosts import Connect
from bothends.stores.faults import fault_of, is_refusal
from bothends.stores.steps import Steps, run
from bothends.telemetry import logs, outages

__all__ = ["RENEW_S", "Refusals"]

RENEW_S = 10.0
"""Seconds between two notes of a refusal. ``status`` ignores a note that is not renewed."""
_log = logs.get("troubles")


class Refusals:
    """For one thread. ``place`` is that of a trouble, ``user`` the name in the log, and ``who`` the subject of a sentence."""

    def __init__(self, store: Store, place: str, user: str, who: str, connect: Connect | None = None) -> None:
        self._connect = connect or store.connect
        self._store = store
        self._place = place
        self._user = user
        self._who = who
        self._reporter = uuid.uuid4().hex
        self._renew_at = 0.0
        self._url = ""
        self.count = 0
        """Refusals since the last success."""

    def failed(self, url: str, error: Exception) -> None:
        """Logs an outage or a refusal of the server at ``url``, and stores a refusal as a trouble."""
        outages.lost(url, self._user, error, refused=(refused := is_refusal(error)))
        self.count += refused
        self._url = url if refused else self._url
        if refused and time.monotonic() >= self._renew_at:
            self._renew_at = time.monotonic() + RENEW_S
            trouble = troubles.Trouble(
                "refused",
                f"{mask(url)} refuses {self._who}: {troubles.told(error)}",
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
        """If the database refuses this too, ``health`` finds what waits."""
        try:
            with closing(self._connect(name="bothends troubles")) as connection:
                run(steps, connection)
        except Exception as error:
            if not isinstance(error, BothendsError) and fault_of(error) is None:
                raise
            _log.debug("trouble_not_noted", error=error)
