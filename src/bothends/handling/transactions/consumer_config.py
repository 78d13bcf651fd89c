"""Holds what all handler transactions of one consumer share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import msgspec

from bothends.core.retry import Retry
from bothends.errors import DuplicateEventId
from bothends.handling.transactions.pace import Pace
from bothends.handling.transactions.replies import store_replies
from bothends.handling.transactions.suspects import CrashSuspects
from bothends.registry import Registry
from bothends.stores import Store
from bothends.stores.carried_over import Carried, id_name
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.codecs.outbox_rows import OutboxRow
    from bothends.service import Consumer
    from bothends.stores.contract import OutboxSteps
    from bothends.stores.steps import Steps

__all__ = ["ConsumerConfig"]

_NO_RETRY = Retry(attempts=1)
_log = logs.get("worker")


@dataclass(frozen=True, slots=True)
class ConsumerConfig:
    """Configures the handler transactions of one consumer on one store."""

    consumer: Consumer
    number: int
    """The consumer's number in the database, from ``register``."""
    group: str
    """Its consumer group, which stays the same when the consumer is renamed."""
    store: Store
    worker: str
    """Names this process in its start markers."""
    lease_s: float
    now: Callable[[], str]
    """Returns the database's time (RFC 3339), as far as this process knows it."""
    random: Callable[[], float]
    suspects: CrashSuspects = field(default_factory=CrashSuspects)
    pace: Pace = field(default_factory=Pace)
    watch: Callable[[], Callable[[], bool]] = lambda: lambda: False
    """Begins to watch the connection to the database. Returns a function that tells whether this process was cut off from
    the database since then, while it was running itself."""
    by_message: bool = False
    """Emitted events go into PostgreSQL's log alone (``relay_source`` is ``message``)."""
    registry: Registry | None = None
    """Set if the consumer reads Avro."""
    pipeline: bool = False
    """Whether handlers with ``pipeline=True`` get a pipeline. Without one they run like all others."""
    carried: Carried | None = None
    """Set if the consumer was carried over from the release ``deacb9c``."""

    @property
    def id_name(self) -> str:
        """The name from which ids of emitted events and keys of ``ctx.once`` are derived."""
        return id_name(self.carried, self.group)

    @property
    def outbox(self) -> OutboxSteps:
        """The steps that add emitted events."""
        return self.store.messages if self.by_message else self.store.outbox

    def add(self, rows_added: Sequence[OutboxRow]) -> Steps[None]:
        """Adds emitted events. A message that is handled again emits them again with the same ids, and those that exist
        stay as they are. Without an inbox messages are often handled again, so the ids are then remembered for longer
        than the rows."""
        if self.consumer.commands and not (rows_added := (yield from store_replies(self, rows_added))):
            return
        if self.by_message:
            yield from self.outbox.add(rows_added)
            return
        if self.consumer.inbox and not any(one.given_id for one in rows_added):
            yield from self.outbox.add(rows_added, again=True)
            return
        for one in rows_added:
            marked = msgspec.structs.replace(one, given_id=one.given_id or not self.consumer.inbox)
            try:
                yield from self.outbox.add([marked], again=True)
            except DuplicateEventId:
                if one.given_id:
                    _log.info("event_known", id=one.id, type=one.type, effect="it was added before, and is not added again")

    @property
    def retry(self) -> Retry:
        """The consumer's policy. With ``at_most_once`` no message runs a second time."""
        return _NO_RETRY if self.consumer.at_most_once else self.consumer.retry
