"""Runs a relay for as long as its registration in the database lasts. Then ``Relay`` makes a new object."""

from __future__ import annotations

import os
import random
import socket
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from bothends.brokers.contract import Broker
from bothends.core.backoff import Breaker
from bothends.core.linger import Gathering
from bothends.core.relay_rules import fair_share, lanes_of, mask_of, surplus
from bothends.errors import Blame, PublishError
from bothends.relay.batches import NOT_SENT, RowBatch
from bothends.relay.broker_receipts import Receipts
from bothends.relay.events import BrokerPaused, BrokerResumed, LanesChanged, Observe, Published, Registered, Stopped
from bothends.relay.frozen_workers import FrozenWorkers
from bothends.relay.hooks import RelayHooks
from bothends.relay.pipeline import FencedOff, Pipeline
from bothends.relay.records import LANE, TOPIC
from bothends.relay.retries import ASK_S, Retries
from bothends.relay.settings import RelaySettings
from bothends.relay.table_source import Polling
from bothends.stores import Store
from bothends.stores.common.leases import Survey
from bothends.stores.connection import is_pooled
from bothends.stores.contract import RelaySteps
from bothends.stores.receipts import GivesReceipts
from bothends.stores.refusals import Refusals
from bothends.stores.restores import Restore
from bothends.stores.steps import Executor, run
from bothends.system.processes import lives, this_process
from bothends.system.wakeup import WakeUp
from bothends.telemetry import logs, outages

if TYPE_CHECKING:
    from bothends.stores.postgresql.wal.replication import Replication

__all__ = ["MakeHooks", "RelayLease"]

MakeHooks = Callable[[Store, Pipeline], RelayHooks]

_log = logs.get("relay")

_ROTATE_S = 2.0
_REPORT_WAIT_S = 0.005
_GRAIN_S = 0.001
"""Clients can only wait for whole milliseconds, so an event that is due sooner than that counts as due."""
_SILENCE_TOPICS_MAX = 20


