"""Writes and deletes the start marker, the row that shows after a crash which messages were running. Also delays the runs that
must not overlap with others: those of crash suspects, and copies of a message whose handler forbids that."""

from __future__ import annotations

from collections.abc import Container, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import takewhile
from typing import NamedTuple

import msgspec

from bothends.core.backoff import Backoff
from bothends.core.message_names import message_name
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.engine.handling.transactions.commands import (
    Commands,
    ControlCommand,
    EndSuspectIsolationCommand,
    ExclusiveRunAnswer,
    NotBegun,
    RunHandlerAloneCommand,
    SleepCommand,
    begin_with,
)
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.crash_suspects import CrashSuspect, Name, names_of
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.verdict import execute_bookkeeping
from bothends.stores.connection import CommittedFirst
from bothends.stores.inbox_types import LAPSES_MAX
from bothends.stores.rows import queue_key
from bothends.stores.steps import SqlResult, Steps

_LAPSES_TRIES = 100
"""The number of tries to store a suspect's lapses while another writer has locked the SQLite file. If all fail, its next crash
is counted from zero."""
_TURN_BACKOFF = Backoff(0.001, 0.02)
_CROWD_BACKOFF = Backoff(0.02, 0.5)
_COPY_BACKOFF = Backoff(0.05, 2.0)


class RunningHandlerCall(NamedTuple):
    """A handler call that is running under a start marker with several messages. ``run`` is the marker's id. The times are
    those of ``BatchSizer.clock``.

    The marker of a single message names the call from the start, in the statement that is sent anyway. Handlers with effects,
    consumers with ``batch_max=1``, and all handlers that are known to be slow have such markers. For a marker with several
    messages, the heartbeat thread stores the call once it has been running for a long time.
    """

    run: int
    deliveries: Sequence[Delivery]
    marked_s: float
    began_s: float


def call_of(deliveries: Sequence[Delivery], after_s: float = 0.0) -> StartMarkerCallInfo:
    first = deliveries[0]
    key = None if first.message is None or first.message.key is None else queue_key(first.message.key)
    return StartMarkerCallInfo(*first.name, message_name(first.message), key, first.attempts + 1, len(deliveries), after_s)


class StartMarker:
    """Manages the start marker of one work item: a committed row that names the messages that are about to run, so that a crash
    can be attributed to them. A work item has at most one marker at a time. No transaction is open when a method is called."""

    def __init__(self, config: ConsumerRuntime) -> None:
        self._config = config
        self._inbox = config.store.inbox
        self.id: int | None = None
        """The id of the marker's row, or None while no marker is open. Other threads read this."""
        self.written_s: float | None = None
        """When the marker was written, if it has several messages."""

    def write(
        self, deliveries: Sequence[Delivery], *, suspect: CrashSuspect | None = None, alone: bool = False
    ) -> Commands[None]:
        """Commits a start marker for these messages, unless one is already open. A crash suspect's marker also stores its
        number of crashes."""
        if self.id is None:
            yield from self._insert(deliveries, suspect=suspect, alone=alone)

    def _insert(
        self, deliveries: Sequence[Delivery], *, suspect: CrashSuspect | None = None, alone: bool = False
    ) -> Steps[None]:
        self.id = yield from self._inbox.mark_start(
            self._config.number,
            self._config.worker,
            msgspec.json.encode([d.name for d in deliveries]).decode(),
            alone=alone,
            crashes=suspect.crashes if suspect else 0,
            replaces=suspect.alone if suspect else (),
            call=call_of(deliveries).encoded() if len(deliveries) == 1 else "",
        )
        self.written_s = None if len(deliveries) == 1 else self._config.batch_sizer.clock()

    def write_ahead(self, part: Sequence[Delivery]) -> Commands[bool]:
        """Like ``write``, but the marker may also cover the following transactions. Returns True if the same statement has also
        shown that a message with ``effects=True`` is new, and that its key is not blocked."""
        yield from self.write(part)
        return False

    def delete(self) -> Commands[None]:
        if self.id is not None:
            yield from self._inbox.unmark_start([self.id])
            self.id = None

    def isolate_suspect(self, part: Sequence[Delivery], suspect: CrashSuspect, *, is_gated: bool) -> Commands[None]:
        """Waits until a crash suspect may run, and commits a start marker that says whether the run is exclusive.

        A gate may still refuse the run, and the new marker is deleted then. So with ``is_gated``, the marker of the suspect's
        latest crash is kept until the message is settled, and preserves its crash count for other processes.
        """
        # The previous marker is replaced only now that a run follows. Until then it also shows whether a COMMIT that got no
        # answer has succeeded.
        yield from self.delete()
        whole = suspect.lapses >= LAPSES_MAX
        alone = (yield from self._wait_for_suspect_turn(part[0], suspect, whole=whole)) is ExclusiveRunAnswer.EXCLUSIVE
        staying = sorted(suspect.alone)[-1:] if is_gated else []
        replaced = [run for run in suspect.alone if run not in staying]
        yield from self.write(part, suspect=replace(suspect, alone=replaced), alone=alone)
        suspect.alone = staying
        assert self.id is not None
        # A run that is not exclusive counts a lapse in advance, because nothing can be stored once the process has died.
        if lapses := suspect.lapses + (not alone):
            for tries in range(1, _LAPSES_TRIES + 1):
                if (yield from self._inbox.mark_lapses(self.id, lapses, alone=alone)):
                    break
                yield from _pause_before_run(_TURN_BACKOFF.after(tries))
        # The run is exclusive only for a few seconds, so that a slow suspect does not stop all other consumers.
        if alone and not whole:
            yield EndSuspectIsolationCommand(self.id, lapses + 1)

    def _wait_for_suspect_turn(self, delivery: Delivery, suspect: CrashSuspect, *, whole: bool) -> Commands[ExclusiveRunAnswer]:
        """Waits until a suspect may run."""
        tries = 0
        if suspect.is_in_crowd:
            while not self._config.suspects.enter(delivery.name, suspect):
                yield from _pause_before_run(_CROWD_BACKOFF.after(tries := tries + 1, self._config.random()))
            return ExclusiveRunAnswer.SHARED
        while True:
            turn: ExclusiveRunAnswer = yield RunHandlerAloneCommand(whole)
            if turn is not ExclusiveRunAnswer.WAIT:
                return turn
            yield from _pause_before_run(_TURN_BACKOFF.after(tries := tries + 1))

    def wait_for_running_copies(self, delivery: Delivery) -> Commands[None]:
        """Waits while another run is executing a copy of the same message. Nothing else keeps such copies apart,
        because the call has no key, no inbox row yet and no ``ctx.once``.

        Each run checks after committing its own start marker, so at least one of two runs sees the other. A run deletes its
        marker while it waits, or both might wait for each other.
        """
        config = self._config
        tries = 0
        until_s = config.batch_sizer.clock() + config.claim_s
        while config.batch_sizer.clock() < until_s:
            markers = yield from execute_bookkeeping(self._inbox.markers(config.number, ""))
            others = [run for run in markers if run.id != self.id]
            if not any(run.is_working and run.age_s < config.claim_s and delivery.name in names_of(run) for run in others):
                return
            yield from execute_bookkeeping(self.delete())
            yield from _pause_before_run(_COPY_BACKOFF.after(tries := tries + 1, config.random()))
            yield from execute_bookkeeping(self.write([delivery]))


