"""Creates or deletes a Service Bus entity, and verifies the outcome.

The service makes one change of a topic at a time, and answers others with 409 or 429. So a 409 does not mean that the entity
exists, and a request without an answer may have succeeded. Only reading the entity shows its state.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from itertools import count
from typing import Any

from azure.core.exceptions import HttpResponseError, ResourceNotFoundError, ServiceResponseError

from bothends.brokers.servicebus.namespace import translated
from bothends.core.backoff import Backoff
from bothends.errors import Blame, ConfigError, PublishError

CHANGE_S = 60.0
"""Seconds for the answer to a change, as in Microsoft's own clients. No further try begins after this time."""
_TRIES_MAX = 10
_AGAIN = Backoff(0.5, 8.0)
_BUSY = (409, 429)
_OUTCOME_UNKNOWN = (408, 500, 502, 503, 504)


def create_entity(what: object, look: Callable[[], Any], make: Callable[[], object]) -> bool:
    """Creates a Service Bus entity with ``make``, and retries while the service is busy. Returns False if ``look`` finds the
    entity and this call has not created it. ``what`` names it in errors."""
    return _bring_about(what, look, make, exists=True)


def delete_entity(what: object, look: Callable[[], Any], remove: Callable[[], object]) -> None:
    """Deletes a Service Bus entity with ``remove``, and retries while the service is busy. ``look`` reads the entity, and
    ``what`` names it in errors. A missing entity is not an error."""
    try:
        _bring_about(what, look, remove, exists=False)
    except PublishError as error:
        if error.reason != "unknown_topic":
            raise


def _status(look: Callable[[], Any]) -> str | None:
    try:
        status: str = look().status or "Active"
    except HttpResponseError as error:
        if not isinstance(error, ResourceNotFoundError) and error.status_code != 404:
            raise
        return None
    return status


def _bring_about(what: object, look: Callable[[], Any], change: Callable[[], object], *, exists: bool) -> bool:
    deadline, sent, maybe_done = time.monotonic() + CHANGE_S, False, False
    with translated(what):
        for tries in count(1):
            try:
                if (status := _status(look)) in ("Creating", "Deleting"):
                    why = f"its status is {status}"
                elif (status is not None) == exists:
                    return maybe_done
                else:
                    sent = True
                    change()
                    return True
            except ServiceResponseError as error:
                if not sent:  # the service is away, not busy
                    raise
                why, maybe_done = str(error), True
            except HttpResponseError as error:
                if error.status_code == 400:
                    raise ConfigError(
                        f"Service Bus refuses {what}: {str(error)[:400]}; check the namespace's tier, and lease_s in the URL"
                    ) from error
                if error.status_code not in _BUSY + _OUTCOME_UNKNOWN:
                    raise
                why, maybe_done = str(error), maybe_done or (sent and error.status_code in _OUTCOME_UNKNOWN)
            if tries >= _TRIES_MAX or time.monotonic() >= deadline:
                break
            time.sleep(_AGAIN.after(tries, random.random()))
    raise PublishError(
        f"Service Bus has not {'created' if exists else 'deleted'} {what}: {' '.join(why.split())[:400]}; run it again later",
        blame=Blame.BROKER,
        reason="unavailable",
    )
