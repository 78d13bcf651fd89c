"""Defines the base class of Celery tasks that take effect once, even if their message is delivered again."""

import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from typing import Any, ClassVar

from celery import Task
from celery.exceptions import Ignore, Reject, Retry
from kombu import serialization

from bothends.celery.calls import StoredCeleryCall
from bothends.celery.database import KEEP_S, NAME
from bothends.celery.sending import RETRIES, CeleryCallSender, sender_of
from bothends.celery.transactions import use_transaction
from bothends.core.error_texts import describe_error
from bothends.errors import ConfigError
from bothends.stores.caller_transaction import NonSuppressingWrapper, check_commits
from bothends.stores.faults import DatabaseErrorKind, fault_of

_TX: ContextVar[Any] = ContextVar("bothends_celery_task_transaction", default=None)
_OUTAGE_PAUSE_S = 1.0
_KEEP = timedelta(seconds=KEEP_S)
_PASSED_ON: list[str] = []
"""The stored result of an attempt that has retried or replaced itself. Any other result is ``[content type, base64]``."""


class InboxTask(Task):  # type: ignore[misc]
    """A Celery task whose database writes take effect once. Use it as ``base=``, or as the first base of your own class.

    Each attempt runs in one transaction with an inbox row, and the tasks that it calls commit with it. A redelivered message
    does not run again, but returns the stored result, so that a chain continues. An exception or a retry rolls the writes back.
    Messages are acknowledged late, and are delivered again if the worker's process dies. Without Django, give the task the
    option ``begin``, and use ``self.tx``.
    """

    acks_late = True
    reject_on_worker_lost = True
    begin: ClassVar[Callable[[], Any] | None] = None
    """Opens the transaction, as for ``Inbox.once``: ``Session.begin``, for instance. Django projects use ``atomic()``."""

    @property
    def tx(self) -> Any:
        """The session or connection of the running attempt. The task must neither commit nor roll it back."""
        return _TX.get()

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        sender = sender_of(self.app)
        if sender is None:
            raise ConfigError(f"{self.name} is an InboxTask, which needs bothends.celery.install, or BOTHENDS['CELERY']")
        request = self.request
        if _TX.get() is not None:  # another InboxTask calls this one as a function, so it is part of that attempt
            return super().__call__(*args, **kwargs)
        if request.called_directly or request.is_eager:
            with self._transaction(sender):
                return super().__call__(*args, **kwargs)
        try:
            return self._run_or_retry(sender, partial(super().__call__, *args, **kwargs))
        except Exception as error:
            if fault_of(error) is not DatabaseErrorKind.UNAVAILABLE:
                raise
            # Without the database, neither a retry nor a dead letter can be stored. So the broker must keep the message.
            time.sleep(_OUTAGE_PAUSE_S)
            raise Reject(describe_error(error), requeue=True) from error

    def _run_or_retry(self, sender: CeleryCallSender, run: Callable[[], Any]) -> Any:
        retries: list[StoredCeleryCall] = []
        token = RETRIES.set(retries)
        try:
            return self._run_once(sender, retries, run)
        except Retry:
            # The task's writes are rolled back. Commit the retry in their place, unless a copy has ended this attempt since.
            with self._transaction(sender) as tx:
                if sender.database.service.inbox.add(tx, NAME, **self._inbox_key(), result=_PASSED_ON, keep=_KEEP):
                    for retry in retries:
                        sender.store(retry, self.request.id)
            raise
        finally:
            RETRIES.reset(token)

    def _run_once(self, sender: CeleryCallSender, retries: list[StoredCeleryCall], run: Callable[[], Any]) -> Any:
        inbox, key = sender.database.service.inbox, self._inbox_key()
        ignored = None
        with self._transaction(sender) as tx:
            if not inbox.add(tx, NAME, **key, keep=_KEEP):
                return _decode_result(self.app, inbox.result(tx, NAME, **key, type=list[str]))
            try:
                value = run()
            except Ignore as error:  # ``replace()`` ends this way, after it has added its call to the transaction
                ignored = error
            for retry in retries:  # the task has asked for a retry without raising
                sender.store(retry, self.request.id)
            # If the task has caught a PostgreSQL error, this statement fails. The COMMIT would roll back in silence.
            inbox.set_result(tx, NAME, **key, result=_PASSED_ON if ignored else self._encode_result(value))
        if ignored:
            raise ignored
        return value

    def _inbox_key(self) -> dict[str, Any]:
        """A retry and a replacement have the id of the task that they follow, so they also differ by their numbers."""
        request = self.request
        return {"source": self.name, "id": f"{request.id} {request.retries} {request.replaced_task_nesting or 0}"}

    def _encode_result(self, value: Any) -> list[str]:
        request = self.request
        if self.ignore_result and not (request.chain or request.callbacks or request.chord):
            value = None  # nothing reads it, so it need not be serializable
        content_type, encoding, data = serialization.dumps(value, self.app.conf.result_serializer)
        return [content_type, b64encode(data.encode(encoding) if isinstance(data, str) else data).decode()]

    @contextmanager
    def _transaction(self, sender: CeleryCallSender) -> Iterator[Any]:
        begin = type(self).begin
        manager = sender.transactions.begin(self.name) if begin is None else begin()
        with NonSuppressingWrapper(manager) as tx, nullcontext() if begin is None else use_transaction(tx):
            check_commits(manager)
            token = _TX.set(tx)
            try:
                yield tx
            finally:
                _TX.reset(token)


def _decode_result(app: Any, stored: list[str]) -> Any:
    if stored == _PASSED_ON:
        raise Ignore  # returning would report success, while the retry or the replacement is still to come
    accept = serialization.prepare_accept_content([*app.conf.accept_content, app.conf.result_serializer])
    return serialization.loads(b64decode(stored[1]), stored[0], "binary", accept=accept)
