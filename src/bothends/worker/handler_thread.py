"""Runs messages on a thread with a database connection of its own. Messages of one key that are in flight are on one thread, so
they run in order while other keys run beside them."""

from __future__ import annotations

import asyncio
import concurrent.futures
import threading
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial

from bothends.core.backoff import Backoff
from bothends.core.consuming import HandlerTimeout, describe_error
from bothends.core.states import Outcome
from bothends.errors import RegistryError, StoreUnavailable
from bothends.handling.running.async_runner import AsyncRunner
from bothends.handling.running.runner import Runner
from bothends.handling.running.tracing import trace_outcomes
from bothends.handling.transactions.batch import Batch
from bothends.handling.transactions.commands import Commands, Released
from bothends.handling.transactions.delivery import Delivery, log_fields, read_envelope, with_body
from bothends.handling.transactions.key_retry import KeyRetry
from bothends.handling.transactions.schemas import without_schema
from bothends.handling.transactions.suspects import Name
from bothends.service import name_of
from bothends.stores import schema
from bothends.stores.faults import StoreFault, fault_within
from bothends.stores.inbox_types import Lease
from bothends.telemetry import logs, outages, traces
from bothends.worker.events import Delivered, failed_of, failed_together
from bothends.worker.in_flight import Item
from bothends.worker.shared_state import SharedState

__all__ = ["HandlerThread"]

_LOOK_S = 0.2
_DATABASE_AGAIN = Backoff(0.05, 1.0)
_SHRINK, _GROW = 0.7, 1.02
"""Factors for the size of a thread's next batch: after a batch that met a lock, and after one that did not. So the size
stays the same if one batch of twenty meets a lock.

Smaller batches cost more COMMITs; larger ones run more messages again. Four workers on 1,000 rows were fastest at 24.
"""
_AHEAD_STEP, _AHEAD_BYTES = 20, 8_192
"""Envelopes to decode before checking for the database's answer again; bytes above which a record is not read ahead."""
_FAILED = Outcome.PARKED, Outcome.DEAD
_OUTAGES = frozenset({StoreFault.CONTENTION, StoreFault.UNAVAILABLE})
_HOLDS_S = 0.5
"""Seconds for which a handler may hold a SQLite file before a warning is logged: a tenth of the time that other writers
wait by default."""
_log = logs.get("worker")


