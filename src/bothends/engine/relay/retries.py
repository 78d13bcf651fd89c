"""Publishes the events that could not be sent with the others, in order per key: rejected events (each alone), events that
waited behind them, events of topics that were unavailable, and delayed events."""

import random
import time
from collections import deque
from itertools import takewhile

from bothends.brokers.contract import BatchReport, Publisher
from bothends.core.backoff import BrokerCircuitBreaker
from bothends.core.error_texts import uncut
from bothends.core.relay_rules import TOO_LARGE
from bothends.engine.relay.events import (
    Observe,
    OutboxEventDeadLettered,
    PublishRejectedNotice,
    TopicBecameAvailable,
    TopicBecameUnavailable,
)
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.engine.relay.records import (
    ATTEMPTS,
    FLAG,
    KEY,
    LANE,
    NOT_SENT,
    SEQ,
    STATE,
    TOPIC,
    OutboxRowBatch,
    Row,
    too_large_error,
)
from bothends.errors import Blame, PublishError

PERMANENT_REASONS = frozenset({"too_large", "invalid", "unreadable"})
"""Rejection reasons that a retry cannot fix. Such an event becomes a dead letter the first time it is rejected on its own."""
UNAVAILABLE_TOPICS_MAX = 1000
BROKER_TIMEOUT_S = 0.9
"""Longest wait for the broker, in seconds. Must be below 1 s, since the lease is renewed each second."""
_RELEASE_INTERVAL_S = 0.1
_SURVEY_INTERVAL_S = 0.25
_HEADS_MAX = 100
_REQUESTS_MAX = 100
_BATCH_ROWS_MAX = 250
"""Most rows in one batch of held or delayed events. It is small because their sizes are unknown until they are read."""


class RelaySingleRecordRetrySender:
    """Sends one record at a time through a separate publisher, so that a rejection can only be about that record. The main
    pipeline continues meanwhile. After a failure the publisher is abandoned, as the broker contract requires."""

    def __init__(self, pipeline: PublishPipeline, name: str) -> None:
        self._pipeline = pipeline
        self._name = f"{pipeline.name}-{name}"
        self._silence_s = pipeline.settings.silence_s
        self._publisher: Publisher | None = None
        self._last_batch_number = 0
        self._sent_at = 0.0
        self.row: Row | None = None

    def send(self, row: Row) -> PublishError | None:
        """Sends ``row``. Returns the error if it is rejected at once. Otherwise ``poll_answer`` later returns the broker's
        answer."""
        try:
            records = self._pipeline.make_records([row])
        except ValueError as error:
            return PublishError(f"the row cannot be read: {error}", blame=Blame.MESSAGE, reason="unreadable")
        if self._publisher is None:
            self._publisher = self._pipeline.new_publisher(self._name)
            self._last_batch_number = 0
        self._last_batch_number += 1
        try:
            self._publisher.send(self._last_batch_number, records)
        except PublishError as error:
            self.abandon()
            return error
        self.row = row
        self._sent_at = time.monotonic()
        return None

    def poll_answer(self) -> tuple[Row, PublishError | None] | None:
        """Returns the row that was sent and its error, which is None if the broker confirmed it. Returns None while the broker
        has not answered."""
        if self.row is None or self._publisher is None:
            return None
        row = self.row
        reports = self._publisher.poll(0) or self._await_report_if_broken(self._publisher)
        error = reports[0].failures.get(0) if reports else self._publisher.broken()
        # "Not sent" only says that something else failed. Prefer the publisher's own error, which names the cause.
        if error is not None and error.reason == NOT_SENT:
            error = self._publisher.broken() or error
        if error is None and not reports:
            if time.monotonic() - self._sent_at <= self._silence_s:
                return None
            error = PublishError("the broker has not confirmed the record in time", blame=Blame.BROKER, reason="silent")
        self.row = None
        if error is not None:
            self.abandon()
        return row, error

    @staticmethod
    def _await_report_if_broken(publisher: Publisher) -> list[BatchReport]:
        """If the publisher is broken, waits briefly for its report on the pending record. A client that a record has broken
        first reports that it is broken, and only later why."""
        deadline = time.monotonic() + BROKER_TIMEOUT_S
        while publisher.broken() is not None and publisher.pending() and time.monotonic() < deadline:
            if reports := publisher.poll(0.05):
                return reports
        return []

    def abandon(self) -> None:
        publisher = self._publisher
        self._publisher = None
        self.row = None
        if publisher is not None:
            publisher.abandon()


