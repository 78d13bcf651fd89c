"""Runs messages on a thread that owns one database connection. No other thread runs messages of their keys meanwhile, so
a key runs in order while other keys run beside it.

The thread opens its connection, and closes it when it ends, also if it was abandoned. For coroutine handlers it lets the event
loop do both.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import threading
import time
from collections import Counter
from collections.abc import Iterable, Sequence

from bothends.core.backoff import Backoff
from bothends.core.consuming import HandlerTimeout, describe_error
from bothends.core.states import Outcome
from bothends.errors import RegistryError, StoreUnavailable
from bothends.handling.running.async_runner import AsyncRunner
from bothends.handling.running.runner import Runner
from bothends.handling.transactions.batch import Batch
from bothends.handling.transactions.commands import Abandoned, Commands, Released
from bothends.handling.transactions.delivery import Delivery, read_envelope, with_body
from bothends.handling.transactions.key_retry import KeyRetry
from bothends.handling.transactions.schemas import without_schema
from bothends.handling.transactions.suspects import Name
from bothends.stores import schema
from bothends.stores.common.sessions import Session
from bothends.stores.faults import StoreFault, fault_within
from bothends.telemetry import logs, outages
from bothends.worker.in_flight import InFlight, Phase
from bothends.worker.permit import ThreadPermit
from bothends.worker.shared_state import SharedState
from bothends.worker.telling import tell, tell_discards
from bothends.worker.work import Item, Stall, TimedOut, Work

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
_OUTAGES = frozenset({StoreFault.CONTENTION, StoreFault.UNAVAILABLE})
_log = logs.get("worker")


class HandlerThread:
    """Runs the work of place ``index`` in ``InFlight``, until the worker stops or a handler returns too late. It begins with
    ``timed_out``, the work of the thread that it replaces. Its private fields belong to the thread alone."""

    def __init__(self, shared: SharedState, index: int, timed_out: TimedOut | None = None) -> None:
        self.error: BaseException | None = None
        """The error that has ended this thread. It writes this, and the poll thread reads it: the worker must then end too, or
        the thread's keys would wait for ever."""
        config = shared.config
        self._shared, self._monitor, self._config, self._index = shared, shared.monitor, config, index
        self._former = None if timed_out is None else timed_out.session
        """The session of the abandoned thread, until it is ended."""
        self._size = float(config.consumer.batch_max)
        self._cpu_s = 0.0
        """The thread's processor time when it got its work."""
        self._ahead: dict[Item, Delivery] = {}
        self._unread: list[Item] = []
        """The records that will probably come next: those whose envelope is decoded, and the others."""
        self._replaying = False
        """Whether the last batch had duplicates and ran no handler, as after a crash. More duplicates are likely to follow."""
        self._user = f"{shared.group} {index}"
        self.permit = ThreadPermit(shared, index, self._read_ahead if config.consumer.format is None else None)
        kind = AsyncRunner if config.consumer.is_async else Runner
        self._runner: Runner | AsyncRunner = kind(config, group=shared.group, resources=shared.resources, permit=self.permit)
        self._thread = threading.Thread(target=self._run, args=(timed_out,), name=f"bothends-thread-{index}", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def join(self, timeout_s: float) -> bool:
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def _run(self, timed_out: TimedOut | None) -> None:
        try:
            if timed_out is not None:
                self._take_over(timed_out)
            elif self._index == 0 and self._config.consumer.topics and self._config.store.dialect.has_server:
                self._prepare(_only_connect())  # while the worker joins its group; else the first message would wait for it
            while isinstance(work := self._monitor.wait_for(self._next), Work):
                self.permit.work, self._cpu_s = work, self._cpu_used_s()
                work.transaction = self._batch(work) if work.lease is None else KeyRetry(self._config, work.lease)
                if work.items or work.lease is not None:  # else all of its messages wait for earlier runs
                    self._carry_out(work, work.transaction)
        except Abandoned:
            _log.debug("abandoned_handler_returned", consumer=self._shared.group)
        except BaseException as error:
            self.error = error
        finally:
            self._close()

    def _take_over(self, timed_out: TimedOut) -> None:
        """Goes on where the abandoned thread was. The transaction decides whether a message is charged."""
        work = self.permit.work = timed_out.work
        assert work.transaction is not None
        if self.permit.may_commit():  # else a stop has ended the work, say, and no message is to blame
            error = HandlerTimeout(f"the handler ran longer than timeout_s={self._config.consumer.timeout_s:g}")
            work.transaction.time_out(timed_out.culprits, error)
        self._carry_out(work, work.transaction)

    # Making a batch

    def _next(self, in_flight: InFlight) -> Work | bool:
        """Returns the next work, or else whether the thread must end."""
        most = 1 if self._config.consumer.at_most_once else max(1, int(self._size))
        return in_flight.hand_out(self._index, most, time.monotonic()) or in_flight.phase is not Phase.RUNNING

    def _batch(self, work: Work) -> Batch:
        """Decodes as many of the records as fit into one transaction, and gives back the others."""
        envelopes: Iterable[Delivery] = (self._ahead.get(item) or self._envelope(item) for item in work.items)
        duplicates: set[Name] = set()
        if self._replaying and len(work.items) > 1:
            envelopes = list(envelopes)
            duplicates = self._in_inbox(envelopes)
        deliveries = self._config.pace.fit(map(with_body, envelopes), duplicates)
        with self._monitor as in_flight:
            self._ahead, self._unread = {}, in_flight.shorten(work, len(deliveries))
        return Batch(self._config, self.permit.unclaimed(deliveries), duplicates)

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

    # Running it

    def _carry_out(self, work: Work, transaction: Batch | KeyRetry) -> None:
        """Does the work to its end, and tries again after outages of the database. Stops early if it must not be committed."""
        began_s, failures, registry = time.monotonic(), 0, self._config.registry
        released = ""
        while True:
            try:
                if self._former is not None:
                    self._drive(self._end_former(self._former))
                    self._former = None
                with self.permit.sharing():
                    self._drive(transaction.commands())
                outages.back(self._config.store.url, self._user)
                if registry is not None:
                    outages.back(registry.url, self._user)
                break
            except Released as error:
                released = str(error)
                break
            except Exception as error:
                if isinstance(error, StoreUnavailable) and not self.permit.may_commit():
                    break  # a stop closes a connection that waits, which is no outage
                failures += 1
                in_a_run = transaction.discards.lost(error)
                tell_discards(self._shared, transaction)
                # If only the run's own connection is lost, the next try succeeds.
                if not (in_a_run and failures == 1 and isinstance(error, StoreUnavailable)):
                    self._report(error, Stall(began_s, _told(error)), work, first=failures == 1)
                if not self.permit.may_commit() or self._monitor.wait_for(_stops, _DATABASE_AGAIN.after(failures)):
                    break
        transaction.discards.given_back(lambda: self.permit.refusal() or released)
        self._settle(work, transaction, began_s)

    def _end_former(self, session: Session) -> Commands[None]:
        """Frees the locks of the abandoned thread. Safety does not rest on this: that thread will not commit in any case."""
        yield from self._config.store.sessions.end(session)

    def _report(self, error: Exception, stall: Stall, work: Work, *, first: bool) -> None:
        """Reports an error that costs no attempt. Raises ConfigError if the tables do not fit."""
        store, registry = self._config.store, self._config.registry
        if misfit := schema.misfit(store, error):
            raise misfit from error
        with self._monitor as in_flight:
            in_flight.stalled(work, stall)
        if isinstance(error, RegistryError) and registry is not None:
            outages.lost(registry.url, self._user, error)
        elif isinstance(error, StoreUnavailable) or fault_within(error) in _OUTAGES:
            outages.lost(store.url, self._user, error)
        elif first:
            _log.critical("engine_broke", exc_info=error, consumer=self._shared.group, effect="the messages are tried again")

    def _settle(self, work: Work, transaction: Batch | KeyRetry, began_s: float) -> None:
        """Passes on the finished messages to be acknowledged, and takes back the others."""
        deliveries = transaction.deliveries if isinstance(transaction, Batch) else transaction.done
        outcomes = [delivery.outcome for delivery in deliveries]
        counts = Counter({outcome.value: count for outcome in Outcome if (count := outcomes.count(outcome))})
        done = [item for item, outcome in zip(work.items, outcomes, strict=False) if outcome is not None]
        now_s, cpu_s = time.monotonic(), self._cpu_used_s()
        with self._monitor as in_flight:
            if counts:
                in_flight.counts.add(counts)
                in_flight.counts.add_types(deliveries)
            if done:
                in_flight.counts.add_duplicates(
                    done,
                    [one.outcome is Outcome.DUPLICATE and one.resent is None for one in deliveries if one.outcome is not None],
                )
            in_flight.settle(work, done, now_s, cpu_s - self._cpu_s)
        if work.lease is None:
            self._replaying = "duplicate" in counts and not any(delivery.begun for delivery in deliveries)
        if "parked" in counts or work.lease is not None:
            self._shared.wake.set()
        tell(self._shared, transaction, deliveries, counts, now_s - began_s)
        size = self._size * (_SHRINK if transaction.contended else _GROW)
        self._size = min(max(1.0, size), float(self._config.consumer.batch_max))
        self.permit.work = Work(self._index)

    def _cpu_used_s(self) -> float:
        """Returns the processor time of this thread, with that of its work on the event loop."""
        return time.thread_time() + (self._runner.cpu_s if isinstance(self._runner, AsyncRunner) else 0.0)

    def _drive(self, commands: Commands[None]) -> None:
        runner, loop = self._runner, self._shared.loop
        if isinstance(runner, Runner):
            runner.drive(commands)
            return
        assert loop is not None
        future = asyncio.run_coroutine_threadsafe(runner.drive(commands), loop)
        while not concurrent.futures.wait([future], timeout=_LOOK_S).done:
            if self.permit.must_cancel():
                loop.call_soon_threadsafe(runner.cancel)
        if future.cancelled():
            raise Released("the process is stopping, or the partition was given up")
        future.result()

    def _close(self) -> None:
        runner, loop = self._runner, self._shared.loop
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


def _stops(in_flight: InFlight) -> bool:
    return in_flight.phase is not Phase.RUNNING


def _told(error: Exception) -> str:
    """Returns what ``health`` may show of an error. The text of any but the registry's may quote a message."""
    return describe_error(error) if isinstance(error, RegistryError) else type(error).__name__
