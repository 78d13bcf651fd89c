"""Keeps a Celery application's result backend out of its calls, so that storing a call needs only the database.

Celery's Redis and ``rpc://`` backends push results to the caller, and prepare for that during the call. Here they do so when
the caller first waits. A chord still writes to the backend when it is called.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any

from celery.backends.rpc import RPCBackend
from celery.result import task_join_will_block


class DeferredSubscriptions:
    """Changes a backend so that it subscribes to results only when somebody waits for one."""

    def __init__(self, backend: Any) -> None:
        self._backend = backend
        self._wanted: set[str] = set()
        """The task ids that are not subscribed to yet. An id leaves when Celery releases its result object."""
        self._subscribed: set[str] = set()
        consumer = backend.result_consumer
        self._subscribe, consumer.consume_from = consumer.consume_from, self._wanted.add
        self._unsubscribe, backend.on_result_fulfilled = backend.on_result_fulfilled, self._release
        consumer.on_wait_for_pending = self._subscribing_first(consumer.on_wait_for_pending)
        consumer.drain_events = self._subscribing_first(consumer.drain_events)

    def _subscribing_first(self, wait: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(wait)
        def waiting(*args: Any, **kwargs: Any) -> Any:
            task_ids = set(self._wanted)
            for task_id in task_ids:
                self._wanted.discard(task_id)
                self._subscribed.add(task_id)
                self._subscribe(task_id)
            if task_ids and hasattr(self._backend, "get_many"):  # Redis does not announce a result a second time
                for _, meta in self._backend.get_many(task_ids, interval=0, max_iterations=1):
                    self._backend.result_consumer.on_state_change(meta, None)
            return wait(*args, **kwargs)

        return waiting

    def _release(self, result: Any) -> None:
        """Celery calls this for a result that has arrived, and also for each result object that a caller discards."""
        self._wanted.discard(result.id)
        # For a result that has arrived, Celery relies on the server's answer to end its wait.
        if result.id in self._subscribed or getattr(result, "_cache", None):
            self._subscribed.discard(result.id)
            self._unsubscribe(result)


def defer_subscriptions(app: Any) -> None:
    """Changes each result backend of ``app``. Celery creates one for each thread."""
    create = app._get_backend
    app._get_backend = lambda: _deferring(create())
    if app._backend is not None:
        _deferring(app._backend)


def _deferring(backend: Any) -> Any:
    if hasattr(backend, "result_consumer"):
        DeferredSubscriptions(backend)
    if isinstance(backend, RPCBackend):
        backend.on_task_call = lambda producer, task_id: None  # whoever publishes the call declares ``reply_queue_of`` it
    return backend


def reply_queue_of(app: Any, message: Any) -> Any:
    """Returns the queue that must exist before a worker sends the result of ``message`` to an ``rpc://`` backend, or None."""
    if isinstance(app.backend, RPCBackend) and not message.headers.get("ignore_result") and not task_join_will_block():
        return app.backend.binding
    return None