class HandlerThread:
    """Runs the work in flight on thread ``index``, until the worker stops or a handler is stuck. ``first`` and
    ``first_items`` are the work that an abandoned thread has left."""

    def __init__(
        self, shared: SharedState, index: int, *, first: Batch | KeyRetry | None = None, first_items: Sequence[Item] = (),
    ) -> None:
        self.index = index
        self.abandoned = False
        self.error: BaseException | None = None
        """The error that has ended this thread. The worker must then end too, or the thread's keys would wait for ever."""
        self.stall: tuple[float, str] | None = None
        """While the work is tried again at no message's cost: when it began (monotonic seconds), and the last error."""
        self._shared, self._in_flight, self._config = shared, shared.in_flight, shared.config
        self._work: Batch | KeyRetry | None = first
        self._items: Sequence[Item] = first_items
        """The records of the work, if it is a batch."""
        self._lock = threading.Lock()
        self._finishing = False
        """Whether the work has ended, so that it is too late to abandon it."""
        self._size = float(self._config.consumer.batch_max)
        self._ahead: dict[Item, Delivery] = {}
        self._unread: list[Item] = []
        """The records that will probably come next: those whose envelope is decoded, and the others."""
        self._replaying = False
        """Whether the last batch had duplicates and ran no handler, as after a crash. More duplicates are likely to follow."""
        self._user = f"{shared.group} {index}"
        kind = AsyncRunner if self._config.consumer.is_async else Runner
        self.runner: Runner | AsyncRunner = kind(
            self._config, group=shared.group, resources=shared.resources, isolation=shared.isolation, fence=self._fenced,
            stopping=shared.halted.is_set, meanwhile=self._read_ahead if self._config.consumer.format is None else None,
        )
        self._thread = threading.Thread(target=self._run, name=f"bothends-thread-{index}", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def open_run(self) -> int | None:
        """Returns the start marker of the work that runs."""
        work = self._work
        return work.run if work is not None else None

    def join(self, timeout_s: float) -> bool:
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def give_up(self) -> None:
        """Cuts the connection of a synchronous handler that still runs, so that it never commits. Called when the time to
        stop is over."""
        if isinstance(self.runner, Runner):
            self.abandoned = True
            self.runner.abandon()

    def overdue(self) -> Sequence[Delivery] | None:
        """Returns the messages whose synchronous handler has run for longer than ``timeout_s``: one, or those of a batch
        handler's call. Returns None if there are none."""
        running = self.runner.running if isinstance(self.runner, Runner) else None
        if running is None or time.monotonic() - running[1] <= self._config.consumer.timeout_s:
            return None
        return running[0]

    def replace(self, culprits: Sequence[Delivery]) -> HandlerThread | None:
        """Abandons this thread, which is stuck in a handler, and returns a new one that goes on with its work. A message
        that ran alone is charged with a failed run; several run again. Returns None if the handler has ended meanwhile."""
        runner = self.runner
        assert isinstance(runner, Runner)
        with self._lock:
            if self._finishing or self.overdue() is not culprits or not runner.give_up_on(culprits):
                return None
            self.abandoned = True
        work = self._work
        threading.Thread(target=runner.abandon, name="bothends-abandon", daemon=True).start()
        error = HandlerTimeout(f"the handler ran longer than timeout_s={self._config.consumer.timeout_s:g}")
        successor = work.successor(culprits, error) if work is not None else None
        return HandlerThread(self._shared, self.index, first=successor, first_items=self._items)

    def _fenced(self) -> bool:
        return self.abandoned or self._shared.halted.is_set() or self._in_flight.lost(self.index)

    def _over(self) -> bool:
        return self.abandoned or self._shared.stopping.is_set()

    def _run(self) -> None:
        try:
            if self.index == 0 and self._config.consumer.topics and self._config.store.dialect.has_server:
                self._prepare(_only_connect())  # while the worker joins its group; else the first message would wait for it
            while not self.abandoned and (work := self._next() if self._work is None else self._work) is not None:
                self._carry_out(work)
        except BaseException as error:
            self.error = error
        finally:
            self._close()

    def _next(self) -> Batch | KeyRetry | None:
        """Waits for work. Returns None when the thread must end."""
        config = self._config
        found = self._in_flight.hand_out(self.index, 1 if config.consumer.at_most_once else max(1, int(self._size)), self._over)
        if found is None:
            return None
        if isinstance(found, Lease):
            self._work = KeyRetry(config, found)
            return self._work
        envelopes: Iterable[Delivery] = (self._ahead.get(item) or self._envelope(item) for item in found)
        duplicates: set[Name] = set()
        if self._replaying and len(found) > 1:
            envelopes = list(envelopes)
            duplicates = self._in_inbox(envelopes)
        deliveries = config.pace.fit(map(with_body, envelopes), duplicates)
        self._items = found[:len(deliveries)]
        if len(deliveries) < len(found):
            self._in_flight.hand_back(self.index, found[len(deliveries):], self._items)
        self._ahead, self._unread = {}, self._in_flight.queued(self.index, len(deliveries))
        self._work = Batch(config, deliveries, duplicates)
        return self._work

    def _in_inbox(self, envelopes: Sequence[Delivery]) -> set[Name]:
        """Returns the messages that the inbox has now. This is only a hint: the batch's transaction decides what runs."""
        found: set[Name] = set()

        def ask() -> Commands[None]:
            found.update((yield from self._config.store.inbox.known(self._config.number, [one.name for one in envelopes])))

        self._prepare(ask())
        return found

    def _prepare(self, commands: Commands[None]) -> None:
        """Runs commands that only make the next batch faster. That batch meets and reports a failure that lasts."""
        try:
            self._drive(commands)
        except Exception as error:
            _log.debug("batch_not_prepared", error=error)

    def _envelope(self, item: Item) -> Delivery:
        config = self._config
        return read_envelope(config.consumer, item.record if config.registry is None else without_schema(item.record))

    def _read_ahead(self) -> bool:
        """Decodes a few envelopes of the next records, and returns whether more are left. The records stay queued, so order
        and revocation are not touched. A transaction may be open: this must be quick, and run no code of the application."""
        some, self._unread = self._unread[:_AHEAD_STEP], self._unread[_AHEAD_STEP:]
        self._ahead |= {item: self._envelope(item) for item in some if item.size <= _AHEAD_BYTES}
        return bool(self._unread)

    def _carry_out(self, work: Batch | KeyRetry) -> None:
        """Does the work to its end, and tries again after outages of the database. Stops early if the work was taken
        away."""
        began = time.monotonic()
        failures, registry = 0, self._config.registry
        while True:
            try:
                self._drive(work.commands())
                outages.back(self._config.store.url, self._user)
                if registry is not None:
                    outages.back(registry.url, self._user)
                break
            except Released:
                break
            except Exception as error:
                with self._lock:  # ``replace`` may be under way
                    if self.abandoned:
                        return
                if misfit := schema.misfit(self._config.store, error):
                    raise misfit from error
                failures += 1
                # The text of another error may quote a message.
                self.stall = began, describe_error(error) if isinstance(error, RegistryError) else type(error).__name__
                if isinstance(error, RegistryError) and registry is not None:
                    outages.lost(registry.url, self._user, error)
                elif isinstance(error, StoreUnavailable) or fault_within(error) in _OUTAGES:
                    outages.lost(self._config.store.url, self._user, error)
                elif failures == 1:
                    _log.critical("engine_broke", exc_info=error, consumer=self._shared.group,
                                  effect="the messages are tried again")
                pause_s = _DATABASE_AGAIN.after(failures)
                if self._fenced() or self._shared.halted.wait(pause_s) or self._shared.stopping.is_set():
                    break
        self.stall = None
        with self._lock:
            if self.abandoned:
                return
            self._finishing = True
        seconds = time.monotonic() - began
        self._settle(work)
        self._tell(work, seconds)
        self._resize(work)
        with self._lock:
            self._work, self._items, self._finishing = None, (), False

    def _settle(self, work: Batch | KeyRetry) -> None:
        """Passes on the finished messages to be acknowledged, and takes back the others."""
        if isinstance(work, KeyRetry):
            self._in_flight.settle_key(self.index, work.lease)
            return
        done: list[Item] = []
        again: list[Item] = []
        for item, delivery in zip(self._items, work.deliveries, strict=True):
            (again if delivery.outcome is None else done).append(item)
        duplicates = [delivery.outcome is Outcome.DUPLICATE for delivery in work.deliveries if delivery.outcome is not None]
        self._replaying = any(duplicates) and not any(delivery.begun for delivery in work.deliveries)
        self._shared.counts.add_duplicates(done, duplicates)
        self._in_flight.settle(self.index, done, again)

    def _tell(self, work: Batch | KeyRetry, seconds: float) -> None:
        shared, group = self._shared, self._shared.group
        deliveries = work.deliveries if isinstance(work, Batch) else work.done
        outcomes = [delivery.outcome for delivery in deliveries]
        counts = Counter({outcome.value: count for outcome in Outcome if (count := outcomes.count(outcome))})
        if counts["parked"] or isinstance(work, KeyRetry):
            shared.wake.set()
        if counts:
            shared.counts.add_types(deliveries)
            shared.counts.add(counts)
            shared.observe(Delivered(group, dict(counts), seconds, deliveries))
        if (spans := traces.active()) is not None:
            trace_outcomes(spans, group, deliveries)
        for parted, error in work.parted:
            shared.observe(failed_together(group, parted, error))
        for delivery in deliveries:
            if delivery.outcome in _FAILED and (failed := failed_of(group, delivery)) is not None:
                with logs.about(partial(log_fields, group, [delivery], failed.attempts)):
                    shared.observe(failed)
        if work.slowest is not None and work.slowest[0] > _HOLDS_S and not self._config.store.dialect.many_writers:
            self._tell_slow(*work.slowest)

    def _tell_slow(self, seconds: float, delivery: Delivery) -> None:
        handler = delivery.handler
        assert handler is not None
        name = name_of(handler.function)
        if self._config.pace.warns(name):
            _log.warning(
                "handler_holds_sqlite", **log_fields(self._shared.group, [delivery]), handler=name, seconds=round(seconds, 3),
                effect="meanwhile nothing else can write to the file",
                do="use effects=True and do what is slow before ctx.begin(), or use PostgreSQL",
            )

    def _drive(self, commands: Commands[None]) -> None:
        runner = self.runner
        if isinstance(runner, Runner):
            runner.drive(commands)
            return
        loop = self._shared.loop
        assert loop is not None
        with runner.sharing():
            future = asyncio.run_coroutine_threadsafe(runner.drive(commands), loop)
            while not concurrent.futures.wait([future], timeout=_LOOK_S).done:
                if self._fenced() and not runner.cancelled:
                    runner.cancelled = True
                    future.cancel()
            runner.cancelled = False
            if future.cancelled():
                raise Released("the process is stopping, or the partition was given up")
            future.result()

    def _resize(self, work: Batch | KeyRetry) -> None:
        """Makes batches smaller after lock conflicts, and slowly larger again."""
        size = self._size * (_SHRINK if work.contended else _GROW)
        self._size = min(max(1.0, size), float(self._config.consumer.batch_max))

    def _close(self) -> None:
        runner, loop = self.runner, self._shared.loop
        if isinstance(runner, Runner):
            runner.close()
        elif loop is not None and loop.is_running():
            try:
                asyncio.run_coroutine_threadsafe(runner.close(), loop).result(2)
            except Exception as error:
                _log.debug("connection_not_closed", error=error)


def _only_connect() -> Commands[None]:
    """Gives no command. A runner connects before it asks for the first."""
    yield from ()
