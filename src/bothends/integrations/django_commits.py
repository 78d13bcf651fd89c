"""Makes the commit of a Django transaction wake the relays on this machine. It imports nothing of Django."""

from typing import Any

from bothends.base.system.wakeup import database_of, notify
from bothends.stores.django_connections import url_of
from bothends.telemetry import logs

_log = logs.get("outbox")


class _WakeRelaysCallback:
    """The ``on_commit`` callback of one transaction."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.outboxes: set[tuple[str, str | None]] = set()
        """The schema and the runtime directory of each outbox that has received events."""

    def __call__(self) -> None:
        # The transaction is committed, so an error must neither reach the caller nor cancel the other callbacks.
        try:
            for schema, runtime_dir in self.outboxes:
                notify(database_of(url_of(self._connection), schema), runtime_dir)
        except Exception as error:
            _log.warning("relay_not_woken", error=error, effect="the events are committed, and wait for a relay's next poll")


def wake_after_commit(connection: Any, schema: str, runtime_dir: str | None) -> None:
    """Wakes the relays when the event that was just written on a Django connection is committed. Does nothing under manual
    transaction management, where Django has no commit hook."""
    if hasattr(connection, "bothends_driver"):  # the worker commits a handler's transaction, and wakes the relays itself
        return
    if not connection.in_atomic_block:
        if connection.get_autocommit():
            notify(database_of(url_of(connection), schema), runtime_dir)
        return
    # A ``TestCase`` never commits, and its tests may count the callbacks with ``captureOnCommitCallbacks``.
    if any(block._from_testcase for block in connection.atomic_blocks):
        return
    # ``on_commit`` would append the callback. At the front, it is found again without a search, and neither a slow nor a
    # failing callback of the project holds it up. It belongs to no savepoint, since a needless wake-up does no harm.
    callbacks = connection.run_on_commit
    if not callbacks or not isinstance(callbacks[0][1], _WakeRelaysCallback):
        callbacks.insert(0, (set(), _WakeRelaysCallback(connection), False))
    callbacks[0][1].outboxes.add((schema, runtime_dir))
