"""Publishes events that could not go out with the others, in order per key: refused events (each alone), events that waited
behind them, events of topics that were unavailable, and delayed events."""

from __future__ import annotations

import random
import time
from collections import deque
from itertools import takewhile

from bothends.brokers.contract import BatchReport, Publisher
from bothends.core.backoff import Breaker
from bothends.core.error_texts import uncut
from bothends.core.relay_rules import TOO_LARGE
from bothends.errors import Blame, PublishError
from bothends.relay.batches import NOT_SENT, RowBatch, too_large
from bothends.relay.events import DeadLettered, Observe, Rejected, TopicAway, TopicBack
from bothends.relay.pipeline import Pipeline
from bothends.relay.records import ATTEMPTS, FLAG, KEY, LANE, SEQ, STATE, TOPIC, Row

__all__ = ["Retries"]

AT_ONCE = frozenset({"too_large", "invalid", "unreadable"})
"""Reasons for which a retry cannot help. Such an event is dead when it is rejected alone for the first time."""
UNAVAILABLE_MAX = 1000
ASK_S = 0.9
"""Longest wait for the broker, in seconds. Must be below 1 s, since the lease is renewed each second."""
_LOOK_S = 0.1
_WORK_S = 0.25
_HEADS_MAX = 100
_REQUESTS_MAX = 100
_ASIDE_ROWS = 250
"""Most rows in one batch of held or delayed events. It is small because their sizes are unknown until they are read."""


class Probe:
    """Sends one record at a time through a publisher of its own, so that a rejection can only be about this record. The
    pipeline goes on meanwhile. After a failure the publisher is abandoned, as the broker contract requires."""

    def __init__(self, pipeline: Pipeline, name: str) -> None:
        self._pipeline = pipeline
        self._name = f"{pipeline.name}-{name}"
        self._silence_s = pipeline.settings.silence_s
        self._publisher: Publisher | None = None
        self._number = 0
        self._sent_at = 0.0
        self.row: Row | None = None

    def send(self, row: Row) -> PublishError | None:
        """Sends ``row``. Returns the error if it is refused at once; else ``answer`` has the broker's answer later."""
        try:
            records = self._pipeline.records([row])
        except ValueError as error:
            return PublishError(f"the row cannot be read: {error}", blame=Blame.MESSAGE, reason="unreadable")
        if self._publisher is None:
            self._publisher = self._pipeline.new_publisher(self._name)
            self._number = 0
        self._number += 1
        try:
            self._publisher.send(self._number, records)
        except PublishError as error:
            self.abandon()
            return error
        self.row = row
        self._sent_at = time.monotonic()
        return None

    def answer(self) -> tuple[Row, PublishError | None] | None:
        """Returns the row and its error (None: the broker confirmed it). Returns None while there is no answer."""
        if self.row is None or self._publisher is None:
            return None
        row = self.row
        reports = self._publisher.poll(0) or self._last_words(self._publisher)
        error = reports[0].failures.get(0) if reports else self._publisher.broken()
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
    def _last_words(publisher: Publisher) -> list[BatchReport]:
        """Waits for the report on this record. A client that a record has broken reports that first, and then why."""
        deadline = time.monotonic() + ASK_S
        while publisher.broken() is not None and publisher.pending() and time.monotonic() < deadline:
            if reports := publisher.poll(0.05):
                return reports
        return []

    def abandon(self) -> None:
        publisher, self._publisher, self.row = self._publisher, None, None
        if publisher is not None:
            publisher.abandon()


