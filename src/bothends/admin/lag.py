"""Asks brokers how far consumers are behind, for the status, and finds workers that have stalled. Also finds task calls that
wait in a priority topic (band) that no worker reads, for example after a rollback."""

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache

from bothends.admin import queues, troubles, waits
from bothends.admin.console import AdminDatabase
from bothends.admin.health import unreachable
from bothends.admin.status_types import ConsumerStatus
from bothends.base.codecs.requests import deadline_after_s
from bothends.base.events import queue_of
from bothends.brokers.contract import Broker, Lag, ReadsManyRecords, ReportsManyLags, queues_for
from bothends.core import consequences
from bothends.core.capacity import drain_s
from bothends.core.display import amount, rounded
from bothends.core.retention import TopicRetention
from bothends.engine.repairs.audit import consumer_row
from bothends.engine.repairs.topic_records import has_unread
from bothends.errors import BothendsError, PositionLost, PublishError
from bothends.message import Record, RecordPosition
from bothends.service import Consumer
from bothends.stores import fetched_ages
from bothends.stores.consumers import SEEN_MAX, STALLED_S, band_readers_are_gone, by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.fetched_ages import OLD_S, MessageAge
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem, backlog_old

_LOOKED_MAX = 3
_ARRIVALS_S, _ARRIVALS_MIN = 15.0, 3
"""The rate of arrivals is measured on the newest records of a partition: as many as the consumer handles in so many seconds,
and at least so many."""


class BrokerReading:
    """Asks a broker for the lag of a service's consumers, their next records and the state of their topics, with as few
    requests as it can. It serves one reading of the status."""

    def __init__(self, broker: Broker, consumers: Sequence[ConsumerStatus]) -> None:
        self.broker = broker
        self.topic = cache(broker.topic)
        self._windows: dict[str, TopicRetention] = {}
        self._lags: dict[str, list[Lag]] = {}
        self._times: dict[RecordPosition, tuple[float, float | None] | None] = {}
        """The result of ``_times_of`` for the first record from each position on."""
        wanted = {consumer["group"]: consumer["topics"] for consumer in consumers if consumer["topics"]}
        if len(wanted) > 1 and isinstance(broker, ReportsManyLags):
            with suppress(BothendsError):  # ``lag`` then finds the consumers that the error concerns
                self._lags = broker.lags(wanted)
        if isinstance(broker, ReadsManyRecords):
            positions = sorted({position for partitions in self._lags.values() for position in _next_positions(partitions)})
            with suppress(BothendsError):  # ``age`` then finds the records that the error concerns
                self._times = {position: _times_of(record) for position, record in broker.first_records(positions).items()}

    def lag(self, consumer: ConsumerStatus) -> list[Lag]:
        group = consumer["group"]
        return self._lags.pop(group) if group in self._lags else self.broker.lag(group, consumer["topics"])

    def window(self, topic: str) -> TopicRetention:
        if topic not in self._windows:
            self._windows[topic] = self.broker.window(topic)
        return self._windows[topic]

    def age(self, position: RecordPosition) -> MessageAge | None:
        """Returns the age of the first record from ``position`` on, or None if there is none, or it has no time."""
        if position not in self._times:
            records = self.broker.read(position.topic, partition=position.partition, offset=position.offset, max_records=1)
            if not records:
                return None
            self._times[position] = _times_of(records[0])
        if (times := self._times[position]) is None:
            return None
        sent_s, deadline_s = times
        return MessageAge(position.topic, max(0.0, time.time() - sent_s), deadline_s)


def _times_of(record: Record) -> tuple[float, float | None] | None:
    """Returns when the record was sent, and how many seconds later its deadline is. Returns None if it has no time."""
    sent_s = record.timestamp_ms / 1000
    return (sent_s, deadline_after_s(record.headers, sent_s)) if sent_s > 0 else None


def add_from_broker(
    consumer: ConsumerStatus,
    declared: Consumer | None,
    database: AdminDatabase,
    reading: BrokerReading,
    unknown: list[HealthProblem],
) -> None:
    """Adds the lag, and the figures derived from it, to the status of a consumer with topics. Adds a finding to ``unknown`` for
    whatever the broker cannot report."""
    broker = reading.broker
    patience_s = STALLED_S + (declared.timeout_s if declared is not None else 0)
    if broker.features.positions:
        _add_lag(consumer, reading, unknown, patience_s)
    else:
        _add_backlog(consumer, broker, unknown, patience_s)
    if (
        consumer["worker_alive"]
        and consumer["lag"] != 0
        and (not broker.features.positions or any(map(queue_of, consumer["topics"])))
    ):
        _add_fetched_age(consumer, database, unknown)
    if declared is None:
        _advise_forgetting(consumer)
    elif declared.bands:
        _add_bands(consumer, declared, database, broker, unknown)


