"""Finds task calls that wait in a priority topic (band) that no worker reads, for example after a rollback."""

from __future__ import annotations

from bothends.admin.status_types import ConsumerStatus
from bothends.brokers.contract import Broker, queues_for
from bothends.core.display import amount
from bothends.engine.repairs.audit import consumer_row
from bothends.engine.repairs.topic_records import has_unread
from bothends.errors import PublishError
from bothends.service import Consumer
from bothends.stores.consumers import band_readers_are_gone
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem


def unread(admin: AdminSteps, consumer: ConsumerStatus, declared: Consumer) -> Steps[list[str]]:
    """Returns the consumer's priority topics (bands) that its workers do not read."""
    high, _, low = declared.bands
    if consumer["worker_seen_age_s"] is None:
        return [] if declared.reads_bands else [high, low]
    row = yield from consumer_row(admin, consumer["consumer"])
    return [high, low] if high not in row.topics or (yield from band_readers_are_gone(admin, row.id)) else []


def left_in(broker: Broker, group: str, topics: list[str]) -> list[HealthProblem]:
    """Returns a problem report if task calls are stranded in these priority topics, which no worker reads. Raises PublishError
    if the broker does not answer."""
    descriptions = [what for topic in topics if _exists(broker, topic) and (what := _left(broker, group, topic))]
    if not descriptions:
        return []
    return [
        HealthProblem(
            "band_unread",
            f"its workers read no bands of priority, but {', and '.join(descriptions)}",
            "set 'priorities': True in the OPTIONS of TASKS, run `bothends topics create`, and restart the workers, with a "
            "release that has that option. To do without, remove the priorities first, and the topics once they are empty",
        )
    ]


def _exists(broker: Broker, topic: str) -> bool:
    """Returns whether the topic exists. Returns False if access is denied, since applications without priorities do not need
    that permission."""
    try:
        return broker.topic(topic).state in ("ok", "no_leader")
    except PublishError as error:
        if error.reason != "denied":
            raise
        return False


def _left(broker: Broker, group: str, topic: str) -> str | None:
    if (queues := queues_for(broker, topic)) is None:
        waiting: int | None = sum(lag.unread for lag in broker.lag(group, [topic]) if has_unread(broker, lag, lag.high))
    elif (state := queues.state(group, topic)) is None:
        return f"topic {topic} exists without a queue, so calls that were sent there are lost"
    else:
        waiting = state.waiting
    if waiting is None:
        return f"calls may wait in topic {topic}"
    return f"{amount(waiting, 'call waits', 'calls wait')} in topic {topic}" if waiting else None