class Retries:
    def __init__(self, pipeline: Pipeline, observe: Observe) -> None:
        self._me = pipeline.me
        self._run = pipeline.run
        self._held = pipeline.steps.held
        self._broker = pipeline.broker
        self._pipeline = pipeline
        self._observe = observe
        self._unavailable = pipeline.unavailable
        self._event_probe, self._topic_probe = Probe(pipeline, "events"), Probe(pipeline, "topics")
        pipeline.alone = lambda: self.sent
        self._suspects: deque[Row] = deque()
        self._back: list[str] = []
        """Topics that are available again and still have waiting rows."""
        self._work_at = self._look_at = 0.0
        self._delayed = False
        self.expects = True
        """Whether there may be held or delayed work. While there is none, only the renewals of the lease look for it."""
        self.trouble: PublishError | None = None
        """A failure of the broker itself that a probe has met."""

    def gain(self) -> None:
        """Loads the topics that other relays found unavailable for the lanes of this one. Each is probed at once."""
        for topic in self._run(self._held.unavailable_topics(self._pipeline.fetcher.lanes, UNAVAILABLE_MAX)):
            if topic not in self._back:
                self._unavailable.setdefault(topic, Breaker(reason="another relay found it unavailable"))
        self._work_at = 0.0
        self.expects = True

    def topic_failed(self, topic: str, error: PublishError) -> None:
        """Marks a topic as unavailable and sets the time of its next probe."""
        if topic not in self._unavailable:
            self._observe(TopicAway(topic, error.reason))
            self._unavailable[topic] = Breaker()
        if topic in self._back:
            self._back.remove(topic)
        self._unavailable[topic].fail(time.monotonic(), random.random(), str(error))

    def ask(self, topic: str) -> PublishError | None:
        """Asks the broker about a topic. Returns the error, which is noted, if the topic or the broker cannot be used."""
        try:
            state = self._broker.topic(topic, ASK_S)
        except PublishError as error:
            self.trouble = error
            return error
        if state.state == "ok":
            return None
        away = PublishError(f"topic {topic!r}: {state.state} {state.detail}", blame=Blame.TOPIC, reason=state.state)
        self.topic_failed(topic, away)
        return away

    def forget(self) -> None:
        """Forgets what was read from ``held``. Must be called after a window was dropped, since rows may have changed."""
        self._suspects.clear()
        self._work_at = 0.0
        self._look_at = 0.0
        self.expects = True

    def abandon(self) -> None:
        self._event_probe.abandon()
        self._topic_probe.abandon()

    @property
    def sent(self) -> list[Row]:
        """The rows that were sent alone and wait for the broker's answer."""
        return [row for row in (self._event_probe.row, self._topic_probe.row) if row is not None]

    # One turn

    def turn(self) -> None:
        """Does the work that is due. Waits at most ``ASK_S`` seconds for the broker."""
        self.answers()
        now = time.monotonic()
        if (now >= self._work_at and (self.expects or self._pipeline.blocked.lanes)) or self._pipeline.delayed_soon:
            self._look_for_work(now)
        if not self._pipeline.blocked.lanes and not self._unavailable and not self._back and not self._delayed:
            return
        if self._event_probe.row is None and self._suspects:
            self._try_alone(self._suspects.popleft())
        self._probe_topics(now)
        if now < self._look_at or not self._pipeline.room:
            return
        if any(batch.kind in ("held", "delayed") for batch in self._pipeline.window):
            return
        if not (self._release_back() or self._release_heads() or self._send_delayed()):
            self._look_at = now + _LOOK_S

    def answers(self) -> None:
        if (event := self._event_probe.answer()) is not None:
            self._judge(*event)
        if (topic := self._topic_probe.answer()) is not None:
            row, error = topic
            if error is None or error.blame is Blame.MESSAGE:
                self._topic_is_back(row[TOPIC])
            self._judge(row, error)

    def _look_for_work(self, now: float) -> None:
        work = self._run(self._held.work(self._pipeline.fetcher.lanes))
        if work.requests:
            self._grant()
            work = self._run(self._held.work(self._pipeline.fetcher.lanes))  # a skipped row may block its key again
        self._pipeline.delayed_soon = False
        in_flight = 0
        for batch in self._pipeline.window:
            in_flight |= batch.blocked_lanes
        self._pipeline.blocked.lanes = work.blocked_lanes | in_flight
        due_in_s = work.delayed_in_s
        self._delayed = due_in_s is not None and due_in_s <= 0
        self.expects = work.requests or (due_in_s is not None and due_in_s < self._pipeline.settings.lease_s)
        self._work_at = now + min(_WORK_S, max(0.001, due_in_s) if due_in_s is not None else _WORK_S)
        self._pipeline.blocked.forget()

    def _grant(self) -> None:
        """Carries out what operators have asked for. A request for a row that is being published now waits."""
        batches = [batch.rows for batch in self._pipeline.window if batch.kind == "held"]
        out = {row[SEQ] for rows in (self.sent, *batches) for row in rows}
        for seq, request in self._run(self._held.requests(self._pipeline.fetcher.lanes, _REQUESTS_MAX)):
            self._suspects.clear()
            if seq not in out:
                self._pipeline.fenced(self._held.grant(self._me, seq, request))

    # Rejected events

    def _try_alone(self, row: Row) -> None:
        if row[TOPIC] in self._unavailable or not self._pipeline.fetcher.lanes >> row[LANE] & 1:
            return
        error = too_large() if row[FLAG] == TOO_LARGE else self._event_probe.send(row)
        if error is not None:
            self._judge(row, error)

    def _judge(self, row: Row, error: PublishError | None) -> None:
        """Records the outcome of a row that was sent alone."""
        if error is None:
            self._pipeline.hooks.on_confirmed([row])
            self._pipeline.fenced(self._held.release(self._me, [row[SEQ]]))
            self._pipeline.published += 1
            self._pipeline.count([row])
        elif error.blame is Blame.TOPIC:
            self.topic_failed(row[TOPIC], error)
        elif error.blame is not Blame.MESSAGE:
            self.trouble = error
        else:
            policy = self._pipeline.policies.of(row)
            attempts = row[ATTEMPTS] + 1
            dead = error.reason in AT_ONCE or policy.exhausted(attempts)
            delay_s = None if dead else policy.delay_s(attempts, random.random())
            passed = dead and policy.then == "pass"
            self._pipeline.fenced(
                self._held.retry(
                    self._me,
                    row[SEQ],
                    attempts=attempts,
                    delay_s=delay_s,
                    passed=passed,
                    reason=error.reason,
                    error=uncut(str(error)),
                )
            )
            self._observe(Rejected(row[TOPIC], error.reason, attempts))
            if dead:
                self._observe(DeadLettered(row[TOPIC], error.reason, not passed and row[KEY] is not None))
        self._look_at = 0.0

    def _release_heads(self) -> bool:
        """Queues refused rows whose time has come to be sent alone. Sends rows that only waited in one batch. Returns whether
        there was one."""
        if not self._pipeline.blocked.lanes or self._suspects or self._event_probe.row is not None:
            return False
        heads = self._run(self._held.due(self._pipeline.fetcher.lanes, sorted(self._unavailable), _HEADS_MAX))
        self._suspects.extend(row for row in heads if row[STATE] == "retrying")
        room = min(self._pipeline.settings.batch_max, _ASIDE_ROWS)
        rows: list[Row] = []
        for lane, topic, key in dict.fromkeys((h[LANE], h[TOPIC], h[KEY]) for h in heads if h[STATE] == "behind"):
            if len(rows) < room:
                following = self._run(self._held.run(lane, topic, key, room - len(rows)))
                rows += takewhile(lambda row: row[STATE] == "behind", following)
        if rows:
            self._pipeline.send(RowBatch("held", rows))
        return bool(rows)

    # Unavailable topics

    def _probe_topics(self, now: float) -> None:
        if self._topic_probe.row is not None:
            return
        due = [(found.probe_at, topic) for topic, found in self._unavailable.items() if now >= found.probe_at]
        if not due:
            return
        topic = min(due)[1]
        if self.ask(topic) is not None:
            return
        waiting = self._run(self._held.waiting(self._pipeline.fetcher.lanes, topic, _HEADS_MAX))
        free = [row for row, has_blocker in waiting if not has_blocker]
        if not free:
            self._topic_is_back(topic)
        elif (refused := self._topic_probe.send(free[0])) is not None:
            self._judge(free[0], refused)

    def _topic_is_back(self, topic: str) -> None:
        if self._unavailable.pop(topic, None) is not None:
            self._observe(TopicBack(topic))
            self._back.append(topic)
        self._look_at = 0.0

    def _release_back(self) -> bool:
        """Publishes held rows of topics that are available again. Those whose key waits for another reason stay behind it.
        Returns whether there were any rows."""
        for topic in list(self._back):
            waiting = self._run(self._held.waiting(self._pipeline.fetcher.lanes, topic, _ASIDE_ROWS))
            behind = [row[SEQ] for row, has_blocker in waiting if has_blocker]
            if behind:
                self._pipeline.fenced(self._held.get_behind(self._me, behind))
            rows = [row for row, has_blocker in waiting if not has_blocker]
            if rows:
                self._pipeline.send(RowBatch("held", rows))
            elif not waiting and not any(h.state == "unavailable" for batch in self._pipeline.window for h in batch.holds):
                self._back.remove(topic)
            if waiting:
                return True
        return False

    # Delayed events

    def _send_delayed(self) -> bool:
        if not self._delayed:
            return False
        due = self._run(self._held.delayed_due(self._pipeline.fetcher.lanes, _ASIDE_ROWS))
        self._delayed = bool(due)
        if not due:
            return False
        copying = self._pipeline.copying()
        batch = RowBatch("delayed", [])
        for row in due:
            if row[FLAG] == TOO_LARGE:
                batch.hold(row, "retrying", reason="too_large")  # it is sent alone next, which decides what happens to it
            elif row[TOPIC] in self._unavailable:
                batch.hold(row, "unavailable")
            elif row[FLAG] or (row[TOPIC], row[KEY]) in copying:
                batch.hold(row, "behind")
            else:
                batch.rows.append(row)
        return self._pipeline.send(batch)