def _advise_forgetting(consumer: ConsumerStatus) -> None:
    """For a consumer that this application does not declare, replaces the fix for an unavailable topic with the advice to
    forget the consumer. No command of this application would create its topics and queues."""
    for trouble in consumer["troubles"]:
        if trouble["kind"] == "topic_unavailable":
            trouble["fix"] = (
                "this application does not declare the consumer. If it was removed permanently, run `bothends consumers "
                f"forget {consumer['consumer']}`; otherwise check its topics in the application that declares it. "
                f"{consequences.FORGET}"
            )


def _add_fetched_age(consumer: ConsumerStatus, database: AdminDatabase, unknown: list[HealthProblem]) -> None:
    """Adds the age that the consumer's workers have measured when they fetched from a queue."""
    admin = database.store.admin
    try:
        row = by_name(database.ask(recorded(admin.table)), consumer["consumer"])
        if row is not None and (age := database.ask(fetched_ages.read(admin, row.id))) is not None:
            # This age ended at the fetch. It is out of date only if the whole backlog may be in handlers by now.
            may_run = consumer["lag"] is None or consumer["lag"] <= consumer["running"]
            waits.add_at_broker(consumer, [age], is_known=True, may_run=may_run)
    except BothendsError as error:
        unknown.append(unreachable(consumer["consumer"], f"the age of the consumer's backlog is unknown: {error}"))


def _add_bands(
    consumer: ConsumerStatus, declared: Consumer, database: AdminDatabase, broker: Broker, unknown: list[HealthProblem]
) -> None:
    try:
        topics = database.ask(_unread_bands(database.store.admin, consumer, declared))
        consumer["troubles"] += map(troubles.as_json, _find_stranded_calls(broker, consumer["group"], topics))
    except BothendsError as error:
        unknown.append(unreachable(consumer["consumer"], f"the backlog of the consumer's priority topics is unknown: {error}"))


def _add_lag(consumer: ConsumerStatus, reading: BrokerReading, unknown: list[HealthProblem], patience_s: float) -> None:
    name = consumer["consumer"]
    started = consumer["worker_seen_age_s"] is not None
    try:
        partitions = reading.lag(consumer)
        descriptions = [
            _describe_missing_partitions(reading, topic, partitions, needed=started) for topic in consumer["topics"]
        ]
        gaps = [gap for gap in descriptions if gap]
    except BothendsError as error:
        unknown.append(unreachable(name, f"the lag is unknown: {error}"))
        return
    # A worker reports a lost position itself, but only once it fetches.
    fetches = consumer["worker_alive"] and not (consumer["waiting"] or consumer["parked_full"] or consumer["paused"])
    consumer["positions_lost"] = [
        f"{partition.topic}[{partition.partition}]"
        for partition in partitions
        if partition.position >= 0 and not partition.has(partition.position) and not fetches
    ]
    if gaps:
        trouble = HealthProblem(
            "topic_unavailable",
            f"the lag is unknown: {', '.join(gaps)}",
            "`bothends topics check` shows the reason; `bothends topics create` creates a missing topic, but a queue that "
            "another program fills must be declared by that program. The unread messages of a deleted topic or queue are lost",
        )
        consumer["troubles"].append(troubles.as_json(trouble))
        return
    lags = [(partition.topic, partition.unread) for partition in partitions]
    consumer["lag"] = sum(lag for _, lag in lags)
    # How many workers can share the lag: a partition has one reader, a queue any number.
    consumer["lag_shares"] = sum(min(1, lag) if queue_of(topic) is None else lag for topic, lag in lags)
    try:
        ages = _read_ages(reading, partitions)
        oldest_s = max((age.age_s for age in ages), default=0.0)
        has_ages = not any(map(queue_of, consumer["topics"]))
        waits.add_at_broker(consumer, ages, is_known=not consumer["lag"] or bool(ages))
        _add_stall(consumer, patience_s, oldest_s, has_ages=has_ages)
        consumer["troubles"] += map(troubles.as_json, _expiring_topics(reading, ages))
        # The messages in slow handlers are lag too, which stays the same although the consumer keeps up.
        is_behind = any(wait["place"] == "broker" and wait["age_s"] > OLD_S for wait in consumer["waits"])
        _add_drain_time(consumer, _arrivals_per_s(reading, partitions, _rate_of(consumer)) if is_behind else 0.0)
    except (PublishError, PositionLost) as error:
        unknown.append(unreachable(name, f"the consumer's next record cannot be read: {error}"))


