"""Runs one attempt of a Celery task in a transaction with its inbox rows, so that the task takes effect once.

An attempt writes up to two rows, whose source is the task's name. Their ids are stored, so their form never changes:

- ``TASK_ID RETRIES NESTING HASH`` records that this attempt has ended.
- ``TASK_ID - NESTING HASH`` records that the call has taken effect, in whichever attempt. Celery's ``retry_on_worker_lost``
  raises the retry count even if the lost process had committed.

``NESTING`` tells a task from its replacement, which has the same task id. ``HASH`` is the hash of the arguments.
A retry carries the hash of the first attempt in a header, since it may have other arguments.
A retry that is requested after the commit starts a new round of the call, whose number follows the dash: ``-1``, ``-2``.

The base class ``InboxTask`` of releases 0.4.0 and 0.5.0 stored these ids without ``HASH``, and in 0.4.0 only the first of them.
Such a row counts for any arguments.
"""

import inspect
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from datetime import timedelta
from functools import wraps
from typing import Any
from weakref import WeakKeyDictionary

from celery.exceptions import Ignore, Retry
from kombu import serialization
from kombu.exceptions import KombuError

from bothends.celery import outages
from bothends.celery.argument_hash import hash_arguments
from bothends.celery.calls import StoredCeleryCall
from bothends.celery.database import KEEP_S, NAME
from bothends.celery.sending import RETRIES, CeleryCallSender, sender_of, switched_on
from bothends.celery.transactions import use_transaction
from bothends.errors import ConfigError
from bothends.stores.caller_transaction import NonSuppressingWrapper, check_commits
from bothends.stores.faults import DatabaseErrorKind, fault_within

TX: ContextVar[Any] = ContextVar("bothends_celery_task_transaction", default=None)
"""The session or connection of the running attempt."""
_ATTEMPT: ContextVar[_InboxAttempt | None] = ContextVar("bothends_celery_attempt", default=None)
_IS_DELIVERING = ContextVar("bothends_celery_delivering", default=False)
"""Set from the beginning of an attempt until its ``on_commit`` callbacks have ended."""
_HAS_RETURNED: WeakKeyDictionary[Any, bool] = WeakKeyDictionary()
"""For each request that has started an attempt in this process, whether an attempt has returned to its base class."""
_ROUND_HEADER = "bothends_round"
_HASH_HEADER = _HASH_PROPERTY = "bothends_arguments"
_KEEP = timedelta(seconds=KEEP_S)
_PASSED_ON: list[str] = []
"""The stored result of an attempt that has retried or replaced itself. Any other result is ``[content type, base64]``."""


def run_once(task: Any, run: Callable[[], Any]) -> Any:
    """Calls ``run``, which is the code of ``task``, in a transaction. For a duplicate it returns the stored result instead."""
    sender = sender_of(task.app)
    if sender is None:
        raise ConfigError(f"{task.name} uses the inbox, which needs bothends.celery.install, or BOTHENDS['CELERY']")
    if TX.get() is not None:  # this call is part of an attempt that is running already
        return run()
    if task.request.called_directly or task.request.is_eager or _IS_DELIVERING.get():
        with _transaction(task, sender):
            return run()
    delivery = task.request_stack.stack[0]
    if _HAS_RETURNED.setdefault(delivery, False):
        # Nothing tells such runs apart in the next delivery, in which their order or their failures may differ.
        raise ConfigError(
            f"{task.name} has already run for this message, and the inbox cannot record a second run, such as for another "
            "tenant; call the task once for each run, and pass the tenant as an argument"
        )
    arguments_hash = _noted_hash(delivery) or hash_arguments(delivery.args, delivery.kwargs)
    with switched_on(_IS_DELIVERING):
        value = _InboxAttempt(task, sender, arguments_hash).run(run)
    _HAS_RETURNED[delivery] = True
    return value


def _noted_hash(request: Any) -> str | None:
    noted: str | None = request.get(_HASH_HEADER) or (request.properties or {}).get(_HASH_PROPERTY)
    return noted


def note_arguments(request: Any) -> None:
    """Hashes the arguments of a worker's ``Request``, before a signal receiver, a hook or a base class can change them."""
    fields = request.request_dict
    fields["properties"] = {**fields["properties"], _HASH_PROPERTY: hash_arguments(request.args, request.kwargs)}


