"""Stores revocations in the table of calls, so that a countdown stays revoked after Celery's workers have forgotten it."""

from collections.abc import Callable, Mapping
from functools import partial, wraps
from typing import Any

from celery.app.control import Control
from celery.utils.functional import maybe_list

from bothends.celery.calls import identity_of, stamps_of
from bothends.celery.database import CeleryDatabase, is_database_error
from bothends.celery.sending import sender_of
from bothends.stores.celery_calls import sending
from bothends.stores.steps import Steps
from bothends.telemetry import logs

COMMANDS = ("revoke", "terminate", "revoke_by_stamped_headers")
_log = logs.get("celery")


def revoke(database: CeleryDatabase, arguments: Mapping[str, Any]) -> Steps[None]:
    """Stores a revocation, given the arguments of one of Celery's ``COMMANDS``."""
    headers = arguments.get("headers")
    if isinstance(headers, list):  # as the command line gives them
        headers = dict(str(header).partition("=")[::2] for header in headers)
    task_ids = [identity_of(id) for id in maybe_list(arguments.get("task_id")) or ()]
    return sending.revoke(database.store, task_ids, stamps_of(headers))


def _storing_revocations(broadcast: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(broadcast)
    def store_and_broadcast(control: Any, command: str, arguments: Any = None, *args: Any, **kwargs: Any) -> Any:
        if command in COMMANDS and (sender := sender_of(control.app)) is not None and sender.is_active():
            try:
                sender.database.transact(partial(revoke, sender.database, arguments or {}), may_wait=False)
            except Exception as error:
                if not is_database_error(error):
                    raise
                _log.warning("revocation_not_stored", error=error, effect="the Celery workers that are running will store it")
        return broadcast(control, command, arguments, *args, **kwargs)

    return store_and_broadcast


Control.broadcast = _storing_revocations(Control.broadcast)