def _expiring_topics(reading: BrokerReading, ages: Sequence[MessageAge]) -> Iterator[HealthProblem]:
    """Finds the topics whose next unread record has used half of its retention. Raises PublishError."""
    for topic in sorted({age.topic for age in ages if age.age_s > OLD_S}):
        age_s = max(age.age_s for age in ages if age.topic == topic)
        window = reading.window(topic)
        if trouble := backlog_old(f"topic {topic}", age_s, window.keep_s or window.segment_s or None):
            yield trouble


def _add_backlog(consumer: ConsumerStatus, broker: Broker, unknown: list[HealthProblem], patience_s: float) -> None:
    try:
        ages_s = queues.backlog(consumer, broker)
    except BothendsError as error:
        unknown.append(unreachable(consumer["consumer"], f"the lag is unknown: {error}"))
        return
    if consumer["lag"] is not None or consumer.get("uncounted"):
        ages = [MessageAge(topic, age_s, None) for topic, age_s in ages_s.items() if age_s is not None]
        waits.add_at_broker(consumer, ages, is_known=len(ages) == len(ages_s))
        _add_stall(consumer, patience_s, max((age.age_s for age in ages), default=0.0), has_ages=consumer["lag"] == 0)
        _add_drain_time(consumer, 0.0)  # A queue does not show its newest messages.


def _rate_of(consumer: ConsumerStatus) -> float:
    """Returns the messages per second that the consumer handles. Without a live worker, the recent rate predicts nothing."""
    return consumer["processed_per_s"] if consumer["worker_alive"] else 0.0


def _add_drain_time(consumer: ConsumerStatus, arrivals_per_s: float) -> None:
    if consumer["lag"] is not None:
        consumer["drain_s"] = drain_s(consumer["lag"], arrivals_per_s, _rate_of(consumer))


def _arrivals_per_s(reading: BrokerReading, partitions: Sequence[Lag], handled_per_s: float) -> float:
    """Estimates how many records arrive per second, from the age of the newest ones in the partitions with the most lag. After
    a burst, the estimate falls as these records age. Returns 0 if the backlog is too short to tell. Raises PublishError and
    PositionLost."""
    lag = sum(partition.unread for partition in partitions)
    if not handled_per_s or lag <= handled_per_s * _ARRIVALS_S:
        return 0.0
    expected = seconds = 0.0
    for partition in _furthest_behind(partitions):
        share = partition.unread / lag
        count = max(_ARRIVALS_MIN, math.ceil(handled_per_s * _ARRIVALS_S * share))
        if count <= partition.unread and (age := reading.age(_position_in(partition, partition.back(partition.high, count)))):
            expected += count / share
            seconds += age.age_s
    return expected / max(seconds, 0.001)


def _add_stall(consumer: ConsumerStatus, patience_s: float, oldest_s: float, *, has_ages: bool) -> None:
    """Marks the consumer as stalled if its workers have handled nothing for ``patience_s``, measured from the first of a series
    of restarts. If ``has_ages`` is false, messages may be waiting that ``oldest_s`` does not cover."""
    if _rate_of(consumer) or consumer["paused"] or consumer["parked_full"] or consumer["waiting"]:
        return
    starts = troubles.series(consumer["start_ages_s"], patience_s)
    progress_s = math.inf if consumer["progress_age_s"] is None else consumer["progress_age_s"]
    # The first start of a longer series is no longer stored.
    still_s = starts[-1] if 0 < len(starts) < SEEN_MAX else progress_s
    if still_s <= patience_s:
        return
    restarts = len(starts) >= troubles.STARTS_MIN and starts[0] <= troubles.RECENT_S
    if restarts and not has_ages:
        waited_s = math.inf
    else:
        waited_s = oldest_s if consumer["worker_alive"] else 0.0
    if waited_s > patience_s:
        consumer["stalled_s"] = rounded(min(waited_s, starts[-1] if restarts else still_s))
        consumer["stalled_starts"] = len(starts) if restarts else None


