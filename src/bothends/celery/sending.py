"""Decides where a Celery call goes: into the caller's transaction, into a transaction of its own, or straight to the broker.

Every call passes ``app.amqp.send_task_message``, after Celery has routed it. That includes ``send_task``, canvas and beat, and
excludes remote control.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cached_property, partial, wraps
from typing import Any

from celery import signals
from celery.result import AsyncResult, ResultSet
from kombu.common import maybe_declare

from bothends.base.config.urls import mask
from bothends.base.contexts import refuse_in_replayable
from bothends.celery.calls import CALL_HEADER, PUBLISH_HEADER, RecordingProducer, StoredCeleryCall, publish_arguments
from bothends.celery.database import CeleryDatabase, is_database_error
from bothends.celery.hidden_arguments import HIDDEN_HEADER, hidden_header
from bothends.celery.overrides import advice_after_commit
from bothends.celery.results import defer_subscriptions, reply_queue_of
from bothends.celery.transactions import CallerTransactions
from bothends.errors import EffectNotAllowed, InvalidEvent
from bothends.telemetry import logs

RETRIES: ContextVar[list[StoredCeleryCall] | None] = ContextVar("bothends_celery_retries", default=None)
"""While a task with ``inbox=True`` runs, collects its retries, which commit even though its own writes are rolled back."""
_IS_REPLACING = ContextVar("bothends_celery_replacing", default=False)
IS_FOR_COMMIT = ContextVar("bothends_celery_on_commit", default=False)
"""While this is set, even a call that bypasses the outbox waits for the commit."""
_IS_SENDING = ContextVar("bothends_celery_sending", default=False)
_WARNINGS_MAX = 1_000
_SENT_DIRECTLY = "it goes straight to the broker, and does not commit or roll back with a transaction"
_LOST_IN_A_CRASH = "a crash right after the commit loses the call"
_log = logs.get("celery")


class CeleryCallSender:
    """Sends the calls of one Celery application."""

    def __init__(self, app: Any, database: CeleryDatabase, transactions: CallerTransactions) -> None:
        self.app = app
        self.database = database
        self.transactions = transactions
        self._warned: set[tuple[str, ...]] = set()

    @cached_property
    def _broker(self) -> Any:
        return self.app.connection_for_write()  # never connected: it only holds the parsed URL

    @cached_property
    def _address(self) -> object:
        return _address_of(self._broker)

    def is_active(self) -> bool:
        """Returns False in the application's own tests. No relay runs there, so calls take their usual way."""
        return not (self.app.conf.task_always_eager or self._broker.transport_cls == "memory" or self.transactions.is_testing())

    def send(
        self,
        plain: Callable[..., Any],
        producer: Any,
        name: str,
        message: Any,
        outbox: bool = True,
        is_copy: bool = False,
        **options: Any,
    ) -> Any:
        """Takes the place of ``send_task_message``, which is ``plain``."""
        refuse_in_replayable("call Celery tasks")
        if (headers := options.get("headers")) and not is_copy:  # a retry copies the headers of the message that is running
            options["headers"] = {key: value for key, value in headers.items() if key not in (CALL_HEADER, PUBLISH_HEADER)}
        task_id = message.headers.get("id") or message.properties.get("correlation_id")
        running = self.app.current_worker_task
        is_retry = running is not None and running.request.id == task_id and not _IS_REPLACING.get()
        retries = RETRIES.get()
        # ``retry()`` and ``replace()`` raise after they have sent. If an ordinary task calls them inside its own ``atomic()``,
        # that exception would roll the new call back, and the task would end without a trace. So the call commits alone.
        ends_by_raising = (is_retry or _IS_REPLACING.get()) and retries is None
        continues_direct_call = ends_by_raising and (running is None or running.request.get(CALL_HEADER) is None)
        elsewhere = producer.connection if _address_of(producer.connection) != self._address else None
        bypasses = not outbox or elsewhere is not None or continues_direct_call
        is_active = self.is_active()
        if outbox and (bypasses or not is_active):
            self._log_bypass(name, elsewhere, is_active)
        if is_active and "argsrepr" in message.headers:  # protocol 1 has none
            headers = options.get("headers") or {}
            earlier = running.request if is_retry else None
            args, kwargs, _ = message.body
            hidden = hidden_header(self.app, message.headers | headers, args, kwargs, earlier)
            options["headers"] = headers | {HIDDEN_HEADER: hidden}
        reply_queue = reply_queue_of(self.app, message)
        with switched_on(_IS_SENDING):
            if not is_active or (bypasses and (ends_by_raising or not IS_FOR_COMMIT.get())):
                if reply_queue is not None:
                    maybe_declare(reply_queue(producer.channel), retry=True)
                return plain(producer, name, message, **options)
            recorder = RecordingProducer(producer, name, reply_queue)
            plain(recorder, name, message, **options)
        if bypasses:
            self.transactions.defer(task_id, partial(self._publish, recorder.call, elsewhere))
        elif ends_by_raising:
            self._commit_alone(recorder.call, may_wait=False)
        elif is_retry and retries is not None:
            retries.append(recorder.call)
        else:
            self.store(recorder.call, task_id)
        return None

    def _log_bypass(self, task: str, elsewhere: Any, is_active: bool) -> None:
        """Logs a call that bypasses the outbox without ``outbox=False``. It is a warning if the caller has something to fix."""
        if is_active and elsewhere is not None:
            if self._is_new_warning("broker", task):
                cause = f"its connection is to {mask(elsewhere.as_uri())}, and not to {mask(self._broker.as_uri())}"
                fix = "remove connection= or producer= from the call, or pass outbox=False"
                _log.warning("call_bypassed", task=task, cause=cause, effect=_SENT_DIRECTLY, do=fix)
        else:
            cause = "Celery is eager, uses memory://, or runs in Django's tests"
            cause = "retry() or replace() sends it, in a task that was not called through the outbox" if is_active else cause
            if self._is_new_warning(cause, task):
                _log.info("call_bypassed", task=task, cause=cause, effect=_SENT_DIRECTLY)

    def log_other_application(self, sender: str, properties: dict[str, Any] | None = None, **_: Any) -> None:
        """Receives ``before_task_publish``, to notice the calls of a Celery application that bothends is not installed in."""
        if _IS_SENDING.get() or not (properties or {}).get("outbox", True) or not self.is_active():
            return
        if self._is_new_warning("application", sender):
            cause = "it was made through a Celery object that is not the one given to bothends"
            fix = "call the task through the object given to bothends, or pass outbox=False"
            _log.warning("call_bypassed", task=sender, cause=cause, effect=_SENT_DIRECTLY, do=fix)

    def check_wait(self, result: Any, timeout: float | None) -> float | None:
        """Returns the timeout with which to wait for ``result``. Raises EffectNotAllowed if the wait would never end."""
        if getattr(result, "ignored", False) or not self.transactions.has_uncommitted_call(_task_ids_before(result)):
            return timeout
        cause = "its task is sent only when the open transaction commits"
        fix = "wait for it after the transaction, or send it at once with apply_async(..., outbox=False)"
        if timeout is None:
            raise EffectNotAllowed(f"this result would never arrive, because {cause}; {fix}")
        if self._is_new_warning("wait"):
            _log.warning("result_before_commit", effect=f"the wait for a result will time out, because {cause}", do=fix)
        return timeout or 0.001  # before Celery 5.7, 0 means no limit

    def store(self, call: StoredCeleryCall, task_id: str) -> None:
        """Adds a call to the outbox, in the caller's transaction if there is one."""
        tx = self.transactions.current(call.task)
        try:
            row = self.database.row_of(call)
        except InvalidEvent as error:
            if not self.transactions.defer(task_id, partial(self._publish, call)):
                if tx is not None:
                    raise InvalidEvent(f"{call.task}: {error}; pass it a reference to the data, or use outbox=False") from error
                self._publish(call)
            if self._is_new_warning("size", call.task):
                effect = f"it goes straight to the broker, and {_LOST_IN_A_CRASH}"
                _log.warning("call_too_large", task=call.task, effect=effect, do="pass the task a reference to the data")
            return
        if tx is not None:
            self.database.add(tx, row)
            self.transactions.note_joined(task_id, self.database.wake_up_relays)
        elif self.transactions.defer(task_id, partial(self._commit_alone, call)):
            if self._is_new_warning("database", call.task):
                _log.warning("call_in_other_database", task=call.task, effect=f"it is stored later, and {_LOST_IN_A_CRASH}")
        else:
            if (place := self.transactions.find_commit_callback()) and self._is_new_warning(place, call.task):
                fix = advice_after_commit(self.app, call.task)
                _log.warning("call_after_commit", task=call.task, place=place, effect=_LOST_IN_A_CRASH, do=fix)
            self._commit_alone(call)

    def _commit_alone(self, call: StoredCeleryCall, *, may_wait: bool = True) -> None:
        try:
            self.database.add_and_commit(self.database.row_of(call), may_wait=may_wait)
        except Exception as error:
            if not is_database_error(error):
                raise  # not about the database, such as a task's soft time limit
            # No transaction depends on this call, so the database is no reason to fail. If the row was committed after all,
            # the relay's message has the same call id, and a worker drops one of the two.
            self._publish(call)
            effect = "it was sent straight to the broker"
            _log.warning("call_not_stored", task=call.task, error=error, effect=effect, do="run `bothends doctor`")

    def _publish(self, call: StoredCeleryCall, connection: Any = None) -> None:
        conf = self.app.conf
        with self.app.connection_or_acquire(connection, pool=False) as opened:
            producer = self.app.amqp.Producer(opened, auto_declare=False)
            for arguments in publish_arguments(call):
                producer.publish(**arguments, retry=conf.task_publish_retry, retry_policy=conf.task_publish_retry_policy)

    def _is_new_warning(self, *key: str) -> bool:
        if is_new := key not in self._warned and len(self._warned) < _WARNINGS_MAX:
            self._warned.add(key)
        return is_new


