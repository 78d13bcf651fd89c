"""A *slot* processes one work of ``InFlight`` at a time: it makes a batch, executes it until it is done or given back, and
settles it. No other slot gets messages of its keys meanwhile, so a key runs in order while other keys run beside it.

What has to wait is yielded. ``slots.py`` does it on a pool thread, ``tasks.py`` on an event loop.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Generator, Iterable, Sequence
from typing import NamedTuple, TypeAlias, TypeVar, cast

from bothends.core.backoff import Backoff
from bothends.core.consuming import describe_error
from bothends.core.states import Outcome
from bothends.errors import RegistryError, StoreUnavailable
from bothends.handling.running.async_runner import AsyncRunner
from bothends.handling.running.runner import Runner
from bothends.handling.transactions.batch import Batch
from bothends.handling.transactions.commands import Commands, Control, ExtraConnectionFailed, Released
from bothends.handling.transactions.crash_suspects import Name
from bothends.handling.transactions.delivery import Delivery, read_envelope, with_body
from bothends.handling.transactions.key_retry import KeyRetry
from bothends.handling.transactions.writer_schemas import without_schema
from bothends.stores import schema
from bothends.stores.common.sessions import Session
from bothends.stores.faults import StoreFault, fault_within
from bothends.telemetry import logs, outages
from bothends.worker.connection_borrower import ConnectionBorrower, call_on_loop
from bothends.worker.in_flight import InFlight, Phase
from bothends.worker.late_threads import LateThread
from bothends.worker.outcome_reports import log_discarded_runs, report_outcomes
from bothends.worker.shared_state import SharedState
from bothends.worker.slot_permit import SlotPermit
from bothends.worker.work import Item, Stall, TimedOut, Work

__all__ = ["Slot", "Wait", "Waits"]

T = TypeVar("T")

_CHECK_EVERY_S = 0.2
_DATABASE_AGAIN = Backoff(0.05, 1.0)
_SHRINK, _GROW = 0.7, 1.02
"""Factors for the size of a slot's next batch: after a batch that met a lock, and after one that did not. So the size
stays the same if one batch of twenty meets a lock.

Smaller batches cost more COMMITs; larger ones run more messages again. Four workers on 1,000 rows were fastest at 24.
"""
_AHEAD_STEP, _AHEAD_BYTES = 20, 8_192
"""Envelopes to decode before checking for the database's answer again; bytes above which a record is not read ahead."""
_OUTAGES = frozenset({StoreFault.CONTENTION, StoreFault.UNAVAILABLE})
_SUCCESSES = frozenset({Outcome.PROCESSED, Outcome.DUPLICATE, Outcome.IGNORED})
"""Outcomes whose report runs no user code."""
_log = logs.get("worker")


class Wait(NamedTuple):
    """Gives up the slot's loan, and waits for so long, or until the slot is woken. What follows runs on a thread, and may
    block."""

    seconds: float = 0.0


Waits: TypeAlias = "Generator[Commands[None] | Wait, None, T]"
"""Yields commands for the slot's runner, and pauses. The runner's error is thrown in."""


