"""Logs outages of servers: one line when an outage begins, one a minute while it lasts, and one when it ends.

All relays, workers and clients of a process notice the same outage, and each retries many times a second. They call
``lost`` at every failed try and ``back`` at every success; this module limits the lines. A refusal, which will not end by
itself, is logged as an error instead, once a minute.
"""

import math
import threading
import time
from collections.abc import Collection
from dataclasses import dataclass, field

from bothends.base.config.urls import mask
from bothends.errors import PublishError
from bothends.telemetry import logs

AGAIN_S = 60.0
"""Seconds between two lines about one outage."""
APART_S = 10.0
"""Seconds between a line and the first line of the next outage, so that an unstable server does not flood the log."""
SILENT_S = 15.0
"""Seconds after which a user of the server that reports no more failures is no longer counted as waiting for it."""
_SERVERS_MAX = 1_000
_log = logs.get("outages")


@dataclass(slots=True)
class _OutageLogState:
    began_at: float
    told_at: float
    told: bool = False
    refusal_told_at: float = -math.inf
    failures: int = 0
    error: object = None
    """The latest error of this outage."""
    failing: dict[str, float] = field(default_factory=dict)
    """Relays and consumers that cannot use the server, and the time of their last try. Empty: the outage is over."""


_outages: dict[str, _OutageLogState] = {}
_lock = threading.Lock()


def lost(url: str, user: str, error: object, *, refused: bool = False) -> None:
    """Records that ``user`` cannot use the server at ``url``. Call it at each failed try.

    ``user`` is the name of a consumer or relay, optionally followed by a space and the part that failed, which is not logged.
    ``refused`` marks a database error that will not end by itself. A broker's error carries that information itself.
    """
    now = time.monotonic()
    refused = refused or (isinstance(error, PublishError) and error.lasts)
    with _lock:
        outage = _outages.get(url)
        if outage is None:
            if len(_outages) >= _SERVERS_MAX:
                _outages.clear()
            outage = _outages[url] = _OutageLogState(now, now - APART_S)
        if not outage.failing:
            outage.began_at = now
            outage.failures = 0
            outage.told = False
        outage.failures += 1
        outage.error = error
        outage.failing[user] = now
        if refused:
            if now - outage.refusal_told_at < AGAIN_S:
                return
            outage.refusal_told_at = now
        elif now - outage.told_at < (AGAIN_S if outage.told else APART_S):
            return
        first, outage.told, outage.told_at = not outage.told, True, now
        fields = {"server": mask(url), "error": error, "waiting": sorted({name.partition(" ")[0] for name in outage.failing})}
        lasts_s = round(now - outage.began_at, 1)
        failures = outage.failures
    if refused:
        _log.error(
            "refused", **fields, effect="the operation is retried", do="fix the cause; `bothends doctor` may identify it"
        )
    elif first:
        _log.warning("outage_began", **fields)
    else:
        _log.warning("outage_lasts", **fields, outage_s=lasts_s, failures=failures)


def lasting(users: Collection[str], least_s: float) -> tuple[str, object] | None:
    """Returns the URL and the latest error of an ongoing outage, or None. The outage counts if one of ``users`` has failed
    recently, and if it had lasted ``least_s`` seconds by then."""
    now = time.monotonic()
    with _lock:
        for url, outage in _outages.items():
            for user, at in outage.failing.items():
                if user in users and now - at < SILENT_S and at - outage.began_at >= least_s:
                    return url, outage.error
    return None


def back(url: str, user: str) -> None:
    """Records that ``user`` can use the server at ``url`` again. Cheap if there was no outage."""
    if url not in _outages:
        return
    now = time.monotonic()
    with _lock:
        outage = _outages.get(url)
        if outage is None or not outage.failing:
            return
        outage.failing.pop(user, None)
        outage.failing = {name: at for name, at in outage.failing.items() if now - at < SILENT_S}
        if not outage.failing:
            outage.error = None
        if outage.failing or not outage.told:
            return
        outage.told_at = now
        lasted_s = round(now - outage.began_at, 1)
        failures = outage.failures
    _log.info("outage_ended", server=mask(url), outage_s=lasted_s, failures=failures)
