"""Keeps the message of a Celery task that uses the inbox while the service's database is down.

Without the database, neither a retry nor a dead letter can be stored. So the task waits in its worker, and then returns its
message to the broker. The next delivery has unchanged arguments, new connections and its full time limit.
"""

import time
from contextlib import suppress
from functools import partial
from typing import Any

from celery import Task
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded

from bothends.celery.database import KEEP_S, NAME, CeleryDatabase
from bothends.celery.hidden_arguments import REPR_HEADERS
from bothends.core.error_texts import describe_error
from bothends.errors import StoreUnavailable
from bothends.stores.common.markers import StandaloneInboxKey
from bothends.stores.faults import fault_of, is_refusal
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_PAUSE_S = 1.0
_WAIT_MAX_S = 60.0
"""Limits how long a waiting task delays its worker's shutdown, and stays far below the brokers' acknowledgement timeouts."""
_RETURNS_MAX = 10
"""How often an attempt's message is returned while the database answers. A quorum queue drops a message after 20 returns."""
_DELIVERY_COUNTS = ("x-delivery-count", "x-acquired-count")
"""The headers in which a quorum queue counts the deliveries of a message."""
_log = logs.get("celery")


class SentAgain(Ignore):  # type: ignore[misc]
    """Ends a delivery whose message has been replaced by a copy. The call goes on with that copy."""


def is_outage(error: Exception) -> bool:
    """Returns whether an error of the service's database can pass by itself."""
    return isinstance(error, StoreUnavailable) or (fault_of(error) is not None and not is_refusal(error))


def wait_and_return(
    task: Any, database: CeleryDatabase, attempt_id: str, error: Exception, began_s: float, *, has_started: bool
) -> None:
    """Waits for the database, and raises the exception by which Celery leaves the task's message to the broker.

    Returns only if the database answers and the attempt has been interrupted too often. ``error`` is then the task's own.
    """
    request = task.request
    _log.warning("task_waits_for_database", task=task.name, id=request.id, error=error)
    key = StandaloneInboxKey(f"{database.service.name}.{NAME}", task.name, attempt_id)
    may_return = _wait(database, key, time.monotonic() + wait_limit_s(task, time.monotonic() - began_s))
    if may_return is False:
        return
    # In a long outage, a quorum queue would drop the message. Once the task has started, it may have changed its arguments.
    if may_return is None and not has_started and any(map(request.get, _DELIVERY_COUNTS)) and _send_copy(task):
        raise SentAgain from error
    raise Reject(describe_error(error), requeue=True) from error


def wait_limit_s(task: Any, elapsed_s: float) -> float:
    """Returns how long a task may wait. It must stay clear of its time limits, at which Celery would discard the message."""
    hard_s, soft_s = task.request.timelimit or (None, None)
    conf = task.app.conf
    of_worker = getattr(conf, "bothends_time_limits", None) or (conf.task_time_limit, conf.task_soft_time_limit)
    limits = filter(None, (hard_s or task.time_limit, soft_s or task.soft_time_limit, *of_worker))
    return float(min([_WAIT_MAX_S, *(limit_s / 2 - elapsed_s for limit_s in limits)]))


def _wait(database: CeleryDatabase, key: StandaloneInboxKey, until_s: float) -> bool | None:
    """Returns the result of ``_count_return`` as soon as the database answers, or None if it has not answered in time."""
    with suppress(SoftTimeLimitExceeded):
        while True:
            time.sleep(_PAUSE_S)
            try:
                return database.transact(partial(_count_return, database, key))
            except Exception as error:
                if not is_outage(error):
                    raise
            if time.monotonic() >= until_s:
                break
    return None


def _count_return(database: CeleryDatabase, key: StandaloneInboxKey) -> Steps[bool]:
    """Counts one return of an attempt's message with an inbox row. Returns False if no return is left."""
    for number in range(_RETURNS_MAX):
        numbered = key._replace(id=f"{key.id} returned {number}")
        if (yield from database.store.markers.add(numbered, b"", None, keep_s=KEEP_S, wait=True)) is None:
            return True
    return False


def _send_copy(task: Any) -> bool:
    """Sends the running task's message again, as a retry would, but with the same retry count and as the same call. Returns
    whether that worked."""
    copy = task.signature_from_request().set(**{name: task.request.get(name) for name in REPR_HEADERS.values()})
    try:
        with task.app.connection_for_write(transport_options={"confirm_publish": True}) as connection:
            # The task's own ``apply_async`` may take a lock, and drop the copy as a duplicate.
            Task.apply_async(
                task, copy.args, copy.kwargs, **copy.options | {"connection": connection, "outbox": False, "is_copy": True}
            )
    except Exception as error:
        _log.warning("task_not_sent_again", task=task.name, error=error, effect="its message is returned to the queue instead")
        return False
    return True