class Slot:
    """Is used by one thread or task at a time."""

    def __init__(self, shared: SharedState, index: int) -> None:
        config = shared.config
        self._shared = shared
        self._in_flight_lock = shared.in_flight_lock
        self._config = config
        self.cpu_s = 0.0
        """The processor time of its work, which whoever runs the work adds up."""
        self.thread_id = 0
        """The thread that runs its synchronous handlers."""
        self._woken = asyncio.Event() if config.consumer.is_async else threading.Event()
        self._result: tuple[Work, Sequence[Delivery], Counter[str]] | None = None
        """The work that has ended and is not yet settled, with its messages and their number by outcome."""
        self._abandoned_session: Session | None = None
        """The session of an abandoned thread, until it is ended."""
        self._batch_size = float(config.consumer.batch_max)
        self._decoded_ahead: dict[Item, Delivery] = {}
        self._not_yet_decoded: list[Item] = []
        """The records that will probably come next: those whose envelope is decoded, and the others."""
        self._expects_duplicates = False
        """Whether the last batch had duplicates and ran no handler, as after a crash. More duplicates are likely to follow."""
        self._outage_reporter = f"{shared.group} {index}"
        self.permit = SlotPermit(shared, index, self._decode_ahead if config.consumer.format is None else None)
        self.borrower = ConnectionBorrower(shared, self.permit)
        kind = AsyncRunner if config.consumer.is_async else Runner
        self.runner: Runner | AsyncRunner = kind(
            config,
            group=shared.group,
            resources=shared.resources,
            permit=self.permit,
            borrower=None if shared.has_own_connection() else self.borrower,
        )

    @property
    def batch_size(self) -> int:
        """The most records of its next work."""
        return 1 if self._config.consumer.at_most_once else max(1, int(self._batch_size))

    def connect(self) -> Waits[None]:
        """Opens a connection while the worker joins its group; else the first message would wait for it."""
        yield from self._execute_ignoring_errors(_only_connect())

    def process_work(self, work: Work) -> Waits[None]:
        self.permit.set_work(work)
        transaction = (yield from self._build_batch(work)) if work.lease is None else KeyRetry(self._config, work.lease)
        work.transaction = transaction
        if work.items or work.lease is not None:
            yield from self._execute_with_retries(work, transaction)
        else:  # all of its messages wait for earlier runs
            self._result = work, (), Counter()

    def take_over_timed_out_work(self, timed_out: TimedOut, thread: LateThread) -> Waits[None]:
        """Goes on where the abandoned thread was. The transaction decides whether a message is charged."""
        work = self.permit.work = timed_out.work
        self._abandoned_session = timed_out.session
        assert work.transaction is not None
        if thread.is_awaited() and timed_out.session is not None:  # its locks are not kept meanwhile
            yield from self._execute_ignoring_errors(self._end_abandoned_session(timed_out.session))
        while thread.is_awaited() and self.permit.may_commit():  # its start marker or lease keeps other workers away
            yield Wait(_CHECK_EVERY_S)
        if self.permit.may_commit():  # else a stop has ended the work, say, and no message is to blame
            work.transaction.time_out(timed_out.culprits, thread.choose_error())
        yield from self._execute_with_retries(work, work.transaction)

    def abandon(self) -> None:
        """Lets other runs have the connection and the isolation of this one, whose work was taken."""
        self.permit.isolation.end_run(self.permit)
        self.borrower.write_off()

    # Waiting

    def execute_or_wait(self, wanted: Commands[None] | Wait) -> None:
        """Does what the slot of a synchronous handler has yielded."""
        if isinstance(wanted, Wait):
            self._end_spare_loan()
            cast(threading.Event, self._woken).wait(wanted.seconds)
            self._woken.clear()
        else:
            self.runner.drive(wanted)

    async def wait_on_loop(self, wait: Wait) -> None:
        """Raises TimeoutError unless the slot is woken."""
        self._end_spare_loan()
        async with asyncio.timeout(wait.seconds):
            await cast(asyncio.Event, self._woken).wait()
        self._woken.clear()

    def wake(self) -> None:
        """Ends a ``Wait``. Any thread may call it."""
        if self._config.consumer.is_async:
            call_on_loop(cast(asyncio.AbstractEventLoop, self._shared.loop), self._woken.set)
        else:
            self._woken.set()

    def _end_spare_loan(self) -> None:
        with self._in_flight_lock:
            self.borrower.end_spare_loan()

    # Making a batch

    def _build_batch(self, work: Work) -> Waits[Batch]:
        """Decodes as many of the records as fit into one transaction, and gives back the others."""
        envelopes: Iterable[Delivery] = (self._decoded_ahead.get(item) or self._decode_envelope(item) for item in work.items)
        duplicates: set[Name] = set()
        if self._expects_duplicates and len(work.items) > 1:
            envelopes = list(envelopes)
            duplicates = yield from self._find_duplicates_in_inbox(envelopes)
        gates = [gate for gate in self._config.gates if gate.is_active()]
        expects_wait = (lambda delivery: any(gate.expects_wait(delivery) for gate in gates)) if gates else None
        deliveries = self._config.batch_sizer.select_fitting(map(with_body, envelopes), duplicates, expects_wait=expects_wait)
        with self._in_flight_lock as in_flight:
            self._decoded_ahead = {}
            self._not_yet_decoded = in_flight.shorten_work(work, len(deliveries))
        return Batch(self._config, self.permit.drop_claimed_messages(deliveries), duplicates)

    def _find_duplicates_in_inbox(self, envelopes: Sequence[Delivery]) -> Waits[set[Name]]:
        """Returns the messages that the inbox has now. This is only a hint: the batch's transaction decides what runs."""
        found: set[Name] = set()

        def ask() -> Commands[None]:
            found.update((yield from self._config.store.inbox.known(self._config.number, [one.name for one in envelopes])))

        yield from self._execute_ignoring_errors(ask())
        yield Wait()
        return found

    def _execute_ignoring_errors(self, commands: Commands[None]) -> Waits[None]:
        """Executes commands that only save time. The next transaction meets and reports a failure that lasts."""
        try:
            yield commands
        except Exception as error:
            _log.debug("batch_not_prepared", error=error)

    def _decode_envelope(self, item: Item) -> Delivery:
        config = self._config
        return read_envelope(config.consumer, item.record if config.registry is None else without_schema(item.record))

    def _decode_ahead(self) -> bool:
        """Decodes a few envelopes of the next records, and returns whether more are left. The records stay queued, so order
        and revocation are not touched. A transaction may be open: this must be quick, and call no code of the application."""
        some, self._not_yet_decoded = self._not_yet_decoded[:_AHEAD_STEP], self._not_yet_decoded[_AHEAD_STEP:]
        self._decoded_ahead |= {item: self._decode_envelope(item) for item in some if item.size <= _AHEAD_BYTES}
        return bool(self._not_yet_decoded)

    # Executing it

    def _execute_with_retries(self, work: Work, transaction: Batch | KeyRetry) -> Waits[None]:
        """Does the work to its end, and tries again after outages of the database. Stops early if it must not be committed."""
        began_s = time.monotonic()
        failures = 0
        registry = self._config.registry
        released = ""
        lacks_connection = False
        while True:
            try:
                if self._abandoned_session is not None:
                    yield self._end_abandoned_session(self._abandoned_session)
                    self._abandoned_session = None
                if lacks_connection:  # else the handler would repeat all that it does before its first statement
                    yield _try_extra_connection()
                    lacks_connection = False
                yield from self._execute_unless_suspect_runs(transaction)
                outages.back(self._config.store.url, self._outage_reporter)
                if registry is not None:
                    outages.back(registry.url, self._outage_reporter)
                break
            except Released as error:
                released = str(error)
                break
            except Exception as error:
                if isinstance(error, StoreUnavailable) and not self.permit.may_commit():
                    break  # a stop closes a connection that waits, which is no outage
                yield Wait()
                failures += 1
                lacks_connection |= isinstance(error, ExtraConnectionFailed)
                in_a_run = transaction.discarded_runs.lost(error)
                log_discarded_runs(self._shared, transaction)
                # If only the run's own connection is lost, the next try succeeds.
                if not (in_a_run and failures == 1 and isinstance(error, StoreUnavailable)):
                    self._report_stall(error, Stall(began_s, _describe_without_message_data(error)), work, first=failures == 1)
                if self._may_retry():
                    yield Wait(_DATABASE_AGAIN.after(failures))
                if not self._may_retry():
                    break
        transaction.discarded_runs.given_back(lambda: self.permit.refusal() or released)
        yield from self._report(work, transaction, began_s)

    def _execute_unless_suspect_runs(self, transaction: Batch | KeyRetry) -> Waits[None]:
        """Executes the transaction's commands, as soon as no crash suspect is exclusive."""
        try:
            while not self.permit.isolation.begin_shared_run(self.permit, self.wake):
                if not self.permit.may_commit():
                    raise Released("the partition was given up, or the process is stopping")
                yield Wait(_CHECK_EVERY_S)
            yield transaction.commands()
        finally:
            self.permit.isolation.end_run(self.permit)

    def _may_retry(self) -> bool:
        with self._in_flight_lock as in_flight:
            return in_flight.phase is Phase.RUNNING and in_flight.may_commit(self.permit.work)

    def _end_abandoned_session(self, session: Session) -> Commands[None]:
        """Frees the locks of the abandoned thread. Safety does not rest on this: that thread will not commit in any case."""
        yield from self._config.store.sessions.end(session)

    def _report_stall(self, error: Exception, stall: Stall, work: Work, *, first: bool) -> None:
        """Reports an error that costs no attempt. Raises ConfigError if the tables do not fit."""
        store = self._config.store
        registry = self._config.registry
        if misfit := schema.misfit(store, error):
            raise misfit from error
        work.stall = stall
        if isinstance(error, RegistryError) and registry is not None:
            outages.lost(registry.url, self._outage_reporter, error)
        elif isinstance(error, StoreUnavailable) or fault_within(error) in _OUTAGES:
            outages.lost(store.url, self._outage_reporter, error)
        elif first:
            _log.critical("engine_broke", exc_info=error, consumer=self._shared.group, effect="the messages are tried again")

    # Ending it

    def _report(self, work: Work, transaction: Batch | KeyRetry, began_s: float) -> Waits[None]:
        deliveries = transaction.deliveries if isinstance(transaction, Batch) else transaction.done
        outcomes = [delivery.outcome for delivery in deliveries]
        counts = Counter({outcome.value: outcomes.count(outcome) for outcome in set(outcomes) if outcome is not None})
        seconds = time.monotonic() - began_s
        if not _SUCCESSES.issuperset(outcomes) or transaction.blame.failed_batch_calls or transaction.discarded_runs.has_any():
            yield Wait()
        self._result = work, deliveries, counts
        if work.lease is None:
            self._expects_duplicates = "duplicate" in counts and not any(delivery.begun for delivery in deliveries)
        size = self._batch_size * (_SHRINK if transaction.blame.contended else _GROW)
        self._batch_size = min(max(1.0, size), float(self._config.consumer.batch_max))
        report_outcomes(self._shared, transaction, deliveries, counts, seconds)

    def settle(self, in_flight: InFlight) -> None:
        """Passes on the finished messages to be acknowledged, and takes back the others. Must be called under the lock."""
        if self._result is None:
            return
        (work, deliveries, counts), self._result = self._result, None
        done = [item for item, delivery in zip(work.items, deliveries, strict=False) if delivery.outcome is not None]
        if counts:
            in_flight.counts.add(counts)
            in_flight.counts.add_types(deliveries)
        if done:
            copies = [one.outcome is Outcome.DUPLICATE and one.resent is None for one in deliveries if one.outcome is not None]
            in_flight.counts.add_duplicates(done, copies)
        in_flight.settle(work, done, time.monotonic(), self.cpu_s)
        if "parked" in counts or work.lease is not None:
            self._shared.host.lock.afterwards.append(self._shared.wake_maintenance)
        self.cpu_s = 0.0
        self.permit.set_work(Work(work.thread))


def _only_connect() -> Commands[None]:
    """Gives no command. A runner connects before it asks for the first."""
    yield from ()


def _try_extra_connection() -> Commands[None]:
    yield Control.CONNECT


def _describe_without_message_data(error: Exception) -> str:
    """Returns what ``health`` may show of an error. The text of any but the registry's may quote a message."""
    return describe_error(error) if isinstance(error, RegistryError) else type(error).__name__