def _describe_missing_partitions(reading: BrokerReading, topic: str, partitions: Sequence[Lag], *, needed: bool) -> str | None:
    """Describes what is missing from the broker's lag report for a topic or queue, or returns None. A topic that is not
    ``needed`` yet may be absent: nothing waits in it, and the consumer's first start may create it."""
    answered = sum(partition.topic == topic for partition in partitions)
    if (queue := queue_of(topic)) is not None:
        return None if answered or not needed else f"queue {queue} is missing"
    state = reading.topic(topic)
    if answered >= max(1, state.partitions) or (state.state == "missing" and not needed):
        return None
    why = {
        "missing": "is missing",
        "denied": "is not accessible (permission denied)",
        "no_leader": "has a partition without a leader",
    }
    return f"topic {topic} " + why.get(
        state.state, f"reported offsets for only {answered} of its {state.partitions} partitions"
    )


def _read_ages(reading: BrokerReading, partitions: Sequence[Lag]) -> list[MessageAge]:
    """Returns the age of the next unread record in each topic's partitions with the most lag. The lag alone does not show a
    delay: it may be a record that has just arrived, or the marker of a Kafka transaction."""
    return [age for position in _next_positions(partitions) if (age := reading.age(position)) is not None]


def _next_positions(partitions: Sequence[Lag]) -> list[RecordPosition]:
    return [
        _position_in(partition, max(partition.position, partition.low))
        for topic in sorted({partition.topic for partition in partitions})
        for partition in _furthest_behind([partition for partition in partitions if partition.topic == topic])
    ]


def _furthest_behind(partitions: Sequence[Lag]) -> list[Lag]:
    """Returns the few partitions with the most unread records, except for queues, which cannot be read ahead."""
    behind = [partition for partition in partitions if partition.unread and queue_of(partition.topic) is None]
    return sorted(behind, key=lambda partition: (-partition.unread, partition.topic, partition.partition))[:_LOOKED_MAX]


def _position_in(partition: Lag, offset: int) -> RecordPosition:
    return RecordPosition(partition.topic, partition.partition, offset)


def abandoned(brokers: list[Broker], declared: set[str], unknown: list[HealthProblem]) -> dict[str, int]:
    """Returns consumer groups that belong to no consumer of the application, but keep the broker from removing records."""
    records_by_group: dict[str, int] = {}
    for broker in dict.fromkeys(brokers):
        try:
            records_by_group |= broker.abandoned()
        except PublishError as error:
            unknown.append(unreachable("abandoned groups", str(error)))
    return {group: records for group, records in records_by_group.items() if group not in declared}


def _unread_bands(admin: AdminSteps, consumer: ConsumerStatus, declared: Consumer) -> Steps[list[str]]:
    """Returns the consumer's priority topics (bands) that its workers do not read."""
    high, _, low = declared.bands
    if consumer["worker_seen_age_s"] is None:
        return [] if declared.reads_bands else [high, low]
    row = yield from consumer_row(admin, consumer["consumer"])
    return [high, low] if high not in row.topics or (yield from band_readers_are_gone(admin, row.id)) else []


def _find_stranded_calls(broker: Broker, group: str, topics: list[str]) -> list[HealthProblem]:
    """Returns a problem report if task calls are stranded in these priority topics, which no worker reads. Raises PublishError
    if the broker does not answer."""
    descriptions = [
        what for topic in topics if _topic_exists(broker, topic) and (what := _describe_stranded_calls(broker, group, topic))
    ]
    if not descriptions:
        return []
    return [
        HealthProblem(
            "band_unread",
            f"the consumer's workers do not read the priority topics, but {', and '.join(descriptions)}",
            "set 'priorities': True in the OPTIONS of TASKS, run `bothends topics create`, and restart the workers, with a "
            "release that has that option. To stop using priorities, remove them from the tasks first, and delete the topics "
            "once they are empty",
        )
    ]


def _topic_exists(broker: Broker, topic: str) -> bool:
    """Returns whether the topic exists. Returns False if access is denied, since applications without priorities do not need
    that permission."""
    try:
        return broker.topic(topic).state in ("ok", "no_leader")
    except PublishError as error:
        if error.reason != "denied":
            raise
        return False


def _describe_stranded_calls(broker: Broker, group: str, topic: str) -> str | None:
    if (queues := queues_for(broker, topic)) is None:
        waiting: int | None = sum(lag.unread for lag in broker.lag(group, [topic]) if has_unread(broker, lag, lag.high))
    elif (state := queues.state(group, topic)) is None:
        return f"topic {topic} exists without a queue, so calls that were sent there are lost"
    else:
        waiting = state.waiting
    if waiting is None:
        return f"calls may wait in topic {topic}"
    return f"{amount(waiting, 'call waits', 'calls wait')} in topic {topic}" if waiting else None
