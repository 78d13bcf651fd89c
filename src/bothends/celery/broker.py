"""Connects a relay to Celery. The relay moves calls from the outbox to their own table, and ``CallDispatcher`` sends them."""

import threading
import time
from collections.abc import Sequence
from contextlib import closing
from typing import Any

import msgspec

from bothends.base.config.urls import mask
from bothends.brokers.contract import BatchReport, Outgoing, Publisher
from bothends.celery.calls import (
    StoredCeleryCall,
    as_message,
    decode_call,
    identity_of,
    publish_arguments,
    stamps_of,
    time_of_call,
    unix_of_header,
)
from bothends.celery.database import NAME, CeleryDatabase, is_database_error
from bothends.celery.dispatching import BATCH_MAX, CallDispatcher
from bothends.celery.publishing import ENCODING_ERRORS, KombuChannel
from bothends.celery.risks import broker_risks, task_risks
from bothends.celery.routes import destination_of, skip_native_delay
from bothends.core.error_texts import describe_error
from bothends.core.message_names import CELERY_TASK_TYPE, CELERY_TOPICS
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, PublishError
from bothends.stores.celery_calls.rows import CallRow
from bothends.stores.celery_calls.sending import NewCall
from bothends.stores.troubles import safe_database_error_text

_TYPE_HEADER = ("ce_type", CELERY_TASK_TYPE.encode())


class CeleryBroker:
    """The broker of a Celery application, as the ``SecondBroker`` of a service."""

    name = NAME
    batch_max = BATCH_MAX

    def __init__(self, app: Any, database: CeleryDatabase) -> None:
        self._app = app
        self._dispatcher = CallDispatcher(app, database)

    def masked_url(self) -> str:
        try:
            return mask(self._app.connection_for_write().as_uri())
        except Exception:  # kombu cannot read the URL or load its transport, which ``risks`` reports
            return f"of {self._app.main or 'the application'}"

    def has_topic(self, topic: str) -> bool:
        return topic.startswith(CELERY_TOPICS)

    def takes(self, record: Outgoing) -> bool:
        return self.has_topic(record.topic) and _TYPE_HEADER in record.headers

    def publisher(self) -> Publisher:
        return CallTablePublisher(self._app, self._dispatcher)

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        self._dispatcher.run(stop, ready)

    def risks(self) -> list[ConfigurationRisk]:
        try:
            broker = self._app.connection_for_write()
            risks = list(broker_risks(broker))
        except Exception as error:  # a transport whose client is missing can raise anything
            what = f"kombu cannot use Celery's broker_url: {describe_error(error)}"
            fix = "correct the URL, or install the broker's client library, such as the package redis"
            return [ConfigurationRisk("error", "celery-broker", what, fix)]
        if broker.transport_cls == "memory" or self._app.conf.task_always_eager:
            what = "tasks run eagerly or on a broker in memory, so their calls bypass the outbox"
            return [ConfigurationRisk("warning", "celery-bypassed", what, "use those Celery settings only in tests")]
        risks += task_risks(self._app)
        try:
            with closing(KombuChannel(self._app)) as channel:
                risks += channel.durability_risks()
        except Exception as error:  # each kombu transport has errors of its own
            what = f"{self.masked_url()} cannot be reached, so calls wait in the outbox: {describe_error(error)}"
            risks.append(ConfigurationRisk("error", "celery-broker", what, "start it, or correct Celery's broker_url"))
        return risks


class CallTablePublisher:
    """A ``Publisher`` that confirms a call once it is in the table of calls, so Celery's broker never delays the outbox."""

    def __init__(self, app: Any, dispatcher: CallDispatcher) -> None:
        self._app = app
        self._dispatcher = dispatcher
        self._reports: list[BatchReport] = []
        self._pending = 0

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        calls: dict[int, NewCall] = {}
        failures: dict[int, PublishError] = {}
        for index, record in enumerate(records):
            try:
                calls[index] = self._new_call(record)
            except (msgspec.DecodeError, LookupError, *ENCODING_ERRORS) as error:
                failures[index] = PublishError(f"the call cannot be decoded: {error}", blame=Blame.MESSAGE, reason="invalid")
        try:
            self._dispatcher.add(list(calls.values()))
        except Exception as error:
            if not is_database_error(error):
                raise
            text = f"the call cannot be added to the table celery_calls: {safe_database_error_text(error)}"
            failures |= dict.fromkeys(calls, PublishError(text, blame=Blame.TOPIC, reason="unavailable"))
        self._reports.append(BatchReport(batch, failures))
        self._pending += len(records)

    def _new_call(self, record: Outgoing) -> NewCall:
        call = decode_call(record.value or b"")
        message = publish_arguments(call)[0]
        skip_native_delay(message)
        headers = message["headers"]
        names = (headers.get("id") or message.get("correlation_id"), call.task, destination_of(self._app, message))
        task_id, task, queue = map(identity_of, names)
        cause = dict(record.headers).get("ce_causationid")
        return NewCall(
            CallRow(call.id, task_id, task, queue, "waiting", record.value),
            stamps_of(headers.get("stamps")),
            identity_of(cause.decode(errors="replace")) if cause else None,
            time_of_call(call.id) or time.time(),
            unix_of_header(headers.get("eta")),
            None if "task" in headers else self._eta_in_body(call),
        )

    def _eta_in_body(self, call: StoredCeleryCall) -> float | None:
        """Reads the ``eta`` of a call with Celery's protocol 1, which would otherwise be reported as late while it waits."""
        try:
            return unix_of_header(as_message(call, self._app.conf.accept_content).decode().get("eta"))
        except Exception:  # a serializer can raise anything, and a worker reports a message that cannot be decoded
            return None

    def poll(self, timeout_s: float) -> list[BatchReport]:
        reports, self._reports, self._pending = self._reports, [], 0
        return reports

    def pending(self) -> int:
        return self._pending

    def broken(self) -> None:
        return None

    def abandon(self) -> None:
        self.poll(0)

    def close(self, timeout_s: float) -> list[BatchReport]:
        return self.poll(0)