class RelayLease:
    """Publishes under one registration. ``former`` is this relay's last one, which ends now. ``replicate`` connects to the
    database's log; it is None for polling."""

    def __init__(
        self,
        store: Store,
        steps: RelaySteps,
        executor: Executor,
        broker: Broker,
        settings: RelaySettings,
        name: str,
        wake_up: WakeUp,
        observe: Observe,
        former: int | None,
        replicate: Callable[[], Replication] | None,
        receipts: Receipts,
        refusals: Refusals,
        restores: Sequence[Restore],
        make_hooks: MakeHooks,
    ) -> None:
        self._steps = steps
        self._executor = executor
        self._broker = broker
        self._name = name
        self._settings = settings
        self._wake_up = wake_up
        self._observe = observe
        self._breaker, self._gathering = Breaker(), Gathering(settings.batch_max)
        self._gathers = isinstance(broker, GivesReceipts)
        """Whether the broker is a database server. The clients of others batch by themselves, or a page costs them little."""
        self.me = run(
            steps.leases.register(
                name=name,
                pid=os.getpid(),
                host=socket.gethostname()[:255],
                lease_s=settings.lease_s,
                former=former,
                process=this_process(),
                wants=settings.source,
                source="poll" if replicate is None else "standby",
            ),
            executor,
        )
        self._pipeline = Pipeline(self.me, store.admin, steps, executor, broker, settings, name, self._renew_if_due, receipts)
        self._receipts = receipts
        self._refusals = refusals
        self._run = self._pipeline.run
        self._pipeline.restores = restores
        self._retries = Retries(self._pipeline, observe)
        self._frozen = FrozenWorkers(store.sessions, store.admin, self._run, settings.lease_s)
        self._pipeline.hooks = make_hooks(store, self._pipeline)
        self._source: Polling = Polling(self._pipeline)
        if replicate is not None:
            from bothends.relay.wal.source import WalSource

            self._source = WalSource(self._pipeline, replicate, observe, pooled=is_pooled(executor))
        self._watch_leftover: Callable[[float], None] = lambda now: None
        if steps.dialect.has_log and settings.source != "wal":
            from bothends.relay.wal.source import Leftover

            self._watch_leftover = Leftover(steps, self._run, settings.wal_budget_mb).watch
        self._renewed_at = time.monotonic()
        self._stored_as = ""
        """The source that the last renewal has stored."""
        self._tick_at = 0.0
        self._rotate_at = time.monotonic() + _ROTATE_S
        self._leaving = 0
        self._leaving_with: list[RowBatch] = []
        observe(Registered(self.me))

    # The loop

    def serve(self, stop: threading.Event, ready: threading.Event, stop_timeout_s: float, turned: Callable[[], None]) -> None:
        """Does what ``Relay.run`` says. Raises FencedOff when the lease is lost, and errors of the database's driver."""
        deadline: float | None = None
        while True:
            now = time.monotonic()
            if now >= self._tick_at:
                self._tick(now)
                ready.set()
                turned()
            if stop.is_set():
                deadline = now + stop_timeout_s if deadline is None else deadline
                drained = not self._pipeline.window and not self._retries.sent
                if drained or now >= deadline or (self._breaker.open and not self._pipeline.pending()):
                    self._end(drained)
                    return
            self._turn(now, stopping=stop.is_set())

    def _turn(self, now: float, *, stopping: bool) -> None:
        settled = self._pipeline.collect(0)
        if self._pipeline.failure is not None:
            self._recover()
        self._report()
        if self._breaker.open:
            self._source.turn(now, broker_away=True)
            self._probe_broker(now)
            self._pause(now, stopping)
            return
        if stopping:
            self._retries.answers()
        else:
            self._retries.turn()
        if self._retries.trouble is None:
            self._watch_silence(now)
        if self._retries.trouble is not None:
            self._broker_failed(self._retries.trouble)
            return
        more = False
        if not stopping:
            self._source.turn(now, broker_away=False)
            if self._pipeline.hooks.do_due_work(now):
                self._source.notify()
            if self._pipeline.room and now >= self._gathering.until_s:
                if time.monotonic() - self._renewed_at > self._settings.lease_s / 2:
                    self._tick(time.monotonic())  # this process was frozen, so another relay may have its lanes
                more = self._fetch(now)
        if not more and not settled:
            self._pause(now, stopping)

    def _fetch(self, now: float) -> bool:
        window = self._pipeline.window
        before = len(window)
        more = self._source.fetch(now)
        if self._gathers and len(window) > before and window[-1].rows:
            self._gathering.sent(len(window[-1].rows), now)
        return more

    def _pause(self, now: float, stopping: bool) -> None:
        """Waits until the broker reports, an event is due, a notification comes, or the lease has to be renewed."""
        until = self._breaker.probe_at if self._breaker.open else self._tick_at if stopping else self._source.next_at
        until = min(self._tick_at, until)
        left = max(0.0, until - time.monotonic())
        if self._pipeline.again or self._pipeline.full:  # waits for room in the publisher
            left = max(left, _REPORT_WAIT_S)
        elif self._pipeline.fresh and self._pipeline.collect(_GRAIN_S):
            return
        if (gathers_s := self._gathering.until_s - time.monotonic()) > 0:
            if self._wake_up.wait(gathers_s):
                self._source.notify()
            return
        if not stopping and not self._breaker.open and self._source.wait(self._wake_up, self._tick_at):
            return
        if self._pipeline.window or self._retries.sent:
            if self._pipeline.pending() and not self._pipeline.failure:
                if not self._pipeline.room or stopping:
                    left = _REPORT_WAIT_S
                self._pipeline.collect(min(left, _REPORT_WAIT_S))
            else:
                self._wake_up.wait(0.001)
            if self._wake_up.was_notified():
                self._source.notify()
            return
        if self._wake_up.wait(min(left, self._settings.renew_s)) and not self._breaker.open:
            self._source.notify()

    def _report(self) -> None:
        if self._pipeline.published:
            records, self._pipeline.published = self._pipeline.published, 0
            self._refusals.succeeded()
            self._observe(Published(records, tuple(self._pipeline.topics.items())))
            self._pipeline.topics.clear()

    def _end(self, drained: bool) -> None:
        self._report()
        self._retries.abandon()
        self._source.end()
        self._pipeline.close(0.5)
        self._run(self._receipts.tick(last=True))
        self._run(self._steps.leases.leave(self.me))
        self._observe(Stopped(self.me, drained))

    def abandon(self) -> None:
        """Closes everything without waiting. Call it when the registration or the database connection is lost."""
        self._retries.abandon()
        self._source.abandon()
        self._pipeline.abandon()

    # Lease and lanes

    def _tick(self, now: float) -> None:
        self._source.tick(now)
        stored_as = self._stored_as
        survey = self._renew(now)
        self._tick_at = now + self._settings.renew_s
        self._run(self._receipts.tick())
        self._source.others = survey.others
        self._retries.expects = survey.has_aside
        # The survey has counted this relay as it was before the renewal.
        shares = None if self._end_dead_relays(survey.others) or stored_as != self._stored_as else survey.shares
        self._frozen.tick(now)
        self._watch_leftover(now)
        stands_by = self._source.name == "standby"
        live, free = shares or self._run(self._steps.leases.expire())
        if self._source.all_lanes:
            live = 1
        mine = self._pipeline.fetcher.lanes
        if free and not stands_by and mine.bit_count() < fair_share(live) and not self._leaving:
            self._take(fair_share(live) - mine.bit_count())
        elif not self._leaving:
            self._leaving = mine if stands_by else surplus(mine, live)
            self._leaving_with = list(self._pipeline.window)
            self._pipeline.fetcher.leave(self._leaving)
        alone = any(self._leaving >> row[LANE] & 1 for row in self._retries.sent)
        if self._leaving and not alone and not any(batch in self._pipeline.window for batch in self._leaving_with):
            self._give_up()
        if now >= self._rotate_at:
            self._rotate_at = now + _ROTATE_S
            self._run(self._steps.rows.free())

    def _renew(self, now: float) -> Survey:
        settings = self._settings
        unavailable = self._pipeline.unavailable
        detail = (
            self._breaker.reason
            if self._breaker.open
            else (
                "topics unavailable: "
                + "; ".join(f"{topic} ({unavailable[topic].reason})" for topic in sorted(unavailable)[:10])
                if unavailable
                else ""
            )
        )
        survey = self._run(
            self._steps.leases.renew_and_survey(
                self.me,
                lease_s=settings.lease_s,
                state="paused" if self._breaker.open else "ok",
                detail=detail[:500],
                wants=settings.source,
                source=self._source.name,
                reason=self._source.reason,
            )
        )
        if survey is None:
            raise FencedOff
        self._renewed_at, self._stored_as = now, self._source.name
        return survey

    def _renew_if_due(self) -> None:
        """Renews the lease if that is due. Must be called in every wait between two ticks."""
        if (now := time.monotonic()) >= self._renewed_at + self._settings.renew_s:
            self._renew(now)

    def _end_dead_relays(self, others: Sequence[tuple[int, str]]) -> bool:
        """Frees the lanes of relays whose process on this host is gone, before their leases run out. Returns whether there
        were any."""
        dead = [other for other, process in others if lives(process) is False]
        for other in dead:
            self._run(self._steps.leases.leave(other))
        return bool(dead)

    def _take(self, wanted: int) -> None:
        taken = self._run(self._steps.leases.take(self.me, wanted))
        if not taken:
            return
        mask = mask_of(taken)
        self._pipeline.fetcher.gain(self._run(self._steps.leases.cursors(mask)))
        self._pipeline.blocked.lanes |= mask
        self._pipeline.blocked.forget()
        self._pipeline.hooks.on_lanes_gained()
        self._retries.gain()
        self._source.notify()
        self._observe(LanesChanged(self.me, self._pipeline.fetcher.lanes.bit_count()))

    def _give_up(self) -> None:
        self._pipeline.hooks.before_settling()
        self._run(self._steps.leases.give_up(self.me, list(lanes_of(self._leaving))))
        self._retries.forget()
        self._leaving = 0
        self._leaving_with = []
        self._observe(LanesChanged(self.me, self._pipeline.fetcher.lanes.bit_count()))

    # Failures

    def _recover(self) -> None:
        _log.debug("relay_recovers", relay=self.me)
        unreported = dict.fromkeys(row[TOPIC] for batch in self._pipeline.window if not batch.done for row in batch.rows)
        failure = self._pipeline.failure
        unavailable = self._pipeline.unavailable
        causes = self._pipeline.recover()
        self._retries.forget()
        if not causes:
            # The cause is in a report that still waited for another record. Unless its topic is found, this happens again.
            self._ask_about([topic for topic in unreported if topic not in unavailable])
            if self._retries.trouble is None and unavailable.keys().isdisjoint(unreported):
                _log.warning(
                    "publish_failed",
                    relay=self.me,
                    error=failure,
                    effect="unconfirmed events are sent again",
                    do="if this repeats, look for a partition without a leader",
                )
        for topic, error in causes.items():
            if error.blame is Blame.TOPIC:
                self._retries.topic_failed(topic, error)
            elif error.blame is not Blame.MESSAGE:
                self._broker_failed(error)
        self._source.notify()

    def _broker_failed(self, error: PublishError) -> None:
        self._retries.trouble = None
        self._refusals.failed(self._broker.url, error)
        if error.lasts:  # the broker answers each probe, so the pauses would not grow
            self._breaker.failures = max(self._breaker.failures, self._refusals.count - 1)
        self._breaker.fail(time.monotonic(), random.random(), f"{error.reason}: {error}"[:500])
        self._observe(BrokerPaused(error.reason, self._breaker.failures))

    def _probe_broker(self, now: float) -> None:
        if not self._breaker.due(now):
            return
        try:
            self._broker.ping(ASK_S)
        except PublishError as error:
            self._broker_failed(error)
            return
        outages.back(self._broker.url, self._name)
        self._breaker.close()
        self._pipeline.last_report = time.monotonic()
        self._source.notify()
        self._observe(BrokerResumed())

    def _watch_silence(self, now: float) -> None:
        """Finds out why the publisher confirms nothing: because of the broker, a topic, or the publisher itself."""
        pipeline = self._pipeline
        silent_s = now - pipeline.last_report
        if not pipeline.pending() or silent_s < min(ASK_S, self._settings.silence_s):
            return
        try:
            self._broker.ping(ASK_S)
        except PublishError as error:
            self._retries.trouble = error
            return
        if silent_s >= self._settings.silence_s:
            pipeline.failure = PublishError(
                f"the publisher reported nothing for {silent_s:.0f} s, but the broker answers",
                blame=Blame.BROKER,
                reason="silent",
            )
            return
        waiting = next((batch.rows for batch in pipeline.window if not batch.done), [])
        if away := self._ask_about(list(dict.fromkeys(row[TOPIC] for row in waiting))[:_SILENCE_TOPICS_MAX]):
            pipeline.failure = PublishError(str(away), blame=Blame.TOPIC, reason=NOT_SENT)

    def _ask_about(self, topics: list[str]) -> PublishError | None:
        """Marks the unavailable ones of these topics, and returns the last one's error. Stops if the broker is away."""
        away = None
        for topic in topics:
            self._renew_if_due()
            error = self._retries.ask(topic)
            if self._retries.trouble is not None:
                break
            away = error or away
        return away
