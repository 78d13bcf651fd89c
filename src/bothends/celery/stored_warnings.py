"""Lets a Celery worker show a warning in ``health``."""

import time
from functools import partial

from bothends.celery.database import CeleryDatabase
from bothends.stores import warnings
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs

_LASTS_S = 86_400.0
_RENEW_S = 600.0
_RETRY_S = 10.0
_log = logs.get("celery")


class StoredWarning:
    """A warning that ends a day after its last renewal."""

    def __init__(self, problem: HealthProblem) -> None:
        self.problem = problem
        self._renew_at_s = 0.0

    def renew(self, database: CeleryDatabase) -> None:
        """Stores the warning, unless this process has done so in the last ten minutes."""
        if time.monotonic() < self._renew_at_s:
            return
        self._renew_at_s = time.monotonic() + _RENEW_S
        try:
            database.transact(partial(warnings.note, database.store.admin, database.service.name, self.problem, _LASTS_S))
        except Exception as error:  # the worker must go on without its database
            self._renew_at_s = time.monotonic() + _RETRY_S
            _log.warning("warning_not_stored", kind=self.problem.kind, error=error, effect="health does not show it yet")