def note_retrying(task: Any) -> Callable[..., Any]:
    """Returns a wrapper of the task's ``retry``, which keeps a retry that the task asks for from counting as a duplicate."""
    retry = task.retry

    @wraps(retry)
    def retrying(*args: Any, **kwargs: Any) -> Any:
        attempt, request = _ATTEMPT.get(), task.request
        round_number = request.get(_ROUND_HEADER, 0)
        # After the commit, a retry because of an error must not repeat the writes. Any other is a request to run again.
        if attempt is None and sys.exc_info()[1] is None and any(each in _HAS_RETURNED for each in task.request_stack.stack):
            round_number += 1
        own = {_ROUND_HEADER: round_number, _HASH_HEADER: _noted_hash(request)}
        if own := {name: value for name, value in own.items() if value}:
            kwargs["headers"] = {**(kwargs.get("headers", request.headers) or {}), **own}
        is_sent = False
        try:
            requested, is_sent = retry(*args, **kwargs), True
        except Retry:
            is_sent = True
            raise
        finally:
            if is_sent and attempt is not None:  # the attempt does not see a retry that bypasses the outbox
                attempt.has_retried = True
        return requested

    return retrying


class _Duplicate(Exception):
    """Rolls back an attempt whose outcome is stored already. Its argument is the id of the inbox row with that outcome."""


class _InboxAttempt:
    """One delivery of a task's message to a worker."""

    def __init__(self, task: Any, sender: CeleryCallSender, arguments_hash: str) -> None:
        self._task = task
        self._sender = sender
        self._inbox = sender.database.service.inbox
        self._attempt_id, self._call_id = _row_ids(task.request, f" {arguments_hash}")
        self._earlier_ids = [self._call_id, *_row_ids(task.request, "")]
        """The rows of which any one shows that the task must not run: another attempt's, and those without a hash."""
        self._retries: list[StoredCeleryCall] = []
        self.has_retried = False
        self._has_started = False
        self._task_error: Exception | None = None
        self._has_lost_connection = False

    def run(self, run: Callable[[], Any]) -> Any:
        began_s = time.monotonic()
        try:
            return self._run_or_retry(run)
        except Exception as error:
            if self._has_lost_connection if error is self._task_error else outages.is_outage(error):
                database = self._sender.database
                outages.wait_and_return(self._task, database, self._attempt_id, error, began_s, has_started=self._has_started)
            raise

    def _run_or_retry(self, run: Callable[[], Any]) -> Any:
        try:
            return self._run_and_commit(run)
        except _Duplicate as duplicate:
            with _transaction(self._task, self._sender) as tx:
                stored = self._inbox.result(tx, NAME, source=self._task.name, id=duplicate.args[0], type=list[str])
            return _decode_result(self._task.app, stored)
        except Retry:
            self._refuse_outer_transaction()
            # The task's writes are rolled back. Commit the retry in their place, unless a copy has ended this attempt since.
            with _transaction(self._task, self._sender) as tx:
                if self._add(tx, self._attempt_id, result=_PASSED_ON):
                    self._store_retries()
            raise

    def _run_task(self, run: Callable[[], Any]) -> Any:
        """Runs the task's code and collects its retries. A later retry, from an ``on_commit`` callback, is sent directly."""
        retries_token, attempt_token = RETRIES.set(self._retries), _ATTEMPT.set(self)
        try:
            value = run()
        finally:
            RETRIES.reset(retries_token)
            _ATTEMPT.reset(attempt_token)
        if inspect.iscoroutine(value):
            value.close()
            raise ConfigError(
                f"{self._task.name} returned a coroutine, which would run outside the task's transaction; define it with def"
            )
        return value

    def _run_and_commit(self, run: Callable[[], Any]) -> Any:
        ignored = None
        with _transaction(self._task, self._sender) as tx:
            if not self._add(tx, self._attempt_id):
                raise _Duplicate(self._attempt_id)
            if (stored_id := self._find_stored(tx, self._earlier_ids)) is not None:
                raise _Duplicate(stored_id)
            self._has_started = True
            try:
                value = self._run_task(run)
            except Ignore as error:  # ``replace()`` ends this way, after it has added its call to the transaction
                ignored = error
            except Exception as error:
                self._task_error, self._has_lost_connection = error, self._is_own_outage(error, tx)
                raise
            self._store_retries()  # the task may have asked for a retry without raising
            result = _PASSED_ON if ignored else _encode_result(self._task, value)
            # If the task has caught a PostgreSQL error, this statement fails. The COMMIT would roll back in silence.
            self._inbox.set_result(tx, NAME, source=self._task.name, id=self._attempt_id, result=result)
            if not (self._retries or self.has_retried or self._add(tx, self._call_id, result=result)):
                raise _Duplicate(self._call_id)
        if ignored:
            self._refuse_outer_transaction()
            raise ignored
        return value

    def _add(self, tx: Any, id: str, **result: Any) -> bool:
        return self._inbox.add(tx, NAME, source=self._task.name, id=id, keep=_KEEP, **result)

    def _find_stored(self, tx: Any, ids: list[str]) -> str | None:
        """Returns the first of these ids that has an inbox row. Call it after ``_add``."""
        key = self._inbox._key(NAME, self._task.name, self._attempt_id)
        stored = self._inbox._join(tx, lambda markers: markers.find_ids(key, ids), writes=False)
        return next((id for id in ids if id in stored), None)

    def _store_retries(self) -> None:
        for retry in self._retries:
            self._sender.store(retry, self._task.request.id)

    def _is_own_outage(self, error: Exception, tx: Any) -> bool:
        """Returns whether the task has failed because it lost ``tx``. If ``tx`` still works, another database has failed."""
        if isinstance(error, Retry) or fault_within(error) is not DatabaseErrorKind.UNAVAILABLE:
            return False
        try:
            self._find_stored(tx, [self._attempt_id])
        except Exception:  # each driver and ORM has its own error for a broken transaction
            return True
        return False

    def _refuse_outer_transaction(self) -> None:
        """``Retry`` and ``Ignore`` would roll back an enclosing ``atomic()`` block, and the task would end without a trace."""
        if _begin_of(self._task) is None and self._sender.transactions.current(self._task.name) is not None:
            raise ConfigError(
                f"{self._task.name} cannot retry, replace itself or raise Ignore, because its base class runs it in a "
                "transaction that would then roll back; remove that atomic() block, since the task has its own transaction"
            )