def sender_of(app: Any) -> CeleryCallSender | None:
    return getattr(app, "bothends_sender", None)


def intercept_calls(app: Any, database: CeleryDatabase, transactions: CallerTransactions) -> None:
    """Makes ``app`` send through a ``CeleryCallSender``. Reads no Celery setting, since the application may set them later."""
    sender = app.bothends_sender = CeleryCallSender(app, database, transactions)

    class OutboxAmqp(type(app.amqp)):  # type: ignore[misc]
        @cached_property
        def send_task_message(self) -> Callable[..., Any]:
            return partial(sender.send, super().send_task_message)

    # Change the object, and not ``app.amqp_cls``, which is pickled with the application.
    app.amqp.__class__ = OutboxAmqp
    vars(app.amqp).pop("send_task_message", None)
    signals.before_task_publish.connect(sender.log_other_application, weak=False)
    defer_subscriptions(app)
    for result_class, methods in ((AsyncResult, ("get", "wait")), (ResultSet, ("join", "iter_native"))):
        for method in methods:
            setattr(result_class, method, _checking_wait(getattr(result_class, method), sender))


def note_replacing(replace: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a task's ``replace``, so that the calls which it makes can be told from the task's other calls."""

    @wraps(replace)
    def replacing(*args: Any, **kwargs: Any) -> Any:
        with switched_on(_IS_REPLACING):
            return replace(*args, **kwargs)

    return replacing


def _checking_wait(wait: Callable[..., Any], sender: CeleryCallSender) -> Callable[..., Any]:
    @wraps(wait)
    def waiting(result: Any, timeout: float | None = None, *args: Any, **kwargs: Any) -> Any:
        return wait(result, sender.check_wait(result, timeout), *args, **kwargs)

    return waiting


def _task_ids_before(result: Any) -> Iterator[str]:
    """Yields the id of a result, and those of all results that it depends on: its parents, and the members of a group."""
    seen: set[int] = set()
    remaining = [result]
    while remaining:
        if (current := remaining.pop()) is not None and id(current) not in seen:
            seen.add(id(current))
            yield getattr(current, "id", "")
            remaining += [getattr(current, "parent", None), *(getattr(current, "results", None) or ())]


def _address_of(connection: Any) -> object:
    """Returns what tells the application's broker from one that a caller has chosen with ``connection=`` or ``producer=``."""
    # Celery's pool builds its connections from these fields, which have the transport's defaults, such as the port for TLS.
    fields = connection.info()
    host = "127.0.0.1" if fields["hostname"] == "localhost" else fields["hostname"]  # as kombu does when it connects
    return connection.alt or (host, fields["port"], fields["virtual_host"])


@contextmanager
def switched_on(switch: ContextVar[bool]) -> Iterator[None]:
    token = switch.set(True)
    try:
        yield
    finally:
        switch.reset(token)