class BatchStartMarker(StartMarker):
    """The start marker for a batch of new messages. One marker may cover several transactions."""

    def __init__(self, config: ConsumerRuntime, batch: Sequence[Delivery], duplicates: Container[Name]) -> None:
        super().__init__(config)
        self._batch = batch
        self._duplicates = duplicates
        """The messages that were in the inbox a moment ago, and so are expected to be duplicates."""
        self._marked: Sequence[Delivery] = ()

    def write(
        self, deliveries: Sequence[Delivery], *, suspect: CrashSuspect | None = None, alone: bool = False
    ) -> Commands[None]:
        """Commits a start marker for these messages, unless the open one covers them."""
        if self._covers(deliveries[0]):
            return
        yield from self.delete()  # a transaction with only duplicates has not deleted the old marker
        yield from self._insert(self._choose_marked(deliveries), suspect=suspect, alone=alone)

    def _choose_marked(self, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Notes that the next marker covers these messages, and returns those that it names. Known duplicates are left out,
        because each would otherwise run alone after a crash. At least one name is kept, because a leftover marker is deleted
        only with its last suspect."""
        marked = self._marked = list(deliveries)
        return [d for d in marked if d.name not in self._duplicates] or marked[:1]

    def write_and_begin[T](self, steps: Steps[T]) -> Commands[T]:
        """Like ``begin_with``, but first commits one start marker for the remaining messages of the batch, unless one is open.
        PostgreSQL gets both in one round trip."""
        if self.id is not None:
            return (yield from begin_with(steps))
        left = takewhile(lambda d: d.waiting is not None or not d.effects, (d for d in self._batch if d.outcome is None))
        insert = self._insert(self._choose_marked(list(left)))
        if not self._config.store.dialect.has_server:
            yield from insert
            return (yield from begin_with(steps))
        return (yield from begin_with(steps, CommittedFirst(next(insert), partial(_finish, insert))))

    def write_ahead(self, part: Sequence[Delivery]) -> Commands[bool]:
        """Commits a start marker for a message with ``effects=True``. It gets one of its own, so that other workers wait only
        for the call that has begun. Returns True if the message was found to be new, and its key not blocked. Other messages
        get their marker from ``write_and_begin``."""
        head = part[0]
        if self._covers(head):
            return False
        yield from self.delete()  # a transaction with only duplicates has not deleted the old marker
        if head.waiting is not None or not head.effects:
            return False
        self._marked = [head]
        self.written_s = None
        # One statement writes the marker and checks the inbox and the key, which saves a round trip before the handler.
        self.id, may_run = yield from self._inbox.mark_start_and_check(
            self._config.number, self._config.worker, head.name, head.queue, call=call_of([head]).encoded()
        )
        return may_run

    def is_needed_after(self, part: Sequence[Delivery]) -> bool:
        """Returns whether the marker covers a message that still has to run after those in ``part``."""
        within = set(map(id, part))
        return any(d.outcome is None and id(d) not in within for d in self._marked)

    def _covers(self, delivery: Delivery) -> bool:
        return self.id is not None and delivery in self._marked


def _finish(steps: Steps[None], result: SqlResult) -> None:
    """Gives ``steps`` the result of their only statement."""
    with suppress(StopIteration):
        steps.send(result)
        raise AssertionError("a start marker is written with one statement")


def _pause_before_run(seconds: float) -> Commands[None]:
    """Pauses before a run, and raises NotBegun if the run may no longer begin afterwards."""
    yield SleepCommand(seconds)
    if not (yield ControlCommand.FENCE):
        raise NotBegun