def _row_ids(request: Any, suffix: str) -> tuple[str, str]:
    """Returns the ids of the inbox rows for the attempt and for the call."""
    ending = f"{request.replaced_task_nesting or 0}{suffix}"
    return f"{request.id} {request.retries} {ending}", f"{request.id} -{request.get(_ROUND_HEADER, '')} {ending}"


def _begin_of(task: Any) -> Callable[[], Any] | None:
    return getattr(type(task), "begin", None)


@contextmanager
def _transaction(task: Any, sender: CeleryCallSender) -> Iterator[Any]:
    begin = _begin_of(task)
    manager = sender.transactions.begin(task.name) if begin is None else begin()
    with NonSuppressingWrapper(manager) as entered:
        check_commits(manager)
        tx = getattr(entered, "session", entered)  # ``db.session.begin()`` yields the session's transaction
        token = TX.set(tx)
        try:
            with nullcontext() if begin is None else use_transaction(tx):
                yield tx
        finally:
            TX.reset(token)


def _encode_result(task: Any, value: Any) -> list[str]:
    request = task.request
    if task.ignore_result and not (request.chain or request.callbacks or request.chord):
        value = None  # nothing reads it, so it need not be serializable
    conf = task.app.conf
    stored = _encode(value, conf.result_serializer)
    if request.chain or request.callbacks:
        # After a redelivery, the next task must get the same argument, or it counts as another call. JSON changes some keys.
        expected = hash_arguments([value], None)
        for name in (conf.result_serializer, *conf.accept_content):
            with suppress(KombuError):
                encoded = _encode(value, serialization.registry.type_to_name.get(name, name))
                if hash_arguments([_decode_result(task.app, encoded)], None) == expected:
                    return encoded
    return stored


def _encode(value: Any, serializer: str) -> list[str]:
    content_type, encoding, data = serialization.dumps(value, serializer)
    return [content_type, b64encode(data.encode(encoding) if isinstance(data, str) else data).decode()]


def _decode_result(app: Any, stored: list[str]) -> Any:
    if stored == _PASSED_ON:
        raise Ignore  # returning would report success, while the retry or the replacement is still to come
    accept = serialization.prepare_accept_content([*app.conf.accept_content, app.conf.result_serializer])
    return serialization.loads(b64decode(stored[1]), stored[0], "binary", accept=accept)
