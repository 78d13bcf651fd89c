"""Keeps the result of a ``ctx.once`` call in memory from the moment it has returned until the database has it.

The run that made the call may be unable to store the result: its connection is lost, or the run has timed out or was cancelled.
The message's next run in this process then stores it first, or the maintenance thread does, each on its own connection.
Notes about events that are emitted after the call's function has returned are stored in the same way.
"""

import time
from typing import NamedTuple

from bothends.base.codecs.call_outputs import UnstoredEvent, decode_outputs, encode_outputs
from bothends.stores.common.effects import ExternalCallSteps
from bothends.stores.rows import ExternalCallPrimaryKey, ExternalCallRow
from bothends.stores.steps import Steps


class CallResult(NamedTuple):
    """The encoded result of a ``ctx.once`` call, with everything that is needed to store it."""

    effect: ExternalCallPrimaryKey
    key: str
    key_digest: bytes | None
    value: bytes
    outputs: bytes | None

    def store(self, steps: ExternalCallSteps) -> Steps[ExternalCallRow | None]:
        """Stores the result and returns None. If the call has a result already, returns its row instead. Runs outside a
        transaction. Safe to repeat."""
        if (yield from steps.complete(self.effect, result=self.value, outputs=self.outputs)):
            return None
        if (row := (yield from steps.read(self.effect, worker="", lease_s=0))) is None:  # a failover has lost the row
            yield from steps.start(self.effect, key=self.key, worker="", lease_s=0, key_digest=self.key_digest)
            yield from steps.complete(self.effect, result=self.value, outputs=self.outputs)
        return row


class LateEvent(NamedTuple):
    """An event from a thread or asyncio task that a call's function has started, and has not waited for."""

    effect: ExternalCallPrimaryKey
    event: UnstoredEvent

    def store(self, steps: ExternalCallSteps) -> Steps[None]:
        """Notes the event in the outputs of the completed call. Runs outside a transaction. Safe to repeat."""
        while (row := (yield from steps.read(self.effect, worker="", lease_s=0))) is not None and row.result is not None:
            outputs = decode_outputs(row.outputs)
            if self.event in outputs.unstored_events:
                return
            outputs.unstored_events.append(self.event)
            if (yield from steps.replace_outputs(self.effect, old=row.outputs, new=encode_outputs(outputs))):
                return


class UnstoredResults:
    """The results of one consumer's calls in one process that are not stored yet. Any thread may use it: each change is a
    single operation on a dict, and storing a result twice does no harm.

    No call begins while the database refuses writes, so the number of entries stays near the consumer's concurrency.
    """

    def __init__(self) -> None:
        self.entries: dict[object, tuple[CallResult | LateEvent, ExternalCallSteps, float]] = {}

    def add(self, result: CallResult, steps: ExternalCallSteps) -> None:
        self.entries.setdefault(result.effect, (result, steps, time.monotonic()))

    def add_late_event(self, late: LateEvent, steps: ExternalCallSteps) -> None:
        self.entries[object()] = late, steps, time.monotonic()

    def discard(self, effect: ExternalCallPrimaryKey) -> None:
        self.entries.pop(effect, None)

    def store_for(self, message: tuple[str, str]) -> Steps[None]:
        """Stores the results of one message (source, id). Runs outside a transaction."""
        for key, (result, steps, _) in list(self.entries.items()):
            if (result.effect.source, result.effect.message_id) == message:
                yield from result.store(steps)
                self.entries.pop(key, None)

    def store_older_than(self, seconds: float) -> Steps[None]:
        """Stores the results that their runs have not stored within so many seconds. Runs outside a transaction."""
        for key, (result, steps, added_s) in list(self.entries.items()):
            if time.monotonic() - added_s >= seconds:
                yield from result.store(steps)
                self.entries.pop(key, None)
