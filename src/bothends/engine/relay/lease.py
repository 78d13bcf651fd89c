"""Runs a relay's main loop under one lease: renews the lease, shares the lanes with other relays, and reacts to failures.

When the lease is lost, or the relay hands its work over, ``Relay`` registers again and creates a new ``LeasedRelayLoop``.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from bothends.base.system.processes import lives
from bothends.base.system.wakeup import RelayWakeUpSocket
from bothends.brokers.contract import Broker
from bothends.core.backoff import BrokerCircuitBreaker
from bothends.core.relay_rules import RelayLingerPolicy, fair_share, lanes_of, mask_of, surplus
from bothends.engine.relay.broker_receipts import BrokerReceiptRecorder
from bothends.engine.relay.events import (
    Observe,
    PublishingPausedNotice,
    PublishingResumed,
    RecordsPublished,
    RelayLaneOwnershipNotice,
    RelayRegistered,
    RelayStopped,
)
from bothends.engine.relay.frozen_workers import FrozenSessionKiller
from bothends.engine.relay.handover import REACHES_BROKER, STANDBY_REASON, RelayHandover
from bothends.engine.relay.hooks import RelayFeatureHooks
from bothends.engine.relay.pipeline import PublishPipeline, RelayFencedOff
from bothends.engine.relay.records import LANE, NOT_SENT, TOPIC, OutboxRowBatch
from bothends.engine.relay.retries import BROKER_TIMEOUT_S, HeldEventPublisher
from bothends.engine.relay.settings import RelaySettings
from bothends.engine.relay.table_source import OutboxTableSource
from bothends.errors import Blame, PublishError
from bothends.stores import Store, unavailable_topics
from bothends.stores.common.leases import RelayLeaseRenewalResult
from bothends.stores.connection import is_pooled
from bothends.stores.contract import RelaySteps
from bothends.stores.receipts import BrokerWithFailoverCheck
from bothends.stores.restores import DatabaseRestoreRecord
from bothends.stores.steps import SqlExecutor
from bothends.stores.troubles import ServerErrorHealthReporter
from bothends.telemetry import logs, outages

if TYPE_CHECKING:
    from bothends.stores.postgresql.wal.replication import ReplicationConnection


MakeHooks = Callable[[Store, PublishPipeline], RelayFeatureHooks]

_log = logs.get("relay")

_ROTATE_S = 2.0
_REPORT_WAIT_S = 0.005
_WAIT_MIN_S = 0.001
"""Clients can only wait for whole milliseconds, so an event that is due sooner than that counts as due."""
_SILENCE_TOPICS_MAX = 20
_REASONS_MAX, _REASON_MAX = 100, 500


class LeasedRelayLoop:
    """The main loop of a relay for as long as one registration, with the id ``me``, keeps its lease. ``replicate`` opens a
    connection to the write-ahead log, and is None if the relay only polls. ``outage`` is what ``serve`` has returned for the
    previous registration."""

    def __init__(
        self,
        store: Store,
        steps: RelaySteps,
        executor: SqlExecutor,
        broker: Broker,
        settings: RelaySettings,
        name: str,
        wake_up: RelayWakeUpSocket,
        observe: Observe,
        me: int,
        replicate: Callable[[], ReplicationConnection] | None,
        receipts: BrokerReceiptRecorder,
        refusals: ServerErrorHealthReporter,
        restores: Sequence[DatabaseRestoreRecord],
        make_hooks: MakeHooks,
        outage: BrokerCircuitBreaker | None,
    ) -> None:
        self._steps = steps
        self._executor = executor
        self._broker = broker
        self._name = name
        self._settings = settings
        self._wake_up = wake_up
        self._observe = observe
        self._breaker = outage or BrokerCircuitBreaker()
        self._linger = RelayLingerPolicy(settings.batch_max)
        self._may_linger = isinstance(broker, BrokerWithFailoverCheck)
        """Whether the relay may wait briefly to collect fuller pages. That pays off only if the broker is a database server:
        the clients of other brokers batch by themselves, or a page costs them little."""
        self.me = me
        renew = self._renew_lease_if_due
        self._pipeline = PublishPipeline(self.me, store.admin, steps, executor, broker, settings, name, renew, receipts)
        self._receipts = receipts
        self._refusals = refusals
        self._run = self._pipeline.run
        self._pipeline.restores = restores
        self._retries = HeldEventPublisher(self._pipeline, observe)
        self._handover = RelayHandover(self._pipeline, stands_by=outage is not None)
        self._frozen_workers = FrozenSessionKiller(store.sessions, store.admin, self._run, settings.lease_s)
        self._pipeline.hooks = make_hooks(store, self._pipeline)
        self._schedule = self._pipeline.hooks.schedule
        self._source = OutboxTableSource(self._pipeline)
        if replicate is not None:
            from bothends.engine.relay.wal.source import WalSource

            self._source = WalSource(self._pipeline, replicate, observe, pooled=is_pooled(executor))
        self._watch_unused_slot: Callable[[float], None] = lambda now: None
        if steps.dialect.has_log and settings.source != "wal":
            from bothends.engine.relay.wal.source import UnusedWalSlotDropper

            self._watch_unused_slot = UnusedWalSlotDropper(steps, self._run, settings.wal_budget_mb).drop_if_over_budget
        self._renewed_at = time.monotonic()
        self._stored_source = ""
        """The name of the event source that the last lease renewal stored."""
        self._admin = store.admin
        self._stored_reasons: dict[str, str] = {}
        self._next_renewal_at = 0.0
        self._renewal_error: Exception | None = None
        """The error of a renewal during a wait for the broker, which the main loop raises."""
        self._next_rotation_at = time.monotonic() + _ROTATE_S
        self._leaving_lanes = 0
        self._leaving_batches: list[OutboxRowBatch] = []
        observe(RelayRegistered(self.me))

    # The loop

    def serve(
        self, stop: threading.Event, ready: threading.Event, stop_timeout_s: float, count_iteration: Callable[[], None]
    ) -> BrokerCircuitBreaker | None:
        """Publishes until ``stop`` is set, then waits up to ``stop_timeout_s`` for the broker's confirmations and deregisters.
        Also deregisters to hand its work over to relays that reach the broker, and then returns its open circuit breaker.

        Raises RelayFencedOff when the lease is lost, and errors of the database driver.
        """
        deadline: float | None = None
        while True:
            if self._renewal_error is not None:
                raise self._renewal_error
            now = time.monotonic()
            if now >= self._next_renewal_at:
                survey = self._renew_lease_and_rebalance(now)
                ready.set()
                count_iteration()
                self._compare_broker_access(now, survey)
            if stop.is_set():
                deadline = now + stop_timeout_s if deadline is None else deadline
                drained = not self._pipeline.window and not self._retries.rows_in_flight
                # Stop when everything is confirmed or the timeout is over. Also stop if the broker is down and nothing is
                # pending, because no further confirmation can arrive.
                if drained or now >= deadline or (self._breaker.open and not self._pipeline.pending_count()):
                    self._deregister()
                    self._observe(RelayStopped(self.me, drained))
                    return None
            elif self._handover.is_due:
                self._hand_over()
                return self._breaker
            self._do_iteration(now, stopping=stop.is_set())

    def _do_iteration(self, now: float, *, stopping: bool) -> None:
        """Does one iteration of the main loop: collects confirmations, handles failures, sends the next page, or waits."""
        settled = self._pipeline.collect_reports(0)
        if self._pipeline.failure is not None:
            self._recover_from_publish_failure()
        self._report_published()
        # If rows were planned for now, fetch them at once instead of waiting for the next poll.
        if now >= self._schedule.due_at and not stopping and self._schedule.add_due_rows():
            self._source.request_fetch()
        if self._breaker.open:
            self._source.advance_phase(now, broker_away=True)
            self._pipeline.hooks.on_broker_away(now)
            self._resume_if_broker_answers(now)
            self._wait_for_work(now, stopping)
            return
        if stopping:
            self._retries.collect_probe_answers()
        else:
            self._retries.do_due_work()
        if self._retries.broker_error is None:
            self._diagnose_silent_publisher(now)
        if self._retries.broker_error is not None:
            self._pause_for_broker_failure(self._retries.broker_error)
            return
        more = False
        if not stopping:
            self._source.advance_phase(now, broker_away=False)
            if self._pipeline.hooks.do_due_work(now):
                self._source.request_fetch()
            if self._pipeline.has_room and now >= self._linger.until_s:
                if time.monotonic() - self._renewed_at > self._settings.lease_s / 2:
                    # The last renewal is so old that this process must have been frozen, and another relay may own its lanes by
                    # now. Renew first: if the lease is lost, that raises before a page is published a second time.
                    self._renew_lease_and_rebalance(time.monotonic())
                more = self._fetch_and_send_page(now)
        if not more and not settled:
            self._wait_for_work(now, stopping)

    def _fetch_and_send_page(self, now: float) -> bool:
        window = self._pipeline.window
        batches_before = len(window)
        more = self._source.fetch_and_send_page(now)
        if self._may_linger and len(window) > batches_before and window[-1].rows:
            self._linger.record_page(len(window[-1].rows), now)
        return more

    def _wait_for_work(self, now: float, stopping: bool) -> None:
        """Waits until the broker reports, an event is due, a notification comes, or the lease must be renewed."""
        until = duty_at = self._next_renewal_at if stopping else min(self._next_renewal_at, self._schedule.due_at)
        if self._breaker.open:
            until = min(until, self._breaker.probe_at)
        elif not stopping:
            until = min(until, self._source.next_fetch_at)
        left_s = max(0.0, until - time.monotonic())
        # The publisher needs time to free capacity. Without a minimum wait, a fetch that is already due would spin.
        if self._pipeline.log_pages_to_resend or self._pipeline.publisher_is_full:
            left_s = max(left_s, _REPORT_WAIT_S)
        elif self._pipeline.sent_since_last_wait and self._pipeline.collect_reports(_WAIT_MIN_S):
            return
        if (linger_s := self._linger.until_s - time.monotonic()) > 0:
            if self._wake_up.wait(linger_s):
                self._source.request_fetch()
            return
        if not stopping and not self._breaker.open and self._source.wait_for_events(self._wake_up, duty_at):
            return
        # A paused relay polls its publisher only once in each iteration, because that can take seconds and delay the next ping.
        if (self._pipeline.window or self._retries.rows_in_flight) and not self._breaker.open:
            if self._pipeline.pending_count() and not self._pipeline.failure:
                if not self._pipeline.has_room or stopping:
                    left_s = _REPORT_WAIT_S
                self._pipeline.collect_reports(min(left_s, _REPORT_WAIT_S))
            else:
                self._wake_up.wait(0.001)
            if self._wake_up.was_notified():
                self._source.request_fetch()
            return
        if self._wake_up.wait(min(left_s, self._settings.renew_s)) and not self._breaker.open:
            self._source.request_fetch()

    def _report_published(self) -> None:
        if self._pipeline.published_count:
            records = self._pipeline.published_count
            self._pipeline.published_count = 0
            self._refusals.succeeded()
            self._observe(RecordsPublished(records, tuple(self._pipeline.published_by_topic.items())))
            self._pipeline.published_by_topic.clear()

    def _deregister(self) -> None:
        self._report_published()
        self._retries.abandon()
        self._source.stop()
        self._pipeline.close(0.5)
        self._run(self._receipts.store_latest(last=True))
        self._run(self._steps.leases.leave(self.me))

    def abandon(self) -> None:
        """Closes the publishers and the event source without waiting. Call it when the registration or the database connection
        is lost."""
        self._retries.abandon()
        self._source.abandon()
        self._pipeline.abandon()

    # Lease and lanes

    def _renew_lease_and_rebalance(self, now: float) -> RelayLeaseRenewalResult:
        """Renews the lease, does the periodic maintenance, and takes or gives up lanes until this relay has its fair share."""
        if not self._handover.stands_by:
            self._source.before_renewal(now)
        stored_source = self._stored_source
        survey = self._renew_lease(now)
        self._next_renewal_at = now + self._settings.renew_s
        self._run(self._receipts.store_latest())
        self._source.other_relays = survey.others
        self._retries.may_have_work = survey.has_aside
        # The survey counted the relays as they were before this renewal. If a dead relay has been removed since, or this relay
        # has changed its source, those numbers are out of date and are queried again below.
        shares = None if self._deregister_dead_relays(survey.others) or stored_source != self._stored_source else survey.shares
        self._frozen_workers.end_frozen_sessions(now)
        self._watch_unused_slot(now)
        stands_by = self._stored_source == "standby"
        live, free = shares or self._run(self._steps.leases.expire())
        if self._source.needs_all_lanes:
            live = 1
        own_lanes = self._pipeline.fetcher.lanes
        if free and not stands_by and own_lanes.bit_count() < fair_share(live) and not self._leaving_lanes:
            self._take_lanes(fair_share(live) - own_lanes.bit_count())
        elif not self._leaving_lanes:
            # Lanes are handed over in two steps. First stop fetching them, and remember which batches are still in flight.
            self._leaving_lanes = own_lanes if stands_by else surplus(own_lanes, live)
            self._leaving_batches = list(self._pipeline.window)
            self._pipeline.fetcher.remove_lanes(self._leaving_lanes)
        has_probe_in_flight = any(self._leaving_lanes >> row[LANE] & 1 for row in self._retries.rows_in_flight)
        has_batch_in_flight = any(batch in self._pipeline.window for batch in self._leaving_batches)
        # Give the lanes up only after those batches and probes have finished. Otherwise the new owner would start from an older
        # cursor, and publish the same keys at the same time as this relay.
        if self._leaving_lanes and not has_probe_in_flight and not has_batch_in_flight:
            self._give_up_leaving_lanes()
        if now >= self._next_rotation_at:
            self._next_rotation_at = now + _ROTATE_S
            self._run(self._steps.rows.free())
        return survey

    def _renew_lease(self, now: float) -> RelayLeaseRenewalResult:
        settings = self._settings
        source, reason = self._source.name, self._source.fallback_reason
        if self._handover.stands_by:
            source, reason = "standby", STANDBY_REASON
        look_back_s = self._schedule.look_back_s(now)
        survey = self._run(
            self._steps.leases.renew_and_survey(
                self.me,
                look_back_s,
                lease_s=settings.lease_s,
                state="paused" if self._breaker.open else "ok",
                detail=self._describe_state()[:500],
                wants=settings.source,
                source=source,
                reason=reason,
            )
        )
        if survey is None:
            raise RelayFencedOff
        self._schedule.note_renewal(look_back_s, survey)
        self._renewed_at = now
        self._stored_source = source
        self._store_topic_reasons()
        return survey

    def _store_topic_reasons(self) -> None:
        """Stores for ``health`` why topics are unavailable. Writes only if the reasons have changed."""
        unavailable = self._pipeline.unavailable_topics
        reasons = {topic: unavailable[topic].reason[:_REASON_MAX] for topic in sorted(unavailable)[:_REASONS_MAX]}
        if reasons != self._stored_reasons:
            self._run(unavailable_topics.save(self._admin, self.me, reasons))
            self._stored_reasons = reasons

    def _describe_state(self) -> str:
        """Returns the ``detail`` of this relay's registration, which operators and other relays read."""
        if self._handover.stands_by:
            return f"it cannot reach the broker, and has handed its work over to other relays ({self._breaker.reason})"
        if self._breaker.open:
            return self._breaker.reason
        parts = [REACHES_BROKER] if self._handover.reaches_broker else []
        if unavailable := self._pipeline.unavailable_topics:
            reasons = [f"{topic} ({unavailable[topic].reason})" for topic in sorted(unavailable)[:10]]
            parts.append("topics unavailable: " + "; ".join(reasons))
        return "; ".join(parts)

    def _renew_lease_if_due(self) -> None:
        """Renews the lease if that is due. Must be called in every wait outside the main loop, so that the lease does not
        expire."""
        if (now := time.monotonic()) >= self._renewed_at + self._settings.renew_s:
            self._renew_lease(now)

    def stay_alive(self) -> None:
        """Keeps the lease and the source's stream during a request to the broker that takes longer than they last."""
        if self._renewal_error is None:
            try:
                self._renew_lease_if_due()
                self._source.keep_alive()
            except Exception as error:
                self._renewal_error = error

    def _deregister_dead_relays(self, others: Sequence[tuple[int, str]]) -> bool:
        """Frees the lanes of relays whose process on this host is gone, before their leases run out. Returns whether there
        were any."""
        dead = [other for other, process in others if lives(process, self._steps.dialect.has_server) is False]
        for other in dead:
            self._run(self._steps.leases.leave(other))
            self._next_renewal_at = 0.0  # it may have been the reader of the log, whose successor is elected at a renewal
        return bool(dead)

    def _take_lanes(self, wanted: int) -> None:
        taken = self._run(self._steps.leases.take(self.me, wanted))
        if not taken:
            return
        mask = mask_of(taken)
        self._pipeline.fetcher.add_lanes(self._run(self._steps.leases.cursors(mask)))
        # The previous owner may have held keys in these lanes. Assume that it has, so that a new event is checked against the
        # ``held`` table and cannot overtake an earlier event of its key.
        self._pipeline.blocked_keys.lanes |= mask
        self._pipeline.blocked_keys.clear_cache()
        self._pipeline.hooks.on_lanes_gained()
        self._retries.on_lanes_gained()
        self._source.request_fetch()
        self._observe(RelayLaneOwnershipNotice(self.me, self._pipeline.fetcher.lanes.bit_count()))

    def _give_up_leaving_lanes(self) -> None:
        self._pipeline.hooks.before_settling()
        self._run(self._steps.leases.give_up(self.me, list(lanes_of(self._leaving_lanes))))
        self._retries.reset_cached_work()
        self._leaving_lanes = 0
        self._leaving_batches = []
        self._observe(RelayLaneOwnershipNotice(self.me, self._pipeline.fetcher.lanes.bit_count()))

    # Handing over

    def _compare_broker_access(self, now: float, survey: RelayLeaseRenewalResult) -> None:
        if self._breaker.open:
            self._handover.watch_others(now)
        elif error := self._handover.ping_if_due(now, others_are_paused=survey.has_paused):
            self._pause_for_broker_failure(error)

    def _hand_over(self) -> None:
        """Ends the registration without waiting for the records in flight, as a stop does after its timeout. The next relay
        sends these again from the stored cursors, so any that still arrive are duplicates."""
        self._deregister()
        _log.warning(
            "relay_handed_over",
            relay=self.me,
            error=self._breaker.reason,
            effect="this relay stands by, and relays that reach the broker publish its events",
            do="check this host's route to the broker, and its broker_url",
        )

    # Failures

    def _recover_from_publish_failure(self) -> None:
        _log.debug("relay_recovers", relay=self.me)
        unreported = dict.fromkeys(row[TOPIC] for batch in self._pipeline.window if not batch.done for row in batch.rows)
        failure = self._pipeline.failure
        unavailable = self._pipeline.unavailable_topics
        causes = self._pipeline.recover()
        self._retries.reset_cached_work()
        if not causes:
            # No cause was reported, because the report that names it was still waiting for another record. Ask the broker about
            # the topics: unless the broken one is found, the same failure repeats.
            self._check_topics([topic for topic in unreported if topic not in unavailable])
            if self._retries.broker_error is None and unavailable.keys().isdisjoint(unreported):
                _log.warning(
                    "publish_failed",
                    relay=self.me,
                    error=failure,
                    effect="unconfirmed events are sent again",
                    do="if this repeats, look for a partition without a leader",
                )
        for topic, error in causes.items():
            if error.blame is Blame.TOPIC:
                self._retries.mark_topic_unavailable(topic, error)
            elif error.blame is not Blame.MESSAGE:
                self._pause_for_broker_failure(error)
        self._source.request_fetch()

    def _pause_for_broker_failure(self, error: PublishError) -> None:
        self._retries.broker_error = None
        self._refusals.failed(self._broker.url, error)
        # The broker answers pings although it keeps refusing to publish. Each successful ping closes the breaker, so carry the
        # number of refusals over, or the pauses would never grow.
        if error.lasts:
            self._breaker.failures = max(self._breaker.failures, self._refusals.count - 1)
        self._breaker.fail(time.monotonic(), random.random(), f"{error.reason}: {error}"[:500])
        self._observe(PublishingPausedNotice(error.reason, self._breaker.failures))

    def _resume_if_broker_answers(self, now: float) -> None:
        if not self._breaker.due(now):
            return
        if error := self._ping():
            self._pause_for_broker_failure(error)
            self._handover.note_failed_probe(now)
            return
        self._handover.note_answered_probe()
        outages.back(self._broker.url, self._name)
        self._breaker.close()
        self._pipeline.last_report_at = time.monotonic()
        self._source.request_fetch()
        self._observe(PublishingResumed())

    def _ping(self) -> PublishError | None:
        self._renew_lease_if_due()
        try:
            self._broker.ping(BROKER_TIMEOUT_S)
        except PublishError as error:
            return error
        return None

    def _diagnose_silent_publisher(self, now: float) -> None:
        """Finds out why the publisher confirms nothing: because of the broker, a topic, or the publisher itself."""
        pipeline = self._pipeline
        silent_s = now - pipeline.last_report_at
        if not pipeline.pending_count() or silent_s < min(BROKER_TIMEOUT_S, self._settings.silence_s):
            return
        if error := self._ping():
            self._retries.broker_error = error
            return
        if silent_s >= self._settings.silence_s:
            text = f"the publisher reported nothing for {silent_s:.0f} s, but the broker answers"
            pipeline.failure = PublishError(text, blame=Blame.BROKER, reason="silent")
            return
        waiting = next((batch.rows for batch in pipeline.window if not batch.done), [])
        if topic_error := self._check_topics(list(dict.fromkeys(row[TOPIC] for row in waiting))[:_SILENCE_TOPICS_MAX]):
            pipeline.failure = PublishError(str(topic_error), blame=Blame.TOPIC, reason=NOT_SENT)

    def _check_topics(self, topics: list[str]) -> PublishError | None:
        """Asks the broker about each topic and marks those that are unavailable. Returns the last error, if any. Stops early if
        the broker itself is unavailable."""
        last_error = None
        for topic in topics:
            self._renew_lease_if_due()
            error = self._retries.check_topic(topic)
            if self._retries.broker_error is not None:
                break
            last_error = error or last_error
        return last_error