class HeldEventPublisher:
    """Publishes the rows of the tables ``held`` and ``delayed`` when they are due, and probes unavailable topics."""

    def __init__(self, pipeline: PublishPipeline, observe: Observe) -> None:
        self._me = pipeline.me
        self._run = pipeline.run
        self._held = pipeline.steps.held
        self._broker = pipeline.broker
        self._pipeline = pipeline
        self._observe = observe
        self._unavailable_topics = pipeline.unavailable_topics
        self._event_probe = RelaySingleRecordRetrySender(pipeline, "events")
        self._topic_probe = RelaySingleRecordRetrySender(pipeline, "topics")
        pipeline.rows_sent_alone = lambda: self.rows_in_flight
        self._rows_to_send_alone: deque[Row] = deque()
        self._recovered_topics: list[str] = []
        """Topics that are available again and still have waiting rows."""
        self._next_survey_at = 0.0
        self._next_release_at = 0.0
        self._has_due_delayed_rows = False
        self.may_have_work = True
        """Whether there may be held or delayed rows to process. While this is False, only the lease renewals check for them."""
        self.broker_error: PublishError | None = None
        """An error of the broker itself, not of a topic or an event, that a probe has run into."""

    def on_lanes_gained(self) -> None:
        """Loads the topics that the previous owners of this relay's lanes found unavailable. Each is probed at once."""
        for topic in self._run(self._held.unavailable_topics(self._pipeline.fetcher.lanes, UNAVAILABLE_TOPICS_MAX)):
            if topic not in self._recovered_topics:
                self._unavailable_topics.setdefault(topic, BrokerCircuitBreaker(reason="another relay found it unavailable"))
        self._next_survey_at = 0.0
        self.may_have_work = True

    def mark_topic_unavailable(self, topic: str, error: PublishError) -> None:
        """Marks a topic as unavailable and sets the time of its next probe."""
        if topic not in self._unavailable_topics:
            self._observe(TopicBecameUnavailable(topic, error.reason))
            self._unavailable_topics[topic] = BrokerCircuitBreaker()
        if topic in self._recovered_topics:
            self._recovered_topics.remove(topic)
        self._unavailable_topics[topic].fail(time.monotonic(), random.random(), str(error))

    def check_topic(self, topic: str) -> PublishError | None:
        """Asks the broker whether a topic is usable. If the topic or the broker is not, records the error and returns it."""
        second = self._pipeline.settings.second_broker
        if second is not None and second.has_topic(topic):
            return None  # only sending a record can tell
        try:
            state = self._broker.topic(topic, BROKER_TIMEOUT_S)
        except PublishError as error:
            self.broker_error = error
            return error
        if state.state == "ok":
            return None
        topic_error = PublishError(f"topic {topic!r}: {state.state} {state.detail}", blame=Blame.TOPIC, reason=state.state)
        self.mark_topic_unavailable(topic, topic_error)
        return topic_error

    def reset_cached_work(self) -> None:
        """Discards what was read from the ``held`` table. Must be called after the batches in flight were dropped, because the
        rows may have changed."""
        self._rows_to_send_alone.clear()
        self._next_survey_at = 0.0
        self._next_release_at = 0.0
        self.may_have_work = True

    def abandon(self) -> None:
        self._event_probe.abandon()
        self._topic_probe.abandon()

    @property
    def rows_in_flight(self) -> list[Row]:
        """The rows that were sent alone and wait for the broker's answer."""
        return [row for row in (self._event_probe.row, self._topic_probe.row) if row is not None]

    # Each iteration of the relay's loop

    def do_due_work(self) -> None:
        """Retries, releases and probes whatever is due. Waits at most ``BROKER_TIMEOUT_S`` seconds for the broker."""
        self.collect_probe_answers()
        now = time.monotonic()
        expects_work = self.may_have_work or self._pipeline.blocked_keys.lanes
        if (now >= self._next_survey_at and expects_work) or self._pipeline.has_new_delayed_rows:
            self._survey_waiting_rows(now)
        waiting_topics = self._unavailable_topics or self._recovered_topics
        if not (self._pipeline.blocked_keys.lanes or waiting_topics or self._has_due_delayed_rows):
            return
        if self._event_probe.row is None and self._rows_to_send_alone:
            self._retry_row_alone(self._rows_to_send_alone.popleft())
        self._probe_unavailable_topic(now)
        if now < self._next_release_at or not self._pipeline.has_room:
            return
        # Rows stay in ``held`` or ``delayed`` until their batch is settled. Reading those tables again before that would send
        # the same rows twice.
        if any(batch.kind in ("held", "delayed") for batch in self._pipeline.window):
            return
        if not (self._release_rows_of_recovered_topics() or self._release_due_held_rows() or self._send_due_delayed_rows()):
            self._next_release_at = now + _RELEASE_INTERVAL_S

    def collect_probe_answers(self) -> None:
        if (event := self._event_probe.poll_answer()) is not None:
            self._record_probe_outcome(*event)
        if (topic := self._topic_probe.poll_answer()) is not None:
            row, error = topic
            # A rejection of the event itself also shows that its topic is reachable again.
            if error is None or error.blame is Blame.MESSAGE:
                self._mark_topic_available(row[TOPIC])
            self._record_probe_outcome(row, error)

    def _survey_waiting_rows(self, now: float) -> None:
        """Reads which lanes have held rows and when the next delayed row is due. Applies operators' requests first."""
        work = self._run(self._held.work(self._pipeline.fetcher.lanes))
        if work.requests:
            self._apply_operator_requests()
            work = self._run(self._held.work(self._pipeline.fetcher.lanes))  # a skipped row may block its key again
        self._pipeline.has_new_delayed_rows = False
        # A batch in flight may be about to hold rows that the query could not see yet. Its lanes must stay marked, or later
        # events of those keys would not be checked.
        in_flight = 0
        for batch in self._pipeline.window:
            in_flight |= batch.blocked_lanes
        self._pipeline.blocked_keys.lanes = work.blocked_lanes | in_flight
        due_in_s = work.delayed_in_s
        self._has_due_delayed_rows = due_in_s is not None and due_in_s <= 0
        self.may_have_work = work.requests or (due_in_s is not None and due_in_s < self._pipeline.settings.lease_s)
        wait_s = _SURVEY_INTERVAL_S if due_in_s is None else max(0.001, due_in_s)
        self._next_survey_at = now + min(_SURVEY_INTERVAL_S, wait_s)
        self._pipeline.blocked_keys.clear_cache()

    def _apply_operator_requests(self) -> None:
        """Carries out operators' requests for held rows. A request for a row that is being published right now is postponed."""
        batches = [batch.rows for batch in self._pipeline.window if batch.kind == "held"]
        seqs_in_flight = {row[SEQ] for rows in (self.rows_in_flight, *batches) for row in rows}
        for seq, request in self._run(self._held.requests(self._pipeline.fetcher.lanes, _REQUESTS_MAX)):
            self._rows_to_send_alone.clear()
            if seq not in seqs_in_flight:
                self._pipeline.run_fenced(self._held.grant(self._me, seq, request))

    # Rejected events

    def _retry_row_alone(self, row: Row) -> None:
        if row[TOPIC] in self._unavailable_topics or not self._pipeline.fetcher.lanes >> row[LANE] & 1:
            return
        error = too_large_error() if row[FLAG] == TOO_LARGE else self._event_probe.send(row)
        if error is not None:
            self._record_probe_outcome(row, error)

    def _record_probe_outcome(self, row: Row, error: PublishError | None) -> None:
        """Records the outcome of a row that was sent alone."""
        if error is None:
            self._pipeline.hooks.on_confirmed([row])
            self._pipeline.run_fenced(self._held.release(self._me, [row[SEQ]]))
            self._pipeline.published_count += 1
            self._pipeline.count_by_topic([row])
        elif error.blame is Blame.TOPIC:
            self.mark_topic_unavailable(row[TOPIC], error)
        elif error.blame is not Blame.MESSAGE:
            self.broker_error = error
        else:
            policy = self._pipeline.policies.for_row(row)
            attempts = row[ATTEMPTS] + 1
            dead = error.reason in PERMANENT_REASONS or policy.exhausted(attempts)
            delay_s = None if dead else policy.delay_s(attempts, random.random())
            passed = dead and policy.then == "pass"
            text = uncut(str(error))
            steps = self._held.retry(
                self._me, row[SEQ], attempts=attempts, delay_s=delay_s, passed=passed, reason=error.reason, error=text
            )
            self._pipeline.run_fenced(steps)
            self._observe(PublishRejectedNotice(row[TOPIC], error.reason, attempts))
            if dead:
                self._observe(OutboxEventDeadLettered(row[TOPIC], error.reason, not passed and row[KEY] is not None))
        self._next_release_at = 0.0

    def _release_due_held_rows(self) -> bool:
        """Queues the rejected rows whose retry is due, to be sent alone. Sends the rows that only waited behind them as one
        batch. Returns whether there was such a batch."""
        if not self._pipeline.blocked_keys.lanes or self._rows_to_send_alone or self._event_probe.row is not None:
            return False
        heads = self._run(self._held.due(self._pipeline.fetcher.lanes, sorted(self._unavailable_topics), _HEADS_MAX))
        self._rows_to_send_alone.extend(row for row in heads if row[STATE] == "retrying")
        max_rows = min(self._pipeline.settings.batch_max, _BATCH_ROWS_MAX)
        rows: list[Row] = []
        for lane, topic, key in dict.fromkeys((h[LANE], h[TOPIC], h[KEY]) for h in heads if h[STATE] == "behind"):
            if len(rows) < max_rows:
                following = self._run(self._held.run(lane, topic, key, max_rows - len(rows)))
                rows += takewhile(lambda row: row[STATE] == "behind", following)
        if rows:
            self._pipeline.send(OutboxRowBatch("held", rows))
        return bool(rows)

    # Unavailable topics

    def _probe_unavailable_topic(self, now: float) -> None:
        if self._topic_probe.row is not None:
            return
        due = [(breaker.probe_at, topic) for topic, breaker in self._unavailable_topics.items() if now >= breaker.probe_at]
        if not due:
            return
        topic = min(due)[1]
        if self.check_topic(topic) is not None:
            return
        waiting = self._run(self._held.waiting(self._pipeline.fetcher.lanes, topic, _HEADS_MAX))
        free = [row for row, has_blocker in waiting if not has_blocker]
        if not free:
            self._mark_topic_available(topic)
        elif (refused := self._topic_probe.send(free[0])) is not None:
            self._record_probe_outcome(free[0], refused)

    def _mark_topic_available(self, topic: str) -> None:
        if self._unavailable_topics.pop(topic, None) is not None:
            self._observe(TopicBecameAvailable(topic))
            self._recovered_topics.append(topic)
        self._next_release_at = 0.0

    def _release_rows_of_recovered_topics(self) -> bool:
        """Publishes the held rows of topics that are available again. A row whose key is also blocked for another reason stays
        held. Returns whether there were any rows."""
        for topic in list(self._recovered_topics):
            waiting = self._run(self._held.waiting(self._pipeline.fetcher.lanes, topic, _BATCH_ROWS_MAX))
            behind = [row[SEQ] for row, has_blocker in waiting if has_blocker]
            if behind:
                self._pipeline.run_fenced(self._held.get_behind(self._me, behind))
            rows = [row for row, has_blocker in waiting if not has_blocker]
            if rows:
                self._pipeline.send(OutboxRowBatch("held", rows))
            # A batch in flight may still move rows of this topic to ``held``. If the topic were forgotten now, nothing would
            # release them.
            elif not waiting and not any(h.state == "unavailable" for batch in self._pipeline.window for h in batch.holds):
                self._recovered_topics.remove(topic)
            if waiting:
                return True
        return False

    # Delayed events

    def _send_due_delayed_rows(self) -> bool:
        if not self._has_due_delayed_rows:
            return False
        due = self._run(self._held.delayed_due(self._pipeline.fetcher.lanes, _BATCH_ROWS_MAX))
        self._has_due_delayed_rows = bool(due)
        if not due:
            return False
        keys_about_to_be_held = self._pipeline.keys_about_to_be_held()
        batch = OutboxRowBatch("delayed", [])
        for row in due:
            if row[FLAG] == TOO_LARGE:
                batch.hold(row, "retrying", reason="too_large")  # it is sent alone next, which decides what happens to it
            elif row[TOPIC] in self._unavailable_topics:
                batch.hold(row, "unavailable")
            elif row[FLAG] or (row[TOPIC], row[KEY]) in keys_about_to_be_held:
                batch.hold(row, "behind")
            else:
                batch.rows.append(row)
        return self._pipeline.send(batch)
