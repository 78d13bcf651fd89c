"""Registers the schemas of events with ``codec=``, and writes their ids into the bodies on the way to the broker."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from bothends.base.codecs.confluent import NO_ID, SCHEMA, SUBJECT
from bothends.base.registry import ConfluentRegistryClient
from bothends.brokers.contract import BatchReport, Checked, Outgoing, Publisher
from bothends.engine.relay.records import NOT_SENT
from bothends.errors import Blame, PublishError, RegistryError

_REGISTRY_WAIT_S = 0.5
"""The longest time that one batch waits for the registry. The lease is renewed before the wait, and must outlast it."""


class SchemaIdPublisher:
    """Wraps a publisher, and writes the schema registry's ids into the bodies of its records.

    A record that gets no id fails as if its topic were unavailable, without using a retry. As the broker contract requires, the
    records before it are sent, and none after it.
    """

    def __init__(self, inner: Publisher, registry: ConfluentRegistryClient, renew_lease: Callable[[], None]) -> None:
        self._inner = inner
        self._registry = registry
        self._renew_lease = renew_lease
        self._has_failed = False
        self._unsent_failures: dict[int, dict[int, PublishError]] = {}
        """The failures to report, by batch. A batch with a failure at index 0 has not reached the inner publisher."""

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        if not self._has_failed and SUBJECT not in [record[3][-1][0] for record in records if record[3]]:
            self._inner.send(batch, records)
            return
        self._renew_lease()
        ready = Checked()
        deadline = time.monotonic() + _REGISTRY_WAIT_S
        cause = not_sent = PublishError("an earlier record got no schema id", blame=Blame.TOPIC, reason=NOT_SENT)
        try:
            for record in () if self._has_failed else records:
                ready.append(self._insert_schema_id(record, max(0.0, deadline - time.monotonic())))
        except RegistryError as error:
            cause = PublishError(str(error), blame=Blame.TOPIC, reason="schema_refused" if error.refused else "registry")
        if ready:
            self._inner.send(batch, ready)
        if len(ready) < len(records):
            self._has_failed = True
            self._unsent_failures[batch] = dict.fromkeys(range(len(ready), len(records)), not_sent) | {len(ready): cause}

    def _insert_schema_id(self, record: Outgoing, wait_s: float) -> Outgoing:
        last = {name: value.decode(errors="replace") for name, value in record.headers[-2:]}
        if list(last) != [SCHEMA, SUBJECT] or record.value is None or not record.value.startswith(NO_ID):
            return record
        schema_type, _, subject = last[SUBJECT].partition(" ")
        id = self._registry.register(subject, schema_type, last[SCHEMA], wait_s=wait_s)
        if id is None:
            raise RegistryError(f"{self._registry.url} has not answered yet")
        return record._replace(value=id.to_bytes(len(NO_ID)) + record.value[len(NO_ID) :], headers=record.headers[:-2])

    def poll(self, timeout_s: float) -> list[BatchReport]:
        return self._add_unsent_failures(
            self._inner.poll(0.0 if self._unsent_failures and not self._inner.pending() else timeout_s)
        )

    def _add_unsent_failures(self, reports: list[BatchReport]) -> list[BatchReport]:
        if not self._unsent_failures:
            return reports
        whole = [BatchReport(batch, {}) for batch, failures in self._unsent_failures.items() if 0 in failures]
        return [BatchReport(batch, failures | self._unsent_failures.pop(batch, {})) for batch, failures in reports + whole]

    def pending(self) -> int:
        return self._inner.pending() + sum(map(len, self._unsent_failures.values()))

    def broken(self) -> PublishError | None:
        return self._inner.broken()

    def abandon(self) -> None:
        self._inner.abandon()

    def close(self, timeout_s: float) -> list[BatchReport]:
        return self._add_unsent_failures(self._inner.close(timeout_s))
