"""Counts the events and messages that are still pending in a demo run, from the first outbox to the last consumer.

Once no more orders are placed, a stage stays empty if all stages before it are empty. So the run has ended if a single pass
over the stages, in the direction in which events flow, finds each of them empty.
"""

from __future__ import annotations

from dataclasses import dataclass

from bothends.brokers.contract import Lag, queues_for
from bothends.demo import names
from bothends.demo.deployment import DemoDeployment
from bothends.stores.connection import Connection
from bothends.stores.dialect import quoted_schema
from bothends.stores.steps import Sql, run


@dataclass(frozen=True)
class PendingWorkCounts:
    """How much work is still pending at each stage of the demo's pipeline.

    ``outbox``: events that no broker has confirmed. ``log``: bytes of PostgreSQL's write-ahead log that may still contain
    events. ``lag``: records that a consumer has not finished. ``uncounted``: queues whose broker does not report a backlog.
    """

    outbox: int = 0
    lag: int = 0
    parked: int = 0
    dead: int = 0
    log: int = 0
    uncounted: int = 0

    @property
    def settled(self) -> bool:
        return not (self.outbox or self.log or self.lag or self.parked)

    def __add__(self, other: PendingWorkCounts) -> PendingWorkCounts:
        return PendingWorkCounts(
            self.outbox + other.outbox,
            self.lag + other.lag,
            self.parked + other.parked,
            self.dead + other.dead,
            self.log + other.log,
            self.uncounted + other.uncounted,
        )


def count_pending(deployment: DemoDeployment, marks: dict[str, str] | None = None) -> PendingWorkCounts:
    """Counts the waiting work of all stages, in the direction in which events move.

    With ``relay_source="message"``, ``marks`` keeps positions of the write-ahead log between the calls. Once a relay has
    read up to such a position, it has published all events.
    """
    from bothends.admin.status import consumer_status, outbox_status

    total = PendingWorkCounts()
    for producer, topic in (("orders", "orders"), ("payments", "payments")):
        store = deployment.store(producer)
        connection = store.connect(name="bothends demo")
        try:
            if deployment.relay_source == "message":  # first, since a relay may move events from the log into the table
                marks = {} if marks is None else marks
                total += PendingWorkCounts(log=_unread(store.schema, connection, marks, above=total))
            outbox = run(outbox_status(store.admin), connection)
        finally:
            connection.close()
        total += PendingWorkCounts(outbox=outbox["waiting"] + outbox["held"] + outbox["delayed"], dead=outbox["dead"])
        readers = [consumer for consumer, read in names.CONSUMERS.items() if read == topic]
        for consumer in readers:
            total += _unfinished(deployment, consumer, deployment.topics[topic])
        for service in sorted({consumer.partition(".")[0] for consumer in readers}):
            store = deployment.store(service)
            connection = store.connect(name="bothends demo")
            try:
                consumers = run(consumer_status(store.admin), connection)
            finally:
                connection.close()
            consumer_names = {deployment.groups[consumer] for consumer in readers} | set(readers)
            for row in consumers:
                if row["consumer"] in consumer_names:
                    total += PendingWorkCounts(parked=row["parked"], dead=row["dead"])
    return total


def _unfinished(deployment: DemoDeployment, consumer: str, topic: str) -> PendingWorkCounts:
    broker = deployment.broker_of(consumer)
    group = deployment.groups[consumer]
    if (queues := queues_for(broker, topic)) is None:
        return PendingWorkCounts(lag=sum(map(behind, broker.lag(group, [topic]))))
    state = queues.state(group, topic)
    return PendingWorkCounts(uncounted=1) if state is None or state.waiting is None else PendingWorkCounts(lag=state.waiting)


def _unread(schema: str, connection: Connection, marks: dict[str, str], *, above: PendingWorkCounts) -> int:
    """Returns how many bytes of the write-ahead log the relay still has to read to reach the position in ``marks``, or 1 while
    that position is not set.

    The position is recorded once all earlier stages (``above``) are empty, so no event can come after it.
    """
    if schema not in marks:
        if not above.settled:
            return 1
        marks[schema] = connection.execute(Sql("select pg_current_wal_insert_lsn()::text")).rows[0][0]
    result = connection.execute(
        Sql(
            "select greatest(pg_wal_lsn_diff(cast(:mark as pg_lsn), coalesce(position, '0/0')), 0)::bigint "
            f"from {quoted_schema(schema)}.relay_log where messages",
            {"mark": marks[schema]},
        )
    )
    return int(result.rows[0][0])


def behind(lag: Lag) -> int:
    """Returns the number of records in one partition that the group has not finished."""
    return lag.unread
